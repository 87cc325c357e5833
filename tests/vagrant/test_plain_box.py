"""The provisioning scripts bring what a minimal Debian lacks, as with another box and no package in dist/."""

import os
import tempfile
from pathlib import Path

import pytest

from tests.platforms.debian import COPY, boot, copy_project, make_root

pytestmark = [pytest.mark.root, pytest.mark.timeout(3600)]


@pytest.fixture
def host():
    if os.geteuid() != 0:
        pytest.skip("needs root: namespaces")
    with tempfile.TemporaryDirectory(prefix="wm") as directory:
        project = copy_project(Path(directory, "project"))
        with boot(make_root(12, Path(directory, "root"), project=project)) as hosts:
            yield hosts.host1


def test_a_pod_starts_on_a_debian_without_python_and_compiler(host):
    assert host("for program in python3 gcc ip nft ping; do command -v $program || :; done") == ""
    host("sh deploy/vagrant/network.sh host", online=True)
    installed = host(f"sh deploy/vagrant/install.sh {COPY} 2>&1", online=True)
    assert "this machine builds one" in installed and "portmap" not in installed
    # Unlike a box, a container has the kernel of the real host, which may lack WireGuard.
    host("apt-get install -y -qq --no-install-recommends wireguard-go", online=True)
    started = host("umask 077; weavemesh secret >/run/secret; sh deploy/vagrant/start.sh /run/secret 192.0.2.1")
    assert "Verdict: all is well" in started
    address = host("sh deploy/vagrant/pod.sh add pod1").strip()
    assert " 1 received" in host(f"ping -c1 -w120 {address}")
