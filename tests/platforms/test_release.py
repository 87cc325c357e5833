"""`make release` makes a folder that works from a web server, by the commands of docs/guides/own-release.md.

The tests with `refuses` in their names build nothing. The others share one release, which takes minutes.
"""

import gzip
import hashlib
import importlib.metadata
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from pathlib import Path
from urllib.parse import urlsplit
from urllib.request import ProxyHandler, build_opener

import pytest
import yaml

from tests.platforms.debian import RELEASES
from tests.platforms.releases import PAGE_ADDRESS, PAGE_KEY
from tests.toolkit.lab import PROJECT
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(3600)]

PAGE = "docs/guides/own-release.md"
CONTENTS = "docs/internals/releasing.md"
VERSION, DEBIAN_VERSION, TAG = "0.9.1.dev1+g1a2b3c4", "0.9.1~dev1+g1a2b3c4", "0.9.1-dev.1.g1a2b3c4"
"""It is not the version in the source, and has characters that are special in an address."""
IMAGE = "registry.example.org/weavemesh"
MACHINES = {"amd64": ("x86_64", 62), "arm64": ("aarch64", 183)}
"""The name of each processor in a wheel, and its number in an ELF file."""
UNTRACKED = "deploy/wm-private-notes"
NEW_KEY = "gpg --batch --quiet --passphrase '' --quick-generate-key wm-unfit"


def wheel(architecture):
    machine = MACHINES[architecture][0]
    return f"weavemesh-{VERSION}-py3-none-manylinux_2_17_{machine}.musllinux_1_1_{machine}.whl"


def deb(architecture):
    return f"apt/weavemesh_{DEBIAN_VERSION}_{architecture}.deb"


def image(architecture):
    return f"weavemesh-image-{TAG}-{architecture}.tar"


def commands(heading, publisher):
    text = blocks(PAGE, heading)[0].text
    return text.replace(PAGE_ADDRESS, f"{publisher.address}/whole").replace(PAGE_KEY, publisher.key)


@pytest.fixture(scope="module")
def folder(publisher, tmp_path_factory):
    """The release, on the web server."""
    make = f"{commands('Build a release', publisher).strip()} VERSION={VERSION}"
    printed = publisher.run(f"touch {UNTRACKED}; umask 077; {make}", TMPDIR=str(tmp_path_factory.mktemp("wm-building")))
    assert printed.endswith(f"signed by {publisher.key}\n")
    publisher.run(f"rm {UNTRACKED}; mkdir -p {publisher.path('')}; mv dist/release {publisher.path('whole')}")
    assert publisher.run("git status --porcelain") == ""
    return publisher.path("whole")


@pytest.fixture(scope="module")
def unpacked(folder, tmp_path_factory):
    """For each archive of the release, a folder of the same name with its content."""
    top = tmp_path_factory.mktemp("wm-unpacked")
    for name in names(folder):
        path, place = folder / name, top / name
        place.mkdir(parents=True)
        if path.suffix == ".whl":
            with zipfile.ZipFile(path) as archive:
                archive.extractall(place)
        elif path.suffix == ".deb":
            subprocess.run(["dpkg-deb", "--raw-extract", path, place], check=True)
        elif tarfile.is_tarfile(path):
            subprocess.run(["tar", "-xf", path, "-C", place], check=True)
        if path.suffix == ".tar":
            for layer in json.loads((place / "manifest.json").read_text())[0]["Layers"]:
                subprocess.run(["tar", "-xf", place / layer, "-C", place], check=True)
    yield top
    shutil.rmtree(top)


def names(folder):
    files = (path for path in folder.rglob("*") if path.is_file() and not path.is_symlink())
    return sorted(str(path.relative_to(folder)) for path in files)


def sha256(path):
    return hashlib.sha256(path.read_bytes()).hexdigest()


def images_in(manifest):
    return set(re.findall(r'^ *image: "?([^"\n]+)', manifest, re.MULTILINE))


