"""Sets up the guest once, and gives each test its own copy of the guest's disk and of its peer's state."""

import os
import subprocess
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.boot.disk import make_disk
from tests.boot.guest import Site
from tests.toolkit.agent import wait_until_well
from tests.toolkit.lab import PROJECT, Lab
from tests.toolkit.mesh_file import apply, found_mesh, invite
from tests.toolkit.office import NETWORK, wait_for_answer
from tests.toolkit.skips import require

PEER_STATE = ("etc/weavemesh", "var/lib/weavemesh", "var/lib/weavemesh-admin")


@pytest.fixture(scope="session")
def new_files():
    """The directory with the files of a guest that has never booted."""
    if os.geteuid() != 0:
        pytest.skip("needs root: namespaces")
    require("qemu-system-x86_64", "qemu-img", "mmdebstrap", "mke2fs", "ssh")
    with TemporaryDirectory(prefix="wm") as name:
        folder = Path(name)
        make_disk(folder, package=_package(folder))
        yield folder


@pytest.fixture(scope="session")
def files(new_files):
    """The same directory, with the disk of a guest that has joined a mesh with a route, and was then shut down."""
    folder = new_files
    with Lab() as lab:
        site = Site(lab, folder, files=folder)
        found_mesh(site.peer)
        apply(site.peer, f"routes: {{{NETWORK}: [peer]}}")
        with site.boot(()) as guest:
            guest.wait_for_unit("multi-user.target", ActiveState="active")
            guest.weavemesh(*invite(site.peer), "--enable")
            guest.wait_for_unit("weavemesh", ActiveState="active")
            wait_for_answer(guest)
            wait_until_well(guest)
            guest.shut_down()
        site.peer.weavemesh("stop")
        site.peer.run("tar", "-C", "/", "-cf", f"{folder}/peer.tar", *PEER_STATE)
    return folder


@pytest.fixture
def site(files, lab, tmp_path):
    """The peer runs, and the guest is off."""
    site = Site(lab, tmp_path, files=files, base=files / "disk.qcow2")
    site.peer.run("tar", "-C", "/", "-xf", f"{files}/peer.tar")
    site.peer.weavemesh("up")
    yield site
    site.disk.unlink()


def _package(folder):
    if given := os.environ.get("WM_TEST_PACKAGE"):
        return Path(given).resolve()
    return Path(subprocess.check_output(["sh", PROJECT / "deploy/debian/build.sh", folder], text=True).strip())
