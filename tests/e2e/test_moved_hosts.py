"""What a host sent outside the tunnel in one network does not leave in clear text in another."""

import pytest

from tests.toolkit.agent import codes_of, share_secret
from tests.toolkit.lab import BIN, wait_until
from tests.toolkit.leaks import COUNTING, leaves, no_leak

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

ROUTES = [f"--route=172.{number}.0.0/16=gateway" for number in range(20, 25)]
LOCAL = {
    "172.20.5.9": "in its subnet",
    "172.20.9.53": "its resolver in another subnet of that network",
    "172.22.1.9": "in a part that stays local",
    "172.23.0.53": "its resolver in a network that it is not inside",
    "172.24.0.9": "in a connected network",
}
TUNNELLED = "172.20.1.9", "172.21.0.9", "172.22.2.9", "172.23.0.9"
OFFICE = """
    ip address add 172.20.5.{0}/24 dev eth0
    ip address add 172.24.0.{0}/16 dev eth0
    ip route add default via 172.20.5.1
    ip address add 172.22.1.{0}/24 dev eth0
    ip route add 172.21.0.0/16 via 172.20.5.7
    printf 'nameserver 172.20.9.53\\nnameserver 172.23.0.53\\n' >/etc/resolv.conf
"""
CAFE = """
    ip address add {0} dev eth0
    ip route add default via {1}
    echo nameserver {1} >/etc/resolv.conf
"""
ELSEWHERE = CAFE.format("192.168.8.2/24", "192.168.8.1")


def laptop(lab):
    host = lab.machine("laptop")
    host.run("sh", "-ec", "ip link add eth0 up type veth peer name wire; ip link set wire up")
    host.write_file("/etc/resolv.conf", "", mode=0o644)
    host.nft(COUNTING)
    return host


def connect(host, script):
    host.run("sh", "-ec", f"ip -4 address flush dev eth0\n{script}")


def leaving(host):
    return {address for address in (*LOCAL, *TUNNELLED) if leaves(host, address)}


@pytest.fixture(scope="module")
def boot(module_lab, tmp_path_factory):
    """Boots a machine, as far as its guard, from the disk of a host that was in the office."""
    disk, host = tmp_path_factory.mktemp("wm-disk"), laptop(module_lab)
    connect(host, OFFICE.format(2))
    share_secret(host)
    host.weavemesh("up", *ROUTES)
    assert leaving(host) == {*LOCAL}
    host.weavemesh("stop")
    host.run("sh", "-ec", f"cp -a /var/lib/weavemesh {disk}/state; cp -a /etc/weavemesh {disk}/etc")

    def booted(lab):
        host = laptop(lab)
        host.run("sh", "-ec", f"cp -aT {disk}/state /var/lib/weavemesh; cp -aT {disk}/etc /etc/weavemesh")
        host.run(str(BIN / "weavemesh-guard"), "load")
        return host

    return booted


def test_exceptions_hold_at_boot_only_where_they_were_made(lab, boot):
    host = boot(lab)
    connect(host, OFFICE.format(3))
    assert leaving(host) == {*LOCAL}
    connect(host, ELSEWHERE)
    assert leaving(host) == set()
    connect(host, CAFE.format("172.16.0.2/12", "172.16.0.1"))
    assert leaving(host) == set()
    connect(host, CAFE.format("172.24.7.2/24", "172.24.7.1"))
    # The guard remembers a neighbour for a second, which matters if the new router is in the same network.
    wait_until(lambda: leaving(host) == set(), what="the end of the former neighbours")
    assert leaves(host, "172.24.7.9")
    host.run("nft", "--check", "--file", "-", stdin=host.nft("list ruleset"))


@pytest.mark.long
def test_exceptions_follow_a_host_that_moves(lab, boot):
    def return_to_the_office():
        connect(host, OFFICE.format(3))
        wait_until(lambda: leaving(host) == {*LOCAL}, what="the exceptions")

    host = boot(lab)
    connect(host, ELSEWHERE)
    with no_leak(host, [host], *LOCAL):
        host.weavemesh("up", *ROUTES)
    assert "route-unsafe" not in codes_of(host)

    return_to_the_office()
    connect(host, "echo nameserver 192.168.8.1 >/etc/resolv.conf")
    with no_leak(host, [host], *LOCAL.keys() - {"172.23.0.53"}):
        connect(host, ELSEWHERE)
        wait_until(lambda: "route-unsafe" not in codes_of(host), what="the end of the resolver's exception")
    assert leaving(host) == set()

    return_to_the_office()
    host.weavemesh("stop")
    connect(host, OFFICE.format(4))
    assert leaving(host) == {*LOCAL}
    connect(host, ELSEWHERE)
    assert leaving(host) == set()