@pytest.mark.parametrize(
    ("preparation", "variables", "remedy"),
    [
        pytest.param(":", "KEY=nobody", "gpg --list-secret-keys", id="no key"),
        pytest.param(f"{NEW_KEY} ed25519 cert never", "KEY=wm-unfit", "name another key", id="not for signing"),
        pytest.param(
            f"{NEW_KEY.replace('gpg', 'gpg --faked-system-time 20200101T000000')} ed25519 sign 1d",
            "KEY=wm-unfit",
            "--quick-set-expire",
            id="expired",
        ),
        pytest.param(f"{NEW_KEY} rsa1024 sign never", "KEY=wm-unfit", "Use Ed25519", id="weak"),
        pytest.param(":", "URL=example.org", "like https://example.org/weavemesh", id="url"),
        pytest.param(":", "VERSION=v1", "Write it like 0.2.0", id="version"),
        pytest.param(":", "'IMAGE=a|b'", "like registry.example.org/weavemesh", id="characters"),
        pytest.param(":", f"IMAGE={IMAGE}:1", "without a tag", id="first step fails"),
    ],
)
def test_make_release_refuses_and_keeps_the_earlier_folder(publisher, tmp_path, preparation, variables, remedy):
    (tmp_path / "gpg").mkdir(mode=0o700)
    (tmp_path / "tmp").mkdir()
    script = f"""
        trap 'gpgconf --kill all; rm -r dist' EXIT
        {preparation}
        mkdir -p dist/release; echo earlier >dist/release/VERSION
        if make release {variables} 2>&1; then exit 1; fi
        echo left: $(ls -A dist) $(cat dist/release/*)"""
    printed = publisher.run(script, GNUPGHOME=str(tmp_path / "gpg"), TMPDIR=str(tmp_path / "tmp"))
    assert remedy in printed
    assert printed.endswith("left: release earlier\n")
    assert list((tmp_path / "tmp").iterdir()) == []


def test_folder_has_the_files_that_the_page_names_and_all_can_read_them(folder):
    table = (PROJECT / CONTENTS).read_text().partition("## What a release contains")[2].partition("\n## ")[0]
    patterns = [name for cell in re.findall(r"^\| (`.*?) \|", table, re.M) for name in re.findall(r"`(.+?)/?`", cell)]
    assert [pattern for pattern in patterns if not list(folder.glob(pattern))] == []
    assert {path for pattern in patterns for path in folder.glob(pattern)} == set(folder.iterdir())
    assert {name(architecture) for name in (wheel, deb, image) for architecture in MACHINES} <= set(names(folder))
    assert {path.stat().st_mode & 0o777 for path in (folder, *folder.rglob("*"))} == {0o644, 0o755}
    assert (folder / "VERSION").read_text() == f"{VERSION}\n"


def test_index_page_links_to_all_files(folder, publisher):
    opener = build_opener(ProxyHandler({}))
    fetched = set()
    for link in re.findall(r'href="([^"#]+)', (folder / "index.html").read_text()):
        with opener.open(f"{publisher.address}/whole/{link}") as answer:
            fetched.add(hashlib.sha256(answer.read()).hexdigest())
    assert fetched == {sha256(folder / name) for name in names(folder) if name != "index.html"}


def test_signature_covers_all_files(folder, publisher, tmp_path):
    def verify(change):
        copy = "cp $folder/SHA256SUMS* $folder/weavemesh.asc $folder/install.sh ."
        script = f"trap 'gpgconf --kill all' EXIT; {copy}; {change}\n{commands('Verify a release', publisher)}"
        variables = os.environ | {"GNUPGHOME": str(tmp_path), "folder": str(folder)}
        return subprocess.run(["sh", "-ec", script], cwd=tmp_path, env=variables, check=False).returncode == 0

    assert verify(":")
    assert not verify("echo >>install.sh")
    assert not verify("echo >>install.sh; sha256sum install.sh >SHA256SUMS")
    listed = subprocess.check_output(["sha256sum", "--check", "SHA256SUMS"], cwd=folder, text=True).splitlines()
    assert listed == [f"{name}: OK" for name in names(folder) if not name.startswith("SHA256SUMS")]


@pytest.mark.parametrize("architecture", MACHINES)
def test_all_compiled_files_are_for_their_processor(unpacked, architecture):
    for place in (unpacked / name(architecture) for name in (wheel, deb, image)):
        heads = {name: (place / name).read_bytes()[:20] for name in names(place)}
        compiled = {name: head[18] for name, head in heads.items() if head.startswith(b"\x7fELF")}
        assert any(name.endswith("share/cni/weavemesh") for name in compiled)
        assert any(name.endswith(("bin/weavemesh-guard", "scripts/weavemesh-guard")) for name in compiled)
        assert set(compiled.values()) == {MACHINES[architecture][1]}


