"""Peers behind all kinds of NAT reach each other: directly if possible, otherwise over a relay.

By default, only some pairs of NATs are tested. `make test-nat` tests all of them (WEAVEMESH_NAT_MATRIX=all).
"""

import json
import os

import pytest

from tests.toolkit.agent import endpoint_of, file_of, kill_agent, path_of
from tests.toolkit.lab import running, wait_until
from tests.toolkit.nat import KINDS, NatKind, NatLab, is_direct_possible
from tests.toolkit.pings import Pings, every_ping_answered
from tests.toolkit.small_kernel import leave_out
from weavemesh.base.host_port import RELAY_PORTS

pytestmark = pytest.mark.timeout(600)

SOME_PAIRS: list[tuple[NatKind, NatKind]] = [
    ("port-restricted", "port-restricted"),
    ("address-restricted", "symmetric"),
    ("port-restricted", "symmetric"),
]
ALL_PAIRS = [(one, other) for index, one in enumerate(KINDS) for other in KINDS[index:]]
PAIRS = ALL_PAIRS if os.environ.get("WEAVEMESH_NAT_MATRIX") == "all" else SOME_PAIRS


@pytest.fixture
def nats(lab):
    yield NatLab(lab)


def join(nats, *machines):
    """Start the hub and then these machines, as users do it."""
    nats.up(nats.hub)
    for machine in machines:
        nats.up(nats.equip(machine))


def wait_for_path(one, other, *, via):
    """Wait until both ends use this path."""
    wait_until(
        lambda: path_of(one, other) == path_of(other, one) == (via, "live"),
        what=f"the path {via} between {one.name} and {other.name}",
    )


@pytest.fixture(scope="module")
def relayed(module_lab):
    nats = NatLab(module_lab)
    one, other = nats.internet.behind("one", "symmetric"), nats.internet.behind("other", "symmetric")
    join(nats, one, other)
    wait_for_path(one, other, via="hub")
    return nats, one, other


@pytest.mark.parametrize(("kind", "other_kind"), PAIRS, ids=[f"{one}+{other}" for one, other in PAIRS])
def test_each_pair_of_nats_connects(nats, kind, other_kind):
    one, other = nats.internet.behind("one", kind), nats.internet.behind("other", other_kind)
    join(nats, one, other)
    wait_until(lambda: other.answers(nats.overlay_address(one), seconds=1), what="a first answer")
    wait_for_path(one, other, via="direct" if is_direct_possible(kind, other_kind) else "hub")


@pytest.mark.long
def test_two_nats_in_a_row_allow_a_direct_path(nats):
    outer = nats.internet.site("outer", "port-restricted")
    one = nats.internet.host("one", nats.internet.site("inner", "port-restricted", behind=outer))
    other = nats.internet.behind("other", "port-restricted")
    join(nats, one, other)
    wait_for_path(one, other, via="direct")


@pytest.mark.long
def test_two_hosts_behind_one_nat_use_their_inside_addresses(nats):
    site = nats.internet.site("nat", "symmetric")
    one, other = nats.internet.host("one", site), nats.internet.host("other", site)
    join(nats, one, other)
    wait_for_path(one, other, via="direct")
    (peer,) = [peer for peer in one.status()["peers"] if peer["nickname"] == "other"]
    assert peer["endpoint"] == f"{site.inside_address(other)}:6783" and not peer["endpoint_is_nat"]
    wait_for_path(nats.hub, other, via="direct")
    assert [peer["endpoint_is_nat"] for peer in nats.hub.status()["peers"] if peer["nickname"] == "other"] == [True]


@pytest.mark.long
def test_a_path_blocked_in_one_direction_is_relayed(nats):
    one, other = nats.internet.public("one"), nats.internet.public("other")
    nats.internet.block(nats.internet.address(one), nats.internet.address(other))
    join(nats, one, other)
    wait_for_path(one, other, via="hub")
    status = one.status()
    (peer,) = [peer for peer in status["peers"] if peer["nickname"] == "other"]
    assert nats.internet.address(other) in peer["why_not_direct"]
    wait_until(lambda: one.status()["router"]["indirect"], what="the report to the mesh")
    assert all(path["reason"] for path in one.status()["router"]["indirect"])
    assert "through the relay" in one.weavemesh("why", "other").stdout and "hub" in one.weavemesh("why", "other").stdout
    assert "not behind a NAT" in one.weavemesh("netcheck").stdout
    assert one.weavemesh("check", "other").returncode == 0
    shown = one.weavemesh("status", "connections", check=False).stdout
    assert "WHY NOT DIRECT" in shown and nats.internet.address(other) in shown


@pytest.mark.long
def test_a_host_that_reaches_only_one_peer_uses_it_as_relay(nats):
    one, other = nats.internet.public("one"), nats.internet.public("other")
    nats.internet.isolate(nats.internet.address(one), allowed=[nats.internet.address(nats.hub)])
    join(nats, one, other)
    wait_for_path(one, other, via="hub")


@pytest.mark.long
def test_a_host_whose_kernel_lacks_fib_relays(nats, tmp_path):
    leave_out(nats.hub, tmp_path, "fib")
    one, other = nats.internet.behind("one", "symmetric"), nats.internet.behind("other", "symmetric")
    join(nats, one, other)
    wait_for_path(one, other, via="hub")
    assert "fib" not in nats.hub.nft("list table inet weavemesh-relay")


