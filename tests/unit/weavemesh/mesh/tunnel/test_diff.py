"""A diff is minimal and reaches the desired state without losing packets or letting any leave unencrypted."""

import asyncio
from ipaddress import IPv4Network

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from tests.toolkit.fake_tunnel import FakeKernel
from tests.unit.weavemesh.mesh.tunnel.overlay_sample import endpoint, peer, plan_input, public_key
from weavemesh.base.types import PresharedKey, PrivateKey
from weavemesh.linux.wireguard.device import DISCARD_KEY, ObservedPeer, SetPeer
from weavemesh.mesh.tunnel import diff
from weavemesh.mesh.tunnel.plan import plan
from weavemesh.mesh.tunnel.state import ObservedState, Route

NOW = 1_000_000.0


def observed(desired):
    """Return the state that would be observed if the kernel matched the desired state."""
    return ObservedState(
        interface=desired.interface,
        up=True,
        mtu=desired.mtu,
        private_key=desired.private_key,
        listen_port=desired.listen_port,
        addresses=desired.addresses,
        peers=tuple(
            ObservedPeer(p.public_key, p.preshared_key, p.endpoint, p.allowed_ips, None, 0, 0) for p in desired.peers
        ),
        routes=desired.routes,
    )


def with_peer(state, **changes):
    return replace(state, peers=(replace(state.peers[0], **changes),))


ONE_PEER = plan(plan_input({2: "10.33.0.0/24"}, peer(2)))


def test_the_desired_state_needs_no_action():
    assert diff.diff(ONE_PEER, observed(ONE_PEER), now=NOW) == ()


def test_a_new_mtu_replaces_the_routes():
    narrow = plan(replace(plan_input({2: "10.33.0.0/24"}, peer(2)), mtus={peer(2).name: 1232}))
    changes = tuple(diff.ReplaceRoute(route) for route in narrow.routes if route.kind == "device")
    assert diff.diff(narrow, observed(ONE_PEER), now=NOW) == diff.incremental_diff(ONE_PEER, narrow) == changes
    assert diff.diff(narrow, observed(narrow), now=NOW) == ()


def test_unreachable_routes_are_added_before_the_device():
    kinds = [
        action.route.kind if isinstance(action, diff.AddRoute) else type(action).__name__
        for action in diff.diff(ONE_PEER, diff.absent("wm0", ()), now=NOW)
    ]
    assert kinds[:3] == ["unreachable", "unreachable", "CreateDevice"]
    assert kinds[-3:] == ["SetPeer", "device", "device"]


def test_a_working_route_is_not_hidden_while_another_table_gets_its_copy():
    network = IPv4Network("172.20.0.0/24")
    in_main = Route(network, "unreachable", None), Route(network, "device", None)
    before = replace(ONE_PEER, routes=in_main)
    after = replace(ONE_PEER, routes=(*in_main, *(replace(route, table=100) for route in in_main)))
    assert [action.route.kind for action in diff.diff(after, observed(before), now=NOW)] == ["device", "unreachable"]


def test_unreachable_routes_are_removed_last():
    without = replace(ONE_PEER, peers=(), routes=())
    removed = [
        action for action in diff.diff(without, observed(ONE_PEER), now=NOW) if isinstance(action, diff.RemoveRoute)
    ]
    assert [action.route.kind for action in removed] == ["device", "device", "unreachable", "unreachable"]


def test_routes_that_remain_without_a_device_are_not_added_again():
    actions = diff.diff(ONE_PEER, diff.absent("wm0", ONE_PEER.routes[-2:]), now=NOW)
    assert isinstance(actions[0], diff.CreateDevice)


def test_a_learned_endpoint_is_kept_while_the_tunnel_works():
    elsewhere = with_peer(observed(ONE_PEER), endpoint=endpoint(9))
    change = (SetPeer(public_key(2), True, None, endpoint(2), ()),)
    for age, expected in (
        (0.0, ()),
        (diff.HANDSHAKE_LIVE_S - 1, ()),
        (diff.HANDSHAKE_LIVE_S, change),
        # A handshake in the future means that the clock was set back, so it proves nothing.
        (-diff.HANDSHAKE_LIVE_S, change),
    ):
        assert diff.diff(ONE_PEER, with_peer(elsewhere, last_handshake=NOW - age), now=NOW) == expected
    assert diff.diff(ONE_PEER, elsewhere, now=NOW) == change