@pytest.mark.parametrize("architecture", MACHINES)
def test_static_executables_run(unpacked, architecture):
    machine = MACHINES[architecture][0]
    emulator = [] if machine == os.uname().machine else [shutil.which(f"qemu-{machine}")]
    if None in emulator:
        pytest.skip("needs qemu-user")
    (program,) = (unpacked / deb(architecture)).rglob("share/cni/weavemesh")
    printed = subprocess.check_output([*emulator, program], env={"CNI_COMMAND": "VERSION"}, input=b"{}")
    assert "1.1.0" in json.loads(printed)["supportedVersions"]
    loader = unpacked / deb(architecture) / "opt/weavemesh/bin/weavemesh-guard"
    assert subprocess.run([*emulator, loader], capture_output=True).stderr.startswith(b"usage: weavemesh-guard")


@pytest.mark.parametrize("platform", ["manylinux_2_28_aarch64", "musllinux_1_2_aarch64", "musllinux_1_2_x86_64"])
def test_pip_finds_all_wheels_for_other_hosts(folder, platform, tmp_path):
    # Unlike on a real host, pip does not add the older tags to those that it is given.
    platforms = (platform, platform.replace("2_28", "2_17").replace("1_2", "1_1"))
    pip = (sys.executable, "-m", "pip", "--isolated", "download", "--no-index", "--only-binary=:all:", "-d", tmp_path)
    target = ("--python-version=3.14", *(f"--platform={name}" for name in platforms))
    variables = os.environ | {"PIP_CONFIG_FILE": os.devnull}
    subprocess.run([*pip, *target, "--find-links", folder / "index.html", "weavemesh"], env=variables, check=True)


def test_manifests_name_the_image_of_the_release(folder, unpacked):
    manifests = [folder / name for name in ("weavemesh.yaml", "weavemesh-talos.yaml", "uninstall.yaml")]
    for path in (*manifests, *unpacked.rglob("share/weavemesh.yaml")):
        assert images_in(path.read_text()) == {f"{IMAGE}:{TAG}"}, path
    for architecture in MACHINES:
        (described,) = json.loads((unpacked / image(architecture) / "manifest.json").read_text())
        assert described["RepoTags"] == [f"{IMAGE}:{TAG}"]
        assert f"{image(architecture)} {IMAGE}:{TAG}@sha256:" in (folder / "image-digests.txt").read_text()


def test_helm_renders_the_manifest_from_the_repository(folder, publisher, tmp_path):
    if shutil.which("helm") is None:
        if shutil.which("micromamba") is None:
            pytest.skip("needs helm, or micromamba to install it")
        publisher.run(f"micromamba create -y -q -p {tmp_path}/helm -c conda-forge kubernetes-helm")
    variables = {"PATH": f"{os.environ['PATH']}:{tmp_path}/helm/bin", "HOME": str(tmp_path)}
    rendered = publisher.run(commands("Use a release with pip or Helm", publisher).splitlines()[1], **variables)

    def objects(text):
        return sorted(json.dumps(one, sort_keys=True) for one in yaml.safe_load_all(text) if one)

    policy = objects((folder / "own-node.yaml").read_text())
    assert [one for one in objects(rendered) if one not in policy] == objects((folder / "weavemesh.yaml").read_text())

    publisher.run(f"cp {folder}/*.tgz {tmp_path}; helm lint {tmp_path}/*.tgz; helm repo index {tmp_path}", **variables)
    (ours,), (helms,) = (
        yaml.safe_load((place / "index.yaml").read_text())["entries"]["weavemesh"] for place in (folder, tmp_path)
    )
    assert ours | {"created": ""} == helms | {"created": ""}
    assert ours["version"] == ours["appVersion"] == TAG


def test_sbom_follows_the_schema(folder):
    fastjsonschema = pytest.importorskip("fastjsonschema", reason="make test-platforms installs it")
    schemas = Path(importlib.metadata.distribution("cyclonedx-python-lib").locate_file("cyclonedx/schema/_res"))

    def schema(address):
        return json.loads((schemas / address.rpartition("/")[2]).read_text())

    validate = fastjsonschema.compile(schema("bom-1.6.SNAPSHOT.schema.json"), handlers={"http": schema})
    sbom = json.loads((folder / "weavemesh.cdx.json").read_text())
    validate(sbom)
    with pytest.raises(fastjsonschema.JsonSchemaException):
        validate(sbom | {"components": [{"name": "without a type"}]})


