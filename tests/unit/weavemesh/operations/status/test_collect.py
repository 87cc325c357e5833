"""Tests that the sections of a status report are built correctly from the state of the agent's components."""

from ipaddress import IPv4Address, IPv4Network
from random import Random

from msgspec.structs import replace

import ipam_crdt
from gossip import PathReport, PeerName, Reason, Target, TargetPhase, TargetView
from ipam_crdt import IpamStatus, Owner, OwnerStatus, WaitingStatus
from tests.unit.weavemesh.sample_views import OURS, SECRET, THEIRS, summary, view
from weavemesh.base.types import HOST_IDENT, Endpoint
from weavemesh.containers.pods.model import PodLink
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.linux.wireguard.device import ObservedPeer
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.events import PathView
from weavemesh.mesh.connectivity.probing.path_mtu import PathMtus
from weavemesh.mesh.connectivity.probing.tunnel_prober import TunnelHealth
from weavemesh.mesh.limits.lineages import Lineages
from weavemesh.mesh.peers.clones import Clones
from weavemesh.mesh.peers.ipv6 import ula_prefix
from weavemesh.mesh.peers.summary import summary_of
from weavemesh.operations.status import collect
from weavemesh.operations.status.collect import StatusInputs
from weavemesh.operations.status.ranking import Ranking
from weavemesh.operations.status.report import UNPROVEN_FOREMOST_MAX

RING_ID = bytes(16)
NOW, UNIX_NOW = 1000.0, 1_700_000_000.0


def observed(endpoint="198.51.100.7"):
    return ObservedPeer(
        public_key=THEIRS.wireguard_public_key,
        preshared_key=None,
        endpoint=Endpoint(IPv4Address(endpoint), 6783),
        allowed_ips=(),
        last_handshake=UNIX_NOW - 30,
        rx_bytes=1,
        tx_bytes=2,
    )


def known(peer, *, tunnel=None, health=None, path=None, is_proven=True):
    peers = (replace(view(summary().encode(), hops=0), name=OURS.name), peer)
    owned = (IPv4Network("10.40.0.0/13"),)
    return StatusInputs(
        now=NOW,
        unix_now=UNIX_NOW,
        peers=peers,
        summaries={view.name: said for view in peers if (said := summary_of(view))},
        ranking=Ranking([view.name for view in peers], Lineages([peer.name] if is_proven else [])),
        placed={THEIRS.name},
        links=(peer.linked,) if peer.linked else (),
        targets=(),
        tunnels={tunnel.public_key: tunnel} if tunnel else {},
        health=lambda _: health,
        path=lambda _: path,
        mtus=PathMtus(device_mtu=1420, unproven=1420, adopted={}, rng=Random(1)),
        ring=IpamStatus(
            universe=IPv4Network("10.32.0.0/12"),
            ring_id=RING_ID,
            owners=(OwnerStatus(Owner(THEIRS.name), owned, 2**19, None, True),),
            pending=(),
            findings=(),
            has_left=False,
            gone={},
        ),
        ula=ula_prefix(RING_ID),
        own_address=None,
        nicknames={THEIRS.name: "theirs"},
        clones=Clones(),
        secrets=AcceptedSecrets(SECRET),
    )


def status_of_peer(at):
    ours, other = collect.peer_statuses(at)
    assert ours.ourselves and not other.ourselves
    return other


def test_answering_tunnel_is_live_and_has_its_measurements():
    peer = view(summary().encode(), link_address="198.51.100.7:40112")
    status = status_of_peer(known(peer, tunnel=observed(), health=TunnelHealth(0.004, NOW - 1, 0.0)))
    assert (status.tunnel, status.rtt_ms, status.last_handshake_s, status.last_seen_s) == ("live", 4.0, 30.0, 1.0)
    assert (status.endpoint, status.endpoint_source) == ("198.51.100.7:6783", "seen on its link")
    assert status.owned == ("10.40.0.0/13",)
    assert status.addresses[0] == "10.40.0.1" and status.addresses[1].endswith("a28:1")