def test_without_a_planned_endpoint_the_present_one_is_kept():
    desired = plan(plan_input({2: "10.33.0.0/24"}, replace(peer(2), endpoints=())))
    assert diff.diff(desired, observed(ONE_PEER), now=NOW) == ()


def test_a_preshared_key_is_set_and_removed():
    assert diff.diff(ONE_PEER, with_peer(observed(ONE_PEER), preshared_key=None), now=NOW) == (
        SetPeer(public_key(2), True, peer(2).preshared_key, None, ()),
    )
    desired = plan(plan_input({2: "10.33.0.0/24"}, replace(peer(2), preshared_key=None)))
    assert diff.diff(desired, observed(ONE_PEER), now=NOW) == (
        SetPeer(public_key(2), True, diff.NO_PRESHARED_KEY, None, ()),
    )


def test_a_moved_block_is_only_set_on_its_new_owner():
    before = plan(plan_input({2: "10.33.0.0/24 10.34.0.0/24"}, peer(2), peer(3)))
    after = plan(plan_input({2: "10.33.0.0/24", 3: "10.34.0.0/24"}, peer(2), peer(3)))
    (change,) = diff.diff(after, observed(before), now=NOW)
    assert isinstance(change, SetPeer)
    assert (change.public_key, [str(network) for network in change.allowed_ips]) == (
        public_key(3),
        ["10.34.0.0/24", "fd00:77::a22:0/120"],
    )


def test_allowed_ips_of_a_removed_peer_need_no_action():
    actions = diff.diff(plan(plan_input({})), observed(ONE_PEER), now=NOW)
    assert diff.RemovePeer(public_key(2)) in actions
    assert not any(isinstance(action, diff.DiscardAllowedIps) for action in actions)


def test_a_peer_with_the_discard_key_left_by_a_crash_is_removed():
    state = observed(ONE_PEER)
    left = replace(state, peers=(*state.peers, ObservedPeer(DISCARD_KEY, None, None, (), None, 0, 0)))
    assert diff.diff(ONE_PEER, left, now=NOW) == (diff.RemovePeer(DISCARD_KEY),)


def test_the_private_key_is_changed_after_the_preshared_keys():
    desired = replace(
        ONE_PEER,
        private_key=PrivateKey(bytes([8] * 32)),
        peers=tuple(replace(entry, preshared_key=PresharedKey(bytes([8] * 32))) for entry in ONE_PEER.peers),
    )
    secret, key = diff.diff(desired, observed(ONE_PEER), now=NOW)
    assert isinstance(secret, SetPeer) and secret.preshared_key == PresharedKey(bytes([8] * 32))
    assert key == diff.ConfigureDevice(PrivateKey(bytes([8] * 32)), None)


def test_a_peer_with_a_new_key_keeps_its_endpoint_and_gets_a_handshake():
    renewed = replace(ONE_PEER, peers=tuple(replace(entry, public_key=public_key(7)) for entry in ONE_PEER.peers))
    roamed = with_peer(observed(ONE_PEER), endpoint=endpoint(9), last_handshake=NOW)
    successor, gone = diff.diff(renewed, roamed, now=NOW)
    assert isinstance(successor, SetPeer) and gone == diff.RemovePeer(public_key(2))
    assert (successor.public_key, successor.endpoint, successor.handshake) == (public_key(7), endpoint(9), True)
    silent = with_peer(observed(ONE_PEER), endpoint=endpoint(9), last_handshake=NOW - diff.HANDSHAKE_LIVE_S)
    successor, _ = diff.diff(renewed, silent, now=NOW)
    assert isinstance(successor, SetPeer)
    assert (successor.endpoint, successor.handshake) == (endpoint(2), False)


def test_a_peer_that_gets_only_some_blocks_of_another_is_not_the_same_peer():
    before = observed(plan(plan_input({2: "10.33.0.0/24 10.34.0.0/24"}, peer(2))))
    after = plan(plan_input({3: "10.33.0.0/24"}, peer(3)))
    (successor,) = (
        action
        for action in diff.diff(after, with_peer(before, endpoint=endpoint(9), last_handshake=NOW), now=NOW)
        if isinstance(action, SetPeer)
    )
    assert (successor.endpoint, successor.handshake) == (endpoint(3), False)


NETWORKS = [f"10.{number}.0.0/24" for number in range(33, 41)]


