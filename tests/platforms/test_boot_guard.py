"""A host boots guarded after install.sh has upgraded it from the adjacent release."""

import subprocess

import pytest

from tests.platforms.debian import disks, leftovers, power_on
from tests.platforms.early_packets import leaked_at_boot, remove_sender, send_at_boot
from tests.platforms.releases import publishing
from tests.released.record import FOLDER, neighbour
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

OLD, NEW = neighbour(), "9.0.0"
PACKAGES = "apt-get update; apt-get install -y --no-install-recommends python3-venv wireguard-go curl iproute2 nftables"


@pytest.fixture(scope="module")
def old_release(tmp_path_factory):
    """The address of the release, built from its own source."""
    project, commit = tmp_path_factory.mktemp("wm-old"), (FOLDER / OLD / "commit").read_text().strip()
    source = subprocess.run(["git", "archive", commit], cwd=PROJECT, capture_output=True, check=False)
    if source.returncode != 0:
        pytest.skip(f"needs the commit {commit} in git's history")
    subprocess.run(["tar", "-x", "-C", project], input=source.stdout, check=True)
    with publishing(project, tmp_path_factory.mktemp("wm-www")) as publisher:
        yield publisher.publish("old", OLD, key=None)


def install(host, address, options=""):
    host(f"curl -fsS {address}/install.sh | sh -s -- --unsigned {options}", online=True)


@pytest.mark.parametrize("way", ["package", "wheel"])
def test_upgrade_of_a_stopped_agent(roots, publisher, old_release, way):
    root, new_release = roots(12), publisher.publish("guard", NEW, key=None)
    with disks(root, count=2) as folders:
        with power_on(root, folders) as hosts:
            host = hosts.host1
            host(PACKAGES, online=True)
            install(host, old_release, "--python python3" if way == "wheel" else "")
            send_at_boot(host)
            host("weavemesh up --init --enable; weavemesh stop")
            install(host, new_release)

        with power_on(root, folders) as hosts:
            host = hosts.host1
            assert not leaked_at_boot(host)
            assert "weavemesh-guard load" in host("systemctl show -p ExecStart weavemesh-guard")
            assert "weavemesh-guard.conf" in host("systemctl show -p DropInPaths nftables")
            host("systemctl is-active weavemesh-guard-shutdown")
            wait_until(lambda: "all is well" in host("weavemesh status || :"), what="a good status")
            remove_sender(host)
            host(blocks("docs/guides/install.md", "Uninstall")[way == "wheel"].text)
            host("systemctl restart nftables")
            assert leftovers(host) == ["/var/lib/weavemesh-admin"], "only the admin key of `--init` stays"
