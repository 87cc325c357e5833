"""Endpoints of a real device are changed, and a lost handshake does not delay the next one."""

import asyncio
from ipaddress import IPv4Address

from weavemesh.base.types import Endpoint
from weavemesh.mesh.connectivity.device.endpoint_update import DeviceEndpointUpdater, EndpointUpdate


def update_all(host, *updates, renew=()):
    async def work(kernel):
        endpoint_updater = DeviceEndpointUpdater(kernel.device, kernel.host_addresses, applying=kernel.applying)
        await endpoint_updater.update_endpoints(updates)
        await endpoint_updater.renew_sessions(renew)
        return {peer.public_key: peer for peer in await endpoint_updater.peers()}

    return host.with_kernel(work)


def update_endpoints(host, endpoint, key, *, renew):
    return update_all(host, EndpointUpdate(key, endpoint, send_keepalive=True), renew=[key] if renew else [])[key]


def test_many_endpoints_are_updated_at_once_and_unknown_peers_ignored(three):
    one, second, third = three
    one.join(second, third)
    elsewhere = {second.public_key: Endpoint(IPv4Address("192.0.2.77"), 9)}
    elsewhere[third.public_key] = Endpoint(IPv4Address("192.0.2.78"), 10)
    updates = [EndpointUpdate(key, endpoint, send_keepalive=False) for key, endpoint in elsewhere.items()]
    unknown = EndpointUpdate(one.public_key, Endpoint(IPv4Address("192.0.2.79"), 11), send_keepalive=False)
    seen = update_all(one, updates[0], unknown, updates[1], renew=[second.public_key, one.public_key])
    assert {key: peer.endpoint for key, peer in seen.items()} == elsewhere


def test_a_lost_handshake_does_not_delay_the_next_one(ends):
    one, other = ends
    one.join(other)
    other.join(one)
    nowhere, there = Endpoint(IPv4Address("192.0.2.77"), 9), Endpoint(IPv4Address("192.0.2.2"), 6783)
    update_endpoints(one, nowhere, other.public_key, renew=False)
    before = update_endpoints(one, there, other.public_key, renew=True)
    assert before.endpoint == there
    assert one.answers(str(other.address), seconds=2)
    # With a session, the peer is not removed and added again: its counters continue.
    after = update_endpoints(one, there, other.public_key, renew=True)
    assert after.rx_bytes > 0 and after.allowed_ips == before.allowed_ips


def test_a_renewal_does_not_undo_a_plan_that_is_applied_meanwhile(ends):
    one, other = ends
    one.join(other)
    moved = one.plan({other: "10.40.0.0/24"})

    async def work(kernel):
        updater = DeviceEndpointUpdater(kernel.device, kernel.host_addresses, applying=kernel.applying)
        read_peers, was_read = updater.peers, asyncio.Event()

        async def read_slowly():
            peers = await read_peers()
            was_read.set()
            await asyncio.sleep(1)
            return peers

        async def apply_after_read():
            await was_read.wait()
            await kernel.apply(moved)

        updater.peers = read_slowly
        await asyncio.gather(updater.renew_sessions([other.public_key]), apply_after_read())
        return await read_peers()

    (peer,) = one.with_kernel(work)
    assert set(peer.allowed_ips) == set(moved.peers[0].allowed_ips)


def test_a_discarded_session_is_replaced_at_the_new_endpoint(ends):
    one, other = ends
    one.join(other)
    other.join(one)
    there, elsewhere = Endpoint(IPv4Address("192.0.2.2"), 6783), Endpoint(IPv4Address("192.0.2.77"), 9)
    update_endpoints(one, there, other.public_key, renew=False)
    assert one.answers(str(other.address), seconds=30)

    async def discard(kernel):
        updater = DeviceEndpointUpdater(kernel.device, kernel.host_addresses, applying=kernel.applying)
        await updater.discard_sessions({other.public_key: elsewhere})
        return await updater.peers()

    (peer,) = one.with_kernel(discard)
    assert peer.endpoint == elsewhere and not peer.last_handshake and peer.allowed_ips
