"""Builds Docker images with real programs, for tests in which busybox cannot stand in."""

import re
import shutil
import subprocess
from pathlib import Path

from tests.toolkit.agent import file_of
from tests.toolkit.conda import conda_program
from tests.toolkit.containerimage import BUSYBOX, build_layer


def import_debian(docker):
    """Add the image debian, which has GNU tar."""
    _import(docker, "debian", [Path(shutil.which("tar"))])


def import_redis(docker):
    """Add the image redis. Like the official one, it runs as user 999 and saves to the volume /data when it stops.

    Unlike that one, it does not repair the owners of its files, so it fails on a bad copy.
    """
    server = conda_program("redis-server").resolve()
    _import(docker, "wm-redis", [server, server.with_name("redis-cli"), Path(shutil.which("getent"))])
    docker(
        "run", "--name=wm-redis", "--network=none", "wm-redis", "sh", "-c", "mkdir -m 700 /data; chown 999:999 /data"
    )
    settings = ("USER 999:999", "VOLUME /data", "WORKDIR /data", 'CMD ["redis-server", "--protected-mode", "no"]')
    docker("commit", *(f"--change={setting}" for setting in settings), "wm-redis", "redis")
    docker("rm", "wm-redis")


def import_consul(docker):
    """Add the image hashicorp/consul. Like the official one, it has busybox's shell and `hostname`."""
    files = {"bin/busybox": BUSYBOX.read_bytes(), "bin/consul": conda_program("consul", is_static=True).read_bytes()}
    layer = build_layer(files, links={"bin/sh": "busybox", "bin/hostname": "busybox"}, folders=("bin", "etc"))
    file_of(docker.machine, "/run/wm-image.tar").write_bytes(layer)
    docker("import", "/run/wm-image.tar", "hashicorp/consul")


def _import(docker, name, programs):
    """Add an image with these programs of this machine, their libraries, and a shell."""
    files = {"bin/busybox": BUSYBOX.read_bytes()}
    for program in programs:
        files[f"bin/{program.name}"] = program.read_bytes()
        libraries = subprocess.run(["ldd", program], capture_output=True, text=True, check=True).stdout
        for path in map(Path, re.findall(r"(/\S+) \(0x", libraries)):
            files[f"lib64/{path.name}"] = path.read_bytes()
    layer = build_layer(files, links={"bin/sh": "busybox"}, folders=("bin", "etc", "lib64"))
    file_of(docker.machine, "/run/wm-image.tar").write_bytes(layer)
    docker("import", "--change=ENV LD_LIBRARY_PATH=/lib64", "/run/wm-image.tar", name)
