"""The archives of the image: runtimes and registries take them, and show the digests of image-digests.txt."""

import json
import os
import shutil
import subprocess

import pytest

from tests.toolkit import containerd, docker
from tests.toolkit.lab import PROJECT, running, wait_until
from tests.toolkit.pages import blocks
from weavemesh import NEXT_RELEASE

REGISTRY = """
version: 0.1
storage: {filesystem: {rootdirectory: /run/registry}}
http: {addr: "127.0.0.1:5000"}
"""
STORAGE = '[storage]\ndriver = "vfs"\ngraphroot = "/run/images"\nrunroot = "/run/images-run"'

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]


@pytest.fixture
def machine(lab):
    machine = lab.machine("host")
    machine.write_file("/etc/containers/storage.conf", STORAGE)
    return machine


def needs(*programs):
    missing = [program for program in programs if shutil.which(program) is None]
    return pytest.mark.skipif(bool(missing), reason=f"needs {' and '.join(missing)}")


@pytest.fixture
def own(images):
    """The image for this machine's processor."""
    return next(image for image in images.values() if image.emulator is None)


@needs("dockerd", "busybox")
def test_docker_loads_it_and_shows_its_id(machine, own):
    with docker.dockerd(machine, "--bridge=none", "--iptables=false") as run:
        run("load", "-i", str(own.archive))
        assert run("images", "--no-trunc", "-q", own.name).stdout.strip() == own.id
        assert run("run", "--rm", "--network=none", own.name, "version").stdout == f"weavemesh {own.version}\n"


@pytest.mark.long
@needs("podman")
def test_podman_loads_it_and_shows_its_digest(machine, own):
    machine.run("podman", "load", "-i", str(own.archive), timeout_s=600)
    (shown,) = json.loads(machine.run("podman", "image", "inspect", own.name).stdout)
    assert (shown["Digest"], f"sha256:{shown['Id']}") == (own.digest, own.id)


@needs("containerd", "ctr")
def test_containerd_imports_it_and_shows_its_digest(machine, own):
    with containerd.containerd(machine, namespaces=()) as runtime:
        runtime.ctr("images", "import", "--snapshotter=native", str(own.archive))
        rows = [line.split() for line in runtime.ctr("images", "list").stdout.splitlines()[1:]]
        assert {row[0]: row[2] for row in rows} == dict.fromkeys([own.name, *own.names], own.digest)


@pytest.mark.long
@needs("docker-registry", "podman", "skopeo")
def test_the_commands_that_push_keep_the_digests(machine, images, built):
    """They are in the README of the image. The registry has no certificate."""
    if len(images) < 2:
        pytest.skip("needs the package qemu-user")
    tag = images["amd64"].name.rpartition(":")[2]
    (block,) = blocks("deploy/image/README.md", "Push to a registry")
    machine.write_file("/run/registry.yaml", REGISTRY)
    machine.write_file("/etc/containers/registries.conf", '[[registry]]\nlocation = "127.0.0.1:5000"\ninsecure = true')
    script = block.text.replace("registry.example.org", "127.0.0.1:5000").replace(NEXT_RELEASE, tag)
    with running(machine.start("docker-registry", "serve", "/run/registry.yaml")):
        wait_until(lambda: machine.run("ss", "-Hltn", "sport", "5000").stdout, what="the registry")
        machine.run("sh", "-ec", f"cd {built}\n{script}", timeout_s=600)
        address = "docker://127.0.0.1:5000/weavemesh"
        index = json.loads(machine.run("skopeo", "inspect", "--raw", f"{address}:{tag}").stdout)
        pushed = {entry["platform"]["architecture"]: entry["digest"] for entry in index["manifests"]}
        assert pushed == {image.architecture: image.digest for image in images.values()}
        for image in images.values():
            manifest = machine.run("skopeo", "inspect", "--raw", f"{address}@{image.digest}").stdout
            assert json.loads(manifest)["config"]["digest"] == image.id


@pytest.mark.parametrize(
    ("architecture", "name", "said"),
    [
        ("armhf", "", "name amd64 or arm64"),
        ("amd64", "weavemesh", "with a registry"),
        ("amd64", "registry.example.org/weavemesh:1", "without a tag"),
    ],
)
def test_wrong_arguments_are_refused_before_the_build(tmp_path, architecture, name, said):
    command = ["sh", PROJECT / "deploy/image/build.sh", tmp_path / "out", architecture]
    done = subprocess.run(command, env={**os.environ, "IMAGE": name}, capture_output=True, text=True)
    assert done.returncode == 2
    assert said in done.stderr
    assert not (tmp_path / "out").exists()