def test_tunnel_can_be_silent_connecting_or_missing():
    peer = view(summary().encode())
    silent = TunnelHealth(0.004, NOW - 10, 1.0, silent=True)
    assert status_of_peer(known(peer, tunnel=observed(), health=silent)).tunnel == "silent"
    assert status_of_peer(known(peer, tunnel=observed(), health=TunnelHealth(None, None, 1.0))).tunnel == "connecting"
    assert status_of_peer(known(peer)).tunnel == "none"


def test_an_endpoint_is_that_of_a_nat_unless_the_peer_has_its_address():
    peer = view(summary(advertised=("203.0.113.9:6783",), endpoints=("10.0.0.5:443",)).encode())
    addresses = ("10.0.0.5", "203.0.113.9", "192.0.2.200")
    assert [status_of_peer(known(peer, tunnel=observed(at))).endpoint_is_nat for at in addresses] == [False, True, True]


def test_source_of_an_endpoint():
    said = summary(advertised=("203.0.113.9:6783",), endpoints=("10.0.0.5:6783",)).encode()
    sources = {
        address: status_of_peer(known(view(said), tunnel=observed(address))).endpoint_source
        for address in ("203.0.113.9", "10.0.0.5", "192.0.2.200")
    }
    assert sources == {
        "203.0.113.9": "advertised",
        "10.0.0.5": "its own address",
        "192.0.2.200": "learned from its packets",
    }


def test_peer_without_a_record_is_listed():
    status = status_of_peer(known(view(None)))
    assert (status.name, status.nickname, status.public_key, status.tunnel) == (THEIRS.name, "", None, "none")


def test_failed_connections_have_a_reason():
    waiting = TargetView(
        target=Target("host3:6783"),
        phase=TargetPhase.WAITING,
        peer=None,
        attempts=2,
        reason=Reason("refused"),
        next_dial_at=NOW + 3,
    )
    at = replace(known(view(None)), targets=(waiting,))
    (attempt,) = collect.connection_statuses(at)
    assert (attempt.address, attempt.state, attempt.reason) == ("host3:6783", "retrying", "refused")
    (target,) = collect.target_statuses(at)
    assert (target.state, target.retry_in_s, target.problem.code) == ("retrying", 3.0, "target-unreachable")


def test_unreachable_target_counts_as_reached_if_its_peer_is_in_the_mesh():
    said = replace(summary(), endpoints=("10.101.0.2:6783",))
    waiting = TargetView(
        target=Target(said.endpoints[0]),
        phase=TargetPhase.WAITING,
        peer=None,
        attempts=9,
        reason=Reason("no answer within 5.0 s"),
        next_dial_at=NOW + 3,
    )
    present = view(said.encode())
    for peer, state in ((present, "reached"), (replace(present, reachable=False), "retrying")):
        (target,) = collect.target_statuses(replace(known(peer), targets=(waiting,)))
        assert (target.state, target.peer) == (state, THEIRS.name if state == "reached" else None)
    (target,) = collect.target_statuses(replace(known(present, is_proven=False), targets=(waiting,)))
    assert target.state == "retrying", "an invented host can claim any address"


def test_ring_has_owners_with_their_shares():
    status = collect.ipam_status(known(view(summary().encode())), waiting_for="", allocations={})
    assert (status.ready, status.status, status.range) == (True, "ready", "10.32.0.0/12")
    (entry,) = status.entries
    assert (entry.peer, entry.nickname, entry.percent) == (THEIRS.name, "theirs", 50.0)


def test_missing_ring_says_what_it_waits_for():
    at = known(view(None))
    at = replace(at, ring=replace(at.ring, ring_id=None, owners=()), ula=None)
    status = collect.ipam_status(at, waiting_for="192.0.2.1:6783: nobody listens there", allocations={})
    assert (status.ready, status.status, status.ipv6_range) == (False, "192.0.2.1:6783: nobody listens there", None)


def test_pods_have_both_addresses():
    (pod,) = collect.pod_statuses(
        {"net/abc/eth0": IPv4Address("10.32.0.9")},
        {"net/abc/eth0": PodLink("wmv0123456789", "net/abc/eth0", "default/web")},
        {},
        ula=ula_prefix(RING_ID),
    )
    assert (pod.pod, pod.addresses[0], pod.host_interface) == ("default/web", "10.32.0.9", "wmv0123456789")
    assert len(pod.addresses) == 2