@pytest.mark.parametrize("architecture", MACHINES)
@pytest.mark.parametrize("kind", [wheel, deb, image])
def test_sbom_lists_what_is_inside(folder, unpacked, kind, architecture):
    name, place = kind(architecture), unpacked / kind(architecture)
    sbom = json.loads((folder / "weavemesh.cdx.json").read_text())
    components = {component["bom-ref"]: component for component in sbom["components"]}
    (inside,) = [entry["dependsOn"] for entry in sbom["dependencies"] if entry["ref"] == name]
    assert components[name]["hashes"] == [{"alg": "SHA-256", "content": sha256(folder / name)}]

    def listed(pattern):
        packages = [components[reference] for reference in inside if re.match(pattern, reference)]
        assert all(package["licenses"] for package in packages)
        return {package["name"]: package["version"] for package in packages}

    python = dict(path.stem.lower().split("-") for path in place.rglob("*.dist-info"))
    assert listed("pkg:pypi/") == {name.replace("_", "-"): version for name, version in python.items()}
    assert python["weavemesh"] == VERSION
    assert listed("pkg:deb/debian/musl@") == {"musl": next(place.rglob("musl.version")).read_text().strip()}
    if kind is not wheel:
        assert any(reference.startswith("pkg:generic/openssl@") for reference in inside)
        (files,) = components[f"pkg:pypi/h11@{python['h11']}"]["externalReferences"]
        assert sha256(next(folder.glob("dependencies/h11-*"))) in [entry["content"] for entry in files["hashes"]]
    if kind is image:
        # Each Debian package brings a folder with its copyright.
        assert set(listed(f"pkg:deb/.*arch={architecture}")) >= {path.name for path in place.glob("usr/share/doc/lib*")}
        assert {"libc6", "python3.13-minimal", "wireguard-go"} <= set(listed(f"pkg:deb/.*arch={architecture}"))


def test_sbom_has_the_plugin_for_kubectl(folder):
    sbom = json.loads((folder / "weavemesh.cdx.json").read_text())
    contents = {entry["ref"]: entry["dependsOn"] for entry in sbom["dependencies"]}
    (package,) = contents[f"kubectl_weavemesh-{VERSION}-py3-none-any.whl"]
    assert package.startswith("pkg:pypi/kubectl-weavemesh@")


def test_nothing_of_the_building_machine_is_inside(folder, unpacked, publisher, tmp_path_factory):
    places = [publisher.path("").parent, tmp_path_factory.getbasetemp(), PROJECT]
    apt = "apt-config dump Acquire; apt-get indextargets"
    settings = publisher.run(f"{apt}; {sys.executable} -m pip config list; env | grep -i _proxy= || :")
    servers = {urlsplit(address).netloc for address in re.findall(r"https?://[^\s'\"]+", settings)}
    private = {server for server in servers if not re.search(r"(debian\.org|ubuntu\.com|pypi\.org)$", server)}
    words = [*(f"{place}/" for place in places), *private]
    pattern = re.compile("|".join(map(re.escape, words)).encode())
    leaks = []
    for path in (top / name for top in (folder, unpacked) for name in names(top)):
        content = gzip.decompress(path.read_bytes()) if path.suffix == ".gz" else path.read_bytes()
        leaks += [(str(path), word) for word in set(pattern.findall(content))]
    assert leaks == []
    assert list(unpacked.rglob(Path(UNTRACKED).name)) + list(unpacked.rglob("direct_url.json")) == []


@pytest.mark.usefixtures("folder")
@pytest.mark.parametrize("release", RELEASES, ids="debian{}".format)
def test_fresh_hosts_install_from_the_folder_and_join(hosts, publisher):
    """host1 installs the package. host2 installs the wheel, by pip and by install.sh, without a package index."""
    address = f"{publisher.address}/whole"
    download = f"/usr/lib/apt/apt-helper download-file {address}/install.sh /tmp/install.sh"
    install = f"{download}; sh /tmp/install.sh {address} --key {publisher.key}"
    hosts.host1(install, online=True)
    pip = commands("Use a release with pip or Helm", publisher).splitlines()[0]
    hosts.host2(
        f"""apt-get update; apt-get install -y --no-install-recommends python3-venv wireguard-go
        export PIP_NO_INDEX=1
        python3 -m venv /tmp/environment; /tmp/environment/bin/{pip}
        {install} --python python3""",
        online=True,
    )
    assert hosts.host2("/tmp/environment/bin/weavemesh version") == f"weavemesh {VERSION}\n"
    for host in hosts:
        assert host("weavemesh version") == f"weavemesh {VERSION}\n"
        assert images_in(host("weavemesh manifest")) == {f"{IMAGE}:{TAG}"}
    hosts.follow("docs/guides/install.md", "Start the mesh")
    hosts.host2("weavemesh check")
