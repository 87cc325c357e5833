"""Source NAT lends nobody the host's mesh address, which policies may admit, and lets no container's address out."""

import socket
import struct
from contextlib import suppress
from functools import partial

import pytest

from tests.toolkit.agent import wait_until_well
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import wait_until
from tests.toolkit.mesh_file import apply, found_mesh
from tests.toolkit.two_lans import BEHIND, add_nat_bridge, two_lans

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

POLICY = "policies: {db: {for: app=db, in: [{from: 'host:host1'}]}}"


@pytest.fixture
def mesh(lab):
    """host1, and on another host the addresses of a container that admits only host1, and of an open one."""
    host1, host2 = lab.lan("host1", "host2")
    found_mesh(host1, host2)
    wait_until_well(host1, host2)
    (_, db), (_, web) = host2.add_container("db"), host2.add_container("web")
    apply(host1, POLICY)
    wait_until(lambda: all(host1.reaches(address, 80, seconds=1) for address in db), what="the host's connections")
    return host1, db, web


def reaches_any(client, addresses):
    for address in addresses:
        # A host that is not exposed rejects the connection.
        with suppress(OSError):
            if client.reaches(address, 80, seconds=0.5):
                return True
    return False


def test_no_guest_and_no_container_passes_for_its_host(lab, mesh):
    host1, db, web = mesh
    guest = add_nat_bridge(lab, host1, "podman0")
    container, _ = host1.add_container("tool")
    host1.nft("add chain inet wm_other early { type nat hook postrouting priority -100; }")
    host1.nft("add rule inet wm_other early oifname != lo masquerade")
    assert not reaches_any(guest, (*db, *web))
    host1.weavemesh("expose")
    for client in (guest, container):
        assert all(client.reaches(address, 80) for address in web)
        assert not reaches_any(client, db)
    assert all(host1.reaches(address, 80) for address in db)

    # A flow that began while the table was missing loses the host's address.
    host1.weavemesh("stop")
    host1.nft("delete table inet weavemesh-pods")
    with guest.call(partial(socket.socket, type=socket.SOCK_DGRAM)) as flow:
        flow.settimeout(1)
        flow.connect((db[0], 80))

        def arrives():
            try:
                flow.send(b"?")
                flow.recv(1)
            except OSError as error:
                return isinstance(error, ConnectionRefusedError)

        wait_until(arrives, what="the flow")
        host1.weavemesh("up")
        wait_until(lambda: not arrives() and not arrives(), what="the end of the flow")
        assert not any(arrives() for _ in range(2))


@pytest.mark.long
def test_a_container_on_dockers_bridge_gets_the_exposed_address(mesh):
    host1, db, web = mesh
    with dockerd(host1) as docker:
        docker.start("plain", network="bridge")
        container = docker.namespace("plain")
        assert not reaches_any(container, (db[0], web[0]))
        host1.weavemesh("expose")
        assert container.reaches(web[0], 80)
        assert not container.reaches(db[0], 80, seconds=1)


@pytest.mark.long
def test_an_invalid_packet_does_not_leave_with_its_containers_address(lab):
    host, _ = two_lans(lab)
    (behind,) = (machine for machine in lab.machines if machine.name == "behind")
    host.weavemesh("up")
    pod = host.add_pod("pod")
    rules = f"ip saddr {pod.ipv4} counter; ip6 saddr {pod.ipv6} counter;"
    behind.nft(f"table inet wm_count {{ chain in {{ type filter hook prerouting priority 0; {rules} }}; }}")
    # This is what a container sends when it closes a connection that conntrack has forgotten.
    fin_ack = struct.pack("!HHIIBBHHH", 40000, 80, 1, 1, 5 << 4, 0x11, 512, 0, 0)
    for family, address in zip((socket.AF_INET, socket.AF_INET6), BEHIND, strict=True):
        with pod.call(partial(socket.socket, family, socket.SOCK_RAW, socket.IPPROTO_TCP)) as raw:
            assert pod.reaches(address, 80)
            raw.sendto(fin_ack, (address, 0))
            assert pod.reaches(address, 80)
    assert behind.nft("list table inet wm_count").count("packets 0 ") == 2
