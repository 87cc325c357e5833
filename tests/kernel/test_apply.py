"""The tunnel works in real network namespaces, with WireGuard in the kernel and in user space."""

import socket
import time

import pytest

from tests.toolkit.fake_tunnel import render
from tests.toolkit.pings import every_ping_answered
from tests.unit.weavemesh.mesh.tunnel.golden import CASES
from tests.unit.weavemesh.mesh.tunnel.overlay_sample import plan_input
from weavemesh.linux.wireguard.device import SetPeer
from weavemesh.mesh.tunnel import apply as tunnel_apply
from weavemesh.mesh.tunnel.diff import AddRoute, CreateDevice, DiscardAllowedIps
from weavemesh.mesh.tunnel.interface import ApplyReport
from weavemesh.mesh.tunnel.plan import plan

pytestmark = pytest.mark.root


@pytest.fixture
def host(ends):
    return ends[0]


def observed(host):
    async def observe(kernel):
        return await kernel.observe()

    state = host.with_kernel(observe)
    assert state is not None
    return state


@pytest.mark.parametrize("case", CASES)
def test_golden_case(host, case):
    async def play(kernel):
        for step in CASES[case]:
            report = await kernel.apply(step.desired(host.interface))
            assert not report.problems
            assert tuple(type(action).__name__ for action in report.actions) == step.actions
            state = await kernel.observe()
            assert state is not None
            assert render(state) == step.shown.replace("IFACE", host.interface)

    host.with_kernel(play)


def test_the_chosen_data_path_is_used(host, datapath):
    async def look(kernel):
        return kernel.datapath

    assert host.with_kernel(look) == {"kernel": "kernel", "userspace": "userspace (wireguard-go)"}[datapath]


def test_a_restarted_agent_adopts_the_tunnel_without_any_action(host):
    desired = CASES["a new peer changes nothing else"][3].desired(host.interface)
    assert host.apply(desired).actions
    assert host.apply(desired) == ApplyReport((), (), ())


def test_a_renamed_device_gets_its_name_back(host):
    desired = CASES["a new peer changes nothing else"][3].desired(host.interface)
    assert not host.apply(desired).problems
    host.run("ip", "link", "set", host.interface, "down")
    host.run("ip", "link", "set", host.interface, "name", "other0")
    report = host.apply(desired)
    assert not report.problems
    assert not any(isinstance(action, CreateDevice | SetPeer) for action in report.actions)
    assert host.run("ip", "link", "show", "other0", check=False).returncode != 0


def test_changes_by_others_are_repaired_when_the_state_is_read_again(host, monkeypatch):
    """The state is not read for a new peer, so routes that another program removed come back later."""
    one, two = (
        CASES["a new peer changes nothing else"][1].desired(host.interface),
        CASES["a new peer changes nothing else"][3].desired(host.interface),
    )

    async def play(kernel):
        assert not (await kernel.apply(one)).problems
        host.run("ip", "route", "flush", "proto", "87", "type", "unreachable")
        reads = kernel.reads
        report = await kernel.apply(two)
        assert [type(action) for action in report.actions] == [SetPeer, SetPeer, AddRoute, AddRoute]
        assert kernel.reads == reads
        monkeypatch.setattr(tunnel_apply, "read_interval_s", lambda _, **_more: 0.0)
        repaired = await kernel.apply(two)
        assert {type(action) for action in repaired.actions} == {AddRoute}
        assert kernel.reads == reads + 1
        assert (await kernel.apply(two)).actions == ()

    host.with_kernel(play)


@pytest.mark.parametrize(("read_took_s", "interval_s"), [(0.05, 25.0), (1.25, 25.0), (5.0, 100.0), (60.0, 300.0)])
def test_a_slow_host_reads_the_state_less_often(read_took_s, interval_s):
    assert tunnel_apply.read_interval_s(read_took_s) == interval_s


@pytest.mark.parametrize(("peers", "interval_s"), [(10, 25.0), (150, 150.0), (1000, 300.0)])
def test_a_host_of_a_large_mesh_reads_the_state_less_often(peers, interval_s):
    assert tunnel_apply.read_interval_s(0.05, peers=peers) == interval_s


def test_after_a_failure_the_state_is_read_again(host):
    one, two = (
        CASES["a new peer changes nothing else"][1].desired(host.interface),
        CASES["a new peer changes nothing else"][3].desired(host.interface),
    )

    async def play(kernel):
        assert not (await kernel.apply(one)).problems
        host.run("ip", "link", "del", host.interface)
        assert (await kernel.apply(two)).problems
        report = await kernel.apply(two)
        assert not report.problems
        assert CreateDevice in {type(action) for action in report.actions}

    host.with_kernel(play)


def test_packets_pass_with_ipv4_and_ipv6(three):
    one, two, _ = three
    one.join(two)
    two.join(one)
    assert one.answers("10.34.0.1")
    assert one.answers("fd00:77::a22:1")
    peer = observed(one).peers[0]
    assert peer.last_handshake is not None and abs(peer.last_handshake - time.time()) < 60
    assert peer.rx_bytes > 0 < peer.tx_bytes
    assert peer.preshared_key is not None


