"""The kernel's WireGuard is configured and read through generic netlink, also if this needs many messages."""

import asyncio
import os
import tracemalloc
from ipaddress import IPv6Address, ip_network

import pytest

from tests.toolkit.tunnel import PRESHARED
from tests.unit.weavemesh.mesh.tunnel.overlay_sample import endpoint, public_key
from weavemesh.base.types import Endpoint, PublicKey
from weavemesh.linux.wireguard.device import DISCARD_KEY, DeviceError, SetPeer
from weavemesh.linux.wireguard.kernel import ALLOWED_IPS_MAX, KernelWireGuard
from weavemesh.mesh.tunnel.diff import NO_PRESHARED_KEY

pytestmark = [pytest.mark.root, pytest.mark.parametrize("datapath", ["kernel"], indirect=True)]


@pytest.fixture
def host(ends):
    return ends[0]


def play(host, scenario):
    async def main():
        device = KernelWireGuard(host.interface)
        await device.create()
        await scenario(device)

    host.call_async(main)


def networks(count):
    return tuple(ip_network(f"10.{40 + number // 256}.{number % 256}.0/24") for number in range(count))


def change(number, allowed_ips=(), *, exists=False):
    return SetPeer(public_key(number), exists, None, None, allowed_ips)


def test_the_allowed_ips_of_a_peer_can_need_several_messages(host):
    many = networks(6 * ALLOWED_IPS_MAX + 1)

    async def scenario(device):
        await device.configure(private_key=host.private_key, listen_port=6783)
        for number in (1, 2, 3):
            await device.set_peers([change(number)])
        await device.set_peers([change(2, many, exists=True)])
        state = await device.read()
        assert (state.private_key, state.listen_port) == (host.private_key, 6783)
        assert {peer.public_key: len(peer.allowed_ips) for peer in state.peers} == {
            public_key(1): 0,
            public_key(2): len(many),
            public_key(3): 0,
        }
        await device.discard_allowed_ips(many[1:])
        state = await device.read()
        assert [peer.allowed_ips for peer in state.peers if peer.allowed_ips] == [many[:1]]
        assert DISCARD_KEY not in {peer.public_key for peer in state.peers}

    play(host, scenario)


def test_an_allowed_ip_has_one_peer_at_a_time(host):
    async def scenario(device):
        await device.set_peers([change(1, networks(2))])
        await device.set_peers([change(2, networks(1))])
        found = {peer.public_key: peer.allowed_ips for peer in (await device.read()).peers}
        assert found == {public_key(1): networks(2)[1:], public_key(2): networks(1)}

    play(host, scenario)


def test_a_change_does_not_add_a_removed_peer_again(host):
    async def scenario(device):
        await device.set_peers([change(1, networks(1), exists=True)])
        await device.remove_peer(public_key(1))
        assert (await device.read()).peers == ()

    play(host, scenario)


def test_many_peers_need_few_requests(host):
    async def scenario(device):
        changes = [SetPeer(public_key(number), False, PRESHARED, endpoint(1), ()) for number in range(1, 1001)]
        await device.set_peers(changes)
        assert device.requests <= 10
        assert {peer.public_key for peer in (await device.read()).peers} == {one.public_key for one in changes}

    play(host, scenario)


def test_preshared_keys_and_endpoints_are_set_kept_and_removed(host):
    endpoint6 = Endpoint(IPv6Address("2001:db8::1"), 6783)

    async def scenario(device):
        await device.set_peers([SetPeer(public_key(1), False, PRESHARED, endpoint(1), ())])
        await device.set_peers([SetPeer(public_key(2), False, None, endpoint6, ())])
        await device.set_peers([change(1, networks(1), exists=True)])
        first, second = sorted((await device.read()).peers, key=lambda peer: peer.public_key)
        assert (first.preshared_key, first.endpoint, first.allowed_ips) == (PRESHARED, endpoint(1), networks(1))
        assert (second.preshared_key, second.endpoint, second.last_handshake) == (None, endpoint6, None)
        await device.set_peers([SetPeer(public_key(1), True, NO_PRESHARED_KEY, None, ())])
        assert all(peer.preshared_key is None for peer in (await device.read()).peers)

    play(host, scenario)


def test_simultaneous_requests_get_their_own_answers(host):
    async def scenario(device):
        await asyncio.gather(
            *(device.set_peers([change(number)]) for number in range(1, 200)), device.read(), device.read()
        )
        assert len((await device.read()).peers) == 199

    play(host, scenario)


def test_an_error_has_the_message_of_the_kernel(host):
    async def scenario(device):
        host.run("ip", "link", "del", host.interface)
        with pytest.raises(DeviceError, match="No such device"):
            await device.read()
        with pytest.raises(DeviceError, match="No such device"):
            await device.set_peers([change(1)])

    play(host, scenario)


def test_reading_a_thousand_peers_takes_little_memory(host):
    async def scenario(device):
        peers = [SetPeer(PublicKey(os.urandom(32)), False, None, None, (network,)) for network in networks(1000)]
        await device.set_peers(peers)
        tracemalloc.start()
        try:
            assert len((await device.read()).peers) == 1000
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()
        assert peak_bytes < 5 * 2**20, "pyroute2 needs more than 7 MiB"

    play(host, scenario)