def test_findings_of_the_ring_have_codes_and_removed_peers_have_nicknames():
    at = known(view(None))
    ring = replace(
        at.ring,
        findings=(ipam_crdt.Reason(ipam_crdt.Kind.INVALID_MESSAGE, "it sent nonsense", "upgrade it", (THEIRS.name,)),),
        gone={Owner(THEIRS.name): 9.0, Owner("z" * 16): 0.0},
    )
    status = collect.ipam_status(replace(at, ring=ring), waiting_for="", allocations={})
    assert [(problem.code, problem.peers) for problem in status.findings] == [("invalid-message", (THEIRS.name,))]
    assert [(gone.nickname, gone.free_in_s) for gone in status.gone] == [("theirs", 9.0), ("", 0.0)]


def test_removed_peer_is_listed_until_others_have_its_addresses():
    at = known(replace(view(summary().encode()), reachable=False))
    assert len([*collect.peer_statuses(at)]) == 2
    assert len([*collect.peer_statuses(replace(at, ring=replace(at.ring, owners=())))]) == 1


def test_indirect_paths_of_the_whole_mesh():
    reports = (PathReport(OURS.name, None, "no answer\x1b[2J"),)
    at = known(replace(view(summary().encode()), reports=reports))
    (path,) = collect.indirect_paths(at)
    assert (path.origin, path.peer, path.relay, path.reason) == (THEIRS.name, OURS.name, None, "no answer\\x1b[2J")


def test_relayed_path_has_a_reason():
    peer = view(summary().encode(), link_address="198.51.100.7:40112")
    status = status_of_peer(
        known(
            peer,
            path=PathView(
                Candidate(PathKind.RELAYED, Endpoint.parse("192.0.2.9:26783"), "relay"),
                NOW - 5,
                "no answer from 198.51.100.7:6783",
            ),
        )
    )
    assert (status.via, status.path_since_s, status.why_not_direct) == (
        "relay",
        5.0,
        "no answer from 198.51.100.7:6783",
    )


def test_waiting_requests_are_named_for_people():
    idents = {HOST_IDENT: "this host", "_docker/0242ac110002/eth": "a Docker container", "printer": "printer"}
    idents[f"weavemesh/{'ab' * 32}/eth0"] = "the container abababababab"
    at = known(view(summary().encode()))
    waiting = tuple(
        WaitingStatus(ident, None, 0.0, ipam_crdt.Reason(ipam_crdt.Kind.NO_RING, "no host answers", "wait"))
        for ident in idents
    )
    ipam = collect.ipam_status(replace(at, ring=replace(at.ring, pending=waiting)), waiting_for="", allocations={})
    assert {pending.ident: pending.title for pending in ipam.pending} == idents


def test_brief_report_asks_for_no_more_paths_in_a_larger_crowd():
    asked = []
    at = known(view(summary().encode()))
    reports = (PathReport(OURS.name, None, "no answer"),)
    crowd = [replace(at.peers[1], name=PeerName(f"{number:016}"), reports=reports) for number in range(500)]
    peers = (*at.peers, *crowd)
    ranking = Ranking([peer.name for peer in peers], Lineages([THEIRS.name]))
    at = replace(at, peers=peers, ranking=ranking, path=asked.append, is_brief=True)
    assert len([*collect.peer_statuses(at)]) == len(peers)
    assert THEIRS.name in asked and len(asked) == 1 + UNPROVEN_FOREMOST_MAX
    assert not [*collect.indirect_paths(at)]
    assert len([*collect.indirect_paths(replace(at, is_brief=False))]) == len(crowd)


def test_new_host_ranks_before_a_crowd_that_one_host_has_brought():
    first, mallory, new = PeerName("first"), PeerName("mallory"), PeerName("new")
    crowd = {PeerName(f"ghost{number}"): (first, mallory) for number in range(100)}
    lineages = Lineages([mallory])
    lineages.set_donors({first: (), **crowd, mallory: (first,), new: (first,)}, own=first)
    ranking = Ranking([first, PeerName("stranger"), *crowd, mallory, new], lineages)
    assert ranking.of(mallory) < ranking.of(new) < min(map(ranking.of, crowd)) < ranking.of("stranger")
    assert new in ranking.foremost and len(ranking.foremost) == 2 + UNPROVEN_FOREMOST_MAX
