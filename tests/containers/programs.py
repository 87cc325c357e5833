"""Provides the programs that rows run. Containers mount them, together with this machine's /usr."""

import shutil
import subprocess
from pathlib import Path

from tests.toolkit.agent import file_of
from tests.toolkit.cache import locked_cache
from tests.toolkit.conda import conda_program
from tests.toolkit.containerimage import build_layer
from tests.toolkit.resolvers import build_clients, build_go_client
from tests.toolkit.skips import require

IMAGE = "wm-programs"
PATH = "/programs:/usr/sbin:/usr/bin"
_SOURCES = Path(__file__).with_name("files")


def _write_script(path, command):
    path.write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    path.chmod(0o755)


def _go(directory):
    build_go_client(directory)
    _write_script(directory / "go-lookup", "/programs/go")


def _java(directory):
    require("javac")
    subprocess.run(["javac", "Client.java"], cwd=directory, check=True)
    _write_script(directory / "java-client", "java -XX:TieredStopAtLevel=1 -cp /programs Client")


def _node(directory):
    require("node")
    _write_script(directory / "node-client", "node /programs/client.js")


def _redis(directory):
    server = conda_program("redis-server")
    for name in ("redis-server", "redis-cli"):
        _write_script(directory / name, server.with_name(name))


def _consul(directory):
    _write_script(directory / "consul", conda_program("consul", is_static=True))


ON_DEMAND = {"go-lookup": _go, "java-client": _java, "node-client": _node, "redis-server": _redis, "consul": _consul}
"""The programs that CI lacks, and what installs each. Containers always have probe, nested and the lookups in C."""


class Programs:
    """A directory of programs, which is /programs in each container."""

    def __init__(self, directory):
        self.directory = directory
        shutil.copytree(_SOURCES, directory, dirs_exist_ok=True)
        for script in ("probe", "nested"):
            (directory / script).chmod(0o755)
        build_clients(directory)
        for library in ("musl", "glibc"):
            (directory / library).rename(directory / f"{library}-lookup")

    def provide(self, name):
        if not (self.directory / name).exists():
            ON_DEMAND[name](self.directory)

    def volumes(self):
        with locked_cache("programs") as cache:
            shared = ("/usr", "/etc/alternatives", *Path("/etc").glob("java*"), cache)
        return [f"{self.directory}:/programs:ro", *(f"{path}:{path}:ro" for path in shared)]


def import_image(engine):
    """Add an image that has only the links into /usr."""
    links = {name: f"usr/{name}" for name in ("bin", "sbin", "lib", "lib64")}
    # These are the settings of Debian's image.
    settings = {"etc/nsswitch.conf": b"hosts: files dns\n", "etc/host.conf": b"multi on\n"}
    layer = build_layer(settings, links=links, folders=("etc", "tmp"))
    file_of(engine.machine, "/run/wm-image.tar").write_bytes(layer)
    engine("import", "/run/wm-image.tar", IMAGE)