@st.composite
def plan_inputs(draw):
    """Generate peers with arbitrary endpoints and an arbitrary distribution of blocks among them."""
    numbers = draw(st.lists(st.integers(2, 6), unique=True, max_size=4))
    owners = draw(st.lists(st.sampled_from(numbers or [2]), min_size=len(NETWORKS), max_size=len(NETWORKS)))
    kept = draw(st.lists(st.booleans(), min_size=len(NETWORKS), max_size=len(NETWORKS)))
    ranges = {}
    for network, owner, keep in zip(NETWORKS, owners, kept, strict=True):
        if keep:
            ranges[owner] = f"{ranges.get(owner, '')} {network}".strip()
    at = draw(st.sampled_from([None, endpoint(8), endpoint(9)]))
    peers = tuple(peer(number, at=at) for number in numbers)
    address = draw(st.sampled_from([None, "10.32.0.1", "10.32.0.2"]))
    return plan_input(ranges, *peers, address=address, mtu=draw(st.sampled_from([1280, 1420])))


@given(st.lists(plan_inputs(), min_size=1, max_size=5))
def test_the_final_state_depends_only_on_the_last_plan(path):
    async def walk():
        direct, through_all = (FakeKernel(interface="wm0", clock=lambda: NOW) for _ in range(2))
        for each in path:
            await through_all.apply(plan(each))
            assert (await through_all.apply(plan(each))).actions == ()
        await direct.apply(plan(path[-1]))
        return direct.render(), through_all.render()

    direct, through_all = asyncio.run(walk())
    assert direct == through_all


def test_a_block_planned_for_two_peers_is_set_on_one():
    twice = plan(plan_input({2: "10.33.0.0/24", 3: "10.33.0.0/24"}, peer(2), peer(3)))
    changes = [action for action in diff.diff(twice, diff.absent("wm0", ()), now=NOW) if isinstance(action, SetPeer)]
    assert [IPv4Network("10.33.0.0/24") in change.allowed_ips for change in changes] == [True, False]


def plan_for(*numbers):
    return plan_of({number: f"10.33.{number}.0/24" for number in numbers})


def plan_of(ranges):
    return plan(plan_input(ranges, *map(peer, ranges)))


def test_for_a_new_peer_the_incremental_diff_equals_the_full_one():
    before, after = plan_for(2, 3), plan_for(2, 3, 4)
    actions = diff.incremental_diff(before, after)
    assert actions is not None
    assert [type(action) for action in actions] == [SetPeer, diff.AddRoute, diff.AddRoute]
    assert actions == diff.diff(after, observed(before), now=0.0)


def test_the_incremental_diff_to_the_same_plan_is_empty():
    assert diff.incremental_diff(plan_for(2, 3), plan_for(2, 3)) == ()


def test_the_incremental_diff_for_a_moved_block_changes_one_peer():
    before = plan_of({2: "10.33.2.0/24 10.34.0.0/24", 3: "10.33.3.0/24"})
    after = plan_of({2: "10.33.2.0/24", 3: "10.33.3.0/24 10.34.0.0/24"})
    actions = diff.incremental_diff(before, after)
    assert actions is not None
    assert [type(action) for action in actions] == [SetPeer]


def test_there_is_no_incremental_diff_if_a_peer_leaves_or_an_endpoint_or_the_device_changes():
    before = plan_for(2, 3)
    assert diff.incremental_diff(before, plan_for(2)) is None
    ranges = {2: "10.33.2.0/24", 3: "10.33.3.0/24"}
    assert diff.incremental_diff(before, plan(plan_input(ranges, peer(2), peer(3, at=endpoint(9))))) is None
    assert diff.incremental_diff(before, plan(plan_input(ranges, peer(2), peer(3, key=public_key(8))))) is None
    assert diff.incremental_diff(before, plan(plan_input(ranges, peer(2), peer(3), mtu=1380))) is None
    assert diff.incremental_diff(before, plan(plan_input(ranges, peer(2), peer(3), address="10.32.0.9"))) is None


def test_peers_that_have_never_answered_cause_no_read():
    def unproven(known):
        return plan(replace(known, unproven={peer(3).name}))

    ranges = {2: "10.33.2.0/24", 3: "10.33.3.0/24"}
    before = unproven(plan_input(ranges, peer(2), peer(3)))
    assert diff.incremental_diff(before, unproven(plan_input(ranges, peer(2), peer(3, at=endpoint(9))))) == ()
    for after in (plan_for(2), unproven(plan_input(ranges, peer(2), peer(3, key=public_key(8))))):
        assert diff.incremental_diff(before, after) == diff.diff(after, observed(before), now=0.0)