def test_the_status_has_the_places_and_the_relayed_tunnel_between_them(relayed):
    _, one, _ = relayed
    wait_until(lambda: "\nbehind NAT (2 hosts):\n" in one.weavemesh("status", check=False).stdout, what="the places")
    pairs = json.loads(one.weavemesh("status", "places", "--json", check=False).stdout)["pairs"]
    counts = [(pair["second"], pair["tunnels"], pair["live"], pair["relayed"]) for pair in pairs]
    assert counts == [("behind NAT", 1, 1, 1), ("on the internet", 1, 1, 0)]
    assert all(pair["rtt_ms"] and pair["total_bytes"] for pair in pairs)


def test_relayed_packets_are_encrypted_and_not_tracked(relayed):
    nats, one, other = relayed
    (before,) = nats.hub.status()["router"]["relayed"]
    tracked_before = tracked_ports(nats.hub)
    secret = b"wm plain text!"
    capture = nats.hub.start(
        "tcpdump", "--immediate-mode", "-U", "-i", "wan", "-w", "/run/relayed.pcap", "udp", "portrange", "26783-26910"
    )
    with running(capture):
        wait_until(lambda: file_of(nats.hub, "/run/relayed.pcap").exists(), what="tcpdump to begin")
        one.run("ping", "-n", "-c", "20", "-i", "0.02", "-p", secret.hex(), nats.overlay_address(other))
        wait_until(
            lambda: nats.hub.status()["router"]["relayed"][0]["packets"] >= before["packets"] + 40,
            what="the relay to have counted them",
        )
        captured = file_of(nats.hub, "/run/relayed.pcap")
        wait_until(lambda: captured.stat().st_size > 40 * 128, what="tcpdump to have seen them")
    content = captured.read_bytes()
    assert secret not in content and secret[4:] not in content
    assert tracked_ports(nats.hub) <= tracked_before


def tracked_ports(machine):
    """Tracked connections at the first relay port. The first connectivity checks may arrive before the rules exist."""
    return sum("26783" in line for line in machine.run("conntrack", "-L").stdout.splitlines())


@pytest.mark.long
def test_a_host_with_the_option_no_relay_does_not_forward(nats):
    one, other = nats.internet.behind("one", "symmetric"), nats.internet.behind("other", "symmetric")
    relay = nats.equip(nats.internet.public("relay"))
    nats.up(nats.hub, "--no-relay")
    for machine in (relay, nats.equip(one), nats.equip(other)):
        nats.up(machine)
    wait_for_path(one, other, via="relay")
    assert "weavemesh-relay" not in nats.hub.run("nft", "list", "ruleset").stdout


def test_a_cut_path_is_replaced_and_restored_without_loss(nats):
    one, other = nats.internet.public("one"), nats.internet.public("other")
    join(nats, one, other)
    wait_for_path(one, other, via="direct")
    a, b = nats.internet.address(one), nats.internet.address(other)
    with Pings(one, nats.overlay_address(other)) as flow:
        nats.internet.block(a, b)
        nats.internet.block(b, a)
        wait_for_path(one, other, via="hub")
        nats.internet.unblock(a, b)
        nats.internet.unblock(b, a)
        flow.mark()
        wait_for_path(one, other, via="direct")
    assert flow.lost_since_mark() == 0


def test_a_dead_relay_is_replaced(nats):
    one, other = nats.internet.behind("one", "symmetric"), nats.internet.behind("other", "symmetric")
    second = nats.internet.public("second")
    join(nats, second, one, other)
    wait_until(lambda: path_of(one, other)[1] == "live", what="the tunnel")
    relay = {"hub": nats.hub, "second": second}[str(path_of(one, other)[0])]
    left = {"hub": "second", "second": "hub"}[relay.name]
    relay.run("ip", "link", "set", "wan", "down")
    wait_for_path(one, other, via=left)
    assert one.answers(nats.overlay_address(other), seconds=3)


@pytest.mark.long
def test_a_peer_with_a_new_address_is_found(nats):
    one, other = nats.internet.public("one"), nats.internet.public("other")
    join(nats, one, other)
    wait_for_path(one, other, via="direct")
    nats.internet.renumber(one)
    wait_until(lambda: other.answers(nats.overlay_address(one), seconds=0.5), what="the tunnel to work again")
    wait_for_path(one, other, via="direct")


@pytest.mark.kernel_smoke
def test_a_restarted_relay_loses_no_packet(relayed):
    nats, one, other = relayed
    with Pings(one, nats.overlay_address(other)) as flow:
        flow.mark()
        kill_agent(nats.hub)
        nats.hub.weavemesh("up")
        # Then the new agent has replaced the forwardings from before the restart.
        wait_until(lambda: nats.hub.status()["router"]["relayed"], what="the new allocations")
    assert flow.lost_since_mark() == 0
    wait_for_path(one, other, via="hub")


@pytest.mark.long
def test_a_restarted_host_keeps_its_ports_at_the_relay(nats):
    one, first, other = (nats.internet.public(name) for name in ("one", "first", "other"))
    join(nats, one)
    for machine in (first, other):
        nats.internet.block(nats.internet.address(one), nats.internet.address(machine))
        nats.up(nats.equip(machine), "--no-relay")
        wait_for_path(one, machine, via="hub")
    nats.internet.unblock(nats.internet.address(one), nats.internet.address(first))
    wait_for_path(one, first, via="direct")
    before = endpoint_of(one, other)
    assert not before.endswith(f":{RELAY_PORTS[0]}"), "the first free port is another one"
    with every_ping_answered(one, nats.overlay_address(other)):
        kill_agent(one)
        one.weavemesh("up")
        wait_for_path(one, other, via="hub")
    assert endpoint_of(one, other) == before


def test_a_relay_restores_its_rules(relayed):
    nats, one, other = relayed
    nats.hub.nft("flush ruleset")
    wait_until(lambda: one.answers(nats.overlay_address(other), seconds=1), what="an answer through the relay")