def test_restarts_and_new_peers_lose_no_packet(three):
    one, two, other = three
    one.join(two)
    two.join(one)
    assert one.answers("10.34.0.1")
    with every_ping_answered(one, "10.34.0.1"):
        for _ in range(10):
            assert one.join(two) and one.join(two, other)
            two.join(one)


def test_moved_and_removed_blocks_do_not_disturb_other_blocks(three):
    one, two, other = three
    two.join(one)
    moving = " ".join(f"10.40.{number}.0/24" for number in range(100))
    there = one.plan({two: f"10.34.0.0/24 {moving}", other: "10.35.0.0/24"})
    elsewhere = one.plan({two: "10.34.0.0/24", other: f"10.35.0.0/24 {moving}"})
    nowhere = one.plan({two: "10.34.0.0/24", other: "10.35.0.0/24"})
    one.apply(there)
    assert one.answers("10.34.0.1")
    with every_ping_answered(one, "10.34.0.1"):
        for _ in range(10):
            moved, back = one.apply(elsewhere), one.apply(there)
            gone = one.apply(nowhere)
            assert not (moved.problems or back.problems or gone.problems)
            assert [type(action) for action in (*moved.actions, *back.actions)] == [SetPeer, SetPeer]
            assert sum(isinstance(action, DiscardAllowedIps) for action in gone.actions) == 1
            one.apply(there)


def test_a_learned_endpoint_is_kept(three):
    one, two, _ = three
    one.join(two)
    two.join(one)
    assert one.answers("10.34.0.1")
    two.apply(two.plan({one: "10.33.0.0/24"}, port=6784))
    assert two.answers("10.33.0.1")
    assert "endpoint 192.0.2.2:6784" in render(observed(one))
    assert one.apply(one.plan({two: "10.34.0.0/24"})).actions == ()
    assert "endpoint 192.0.2.2:6784" in render(observed(one))


def test_a_deleted_device_is_created_again_and_no_packet_leaves_meanwhile(three):
    one, two, _ = three
    one.run("ip", "route", "add", "default", "via", "192.0.2.3")  # unencrypted packets would go there
    desired = one.join(two)
    two.join(one)
    assert one.answers("10.34.0.1")
    one.run("ip", "link", "del", one.interface)
    for address in ("10.34.0.1", "10.40.0.1"):
        assert "unreachable" in one.run("ip", "route", "get", address, check=False).stderr + one.routes()
        assert one.run("ip", "route", "get", address, check=False).returncode != 0
    assert one.apply(desired).problems == ()
    assert one.answers("10.34.0.1")


def test_a_port_in_use_is_reported_and_tried_again(three):
    one, two, _ = three
    desired = one.plan({two: "10.34.0.0/24"})
    with one.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as other_program:
        other_program.bind(("0.0.0.0", 6783))
        report = one.apply(desired)
        assert [problem.code for problem in report.problems] == ["tunnel-device-failed"]
        assert "6783 is taken" in report.problems[0].sentence
        assert "unreachable 10.32.0.0/12" in one.routes()
    assert one.apply(desired).problems == ()


def test_a_conflicting_route_of_another_program_stays_and_is_reported(three):
    one, two, _ = three
    one.run("ip", "route", "add", "10.34.0.0/24", "dev", "eth0")
    report = one.apply(one.plan({two: "10.34.0.0/24"}))
    (problem,) = report.problems
    assert (problem.code, problem.subject, problem.remedy) == ("route-failed", "10.34.0.0/24", "remove that route")
    assert "10.34.0.0/24 dev eth0" in one.routes()


@pytest.mark.timeout(180)  # thousands of routes
def test_thousands_of_allowed_ips_are_set_and_removed(three):
    one, two, other = three
    many = " ".join(f"10.{40 + number // 256}.{number % 256}.0/25" for number in range(1500))
    desired = one.plan({two: f"10.34.0.0/24 {many}", other: "10.35.0.0/24"})
    assert one.apply(desired).problems == ()
    assert one.apply(desired).actions == ()
    assert max(len(peer.allowed_ips) for peer in observed(one).peers) == 3002
    assert one.apply(one.plan({two: "10.34.0.0/24", other: "10.35.0.0/24"})).problems == ()
    assert max(len(peer.allowed_ips) for peer in observed(one).peers) == 2


def test_the_device_has_no_link_local_address(host):
    host.join()
    assert "fe80" not in host.run("ip", "-6", "address", "show", "dev", host.interface).stdout
    assert "fd00:77::a21:1/128" in host.run("ip", "-6", "address", "show", "dev", host.interface).stdout


def test_routes_to_pods_are_not_touched(host):
    desired = host.join()
    host.run("ip", "link", "add", "wmv0123456789", "type", "veth", "peer", "name", "p")
    host.run("ip", "link", "set", "wmv0123456789", "up")
    host.run("ip", "route", "add", "10.33.0.9/32", "dev", "wmv0123456789", "proto", "87")
    assert host.apply(desired).actions == ()
    assert "10.33.0.9 dev wmv0123456789" in host.routes()


def test_a_host_without_an_address_has_a_device_without_addresses(host):
    """Before a host has an address, it has only the device and the unreachable routes."""
    report = host.apply(plan(plan_input({}, interface=host.interface, address=None)))
    assert not report.problems
    assert observed(host).addresses == ()
