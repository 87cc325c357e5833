"""Infers from the probe results where packets are dropped, and why.

Three kinds of probes isolate the fault. Probes from a local pod to a remote pod pass through this host's forwarding,
the tunnel and the remote host's forwarding. Probes from this host to a remote pod skip the local forwarding. Probes to
the remote host itself use only the tunnel.
"""

from collections.abc import Sequence
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.base.formatting import display_name
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import Problem, by_severity
from weavemesh.containers.pods.model import GATEWAY_IPV4
from weavemesh.operations.check.codes import PACKETS_DROPPED
from weavemesh.operations.check.requests import CheckLine, CheckReport
from weavemesh.operations.status.codes import NO_TUNNEL
from weavemesh.operations.status.report import PeerStatus, StatusReport

SMALL_BYTES: Final = 100

HERE: Final = "this host"
OUTSIDE: Final = "outside the mesh"
MESH_NAMES: Final = "names of the mesh"
OTHER_NAMES: Final = "other names"
_REMEDY: Final = (
    "repeat the check if a host was busy; otherwise look for a rule with `nft list ruleset`, `iptables -S`, "
    "`ip6tables -S` or `ip rule`"
)


class ProbeResult(Struct, frozen=True, kw_only=True):
    """The outcome of probing one pod with packets of one address family and size."""

    version: int
    """The IP version, 4 or 6."""
    packet_bytes: int
    from_pod: bool
    """True if probes sent from a local pod were answered."""
    from_host: bool
    """False if the destination pod did not answer the test packets that this host sent itself, rather than from a pod.

    Like `passes_tunnel`, it is tested only to explain why probes from a pod are lost.
    """
    passes_tunnel: bool = True
    """True if the remote host itself answered probes of this size."""


class PeerResult(Struct, frozen=True, kw_only=True):
    """The probe results for the test pod of one peer."""

    peer: PeerStatus
    probes: tuple[ProbeResult, ...] = ()
    failure: str = ""
    """The reason why no probes could be sent, or "" if they were sent."""
    problems: tuple[Problem, ...] = ()
    """The problems that the peer reports about itself."""


class OutsideResult(Struct, frozen=True):
    """Whether a pod could connect to an address outside the mesh that is reachable from this host itself."""

    address: str
    port: int
    connected: bool


class NamesResult(Struct, frozen=True, kw_only=True):
    """Whether a pod could resolve a name in the mesh, and whether it got a response for an external name."""

    over_udp: bool
    over_tcp: bool
    finds_outside: bool | None
    """True if the query for an external name was answered. None if that query was not sent."""


def diagnose(
    local: PeerResult,
    peers: Sequence[PeerResult],
    outside: Sequence[OutsideResult],
    status: StatusReport,
    names: NamesResult | None = None,
) -> CheckReport:
    """Build the check report from the probe results.

    `local` is the result between two pods on this host. `status` supplies the known problems that may explain failures.
    """
    passing_locally = {_kind(probe) for probe in local.probes if probe.from_pod}
    results = [_peer_line(result, passing_locally, status) for result in (local, *peers)]
    results.append(_outside_line(outside, status))
    dns_results = [] if names is None else [_mesh_names_line(names, status), _outside_names_line(names, status)]
    problems = dict.fromkeys(problem for _, causes in (*results, *dns_results) for problem in causes)
    return CheckReport(
        ok=all(line.ok is not False for line, _ in (*results, *dns_results)),
        names=tuple(line for line, _ in dns_results),
        lines=tuple(line for line, _ in results),
        problems=by_severity(problems),
        workload=WORKLOAD,
    )


def _peer_line(
    result: PeerResult, passing_locally: set[tuple[int, bool]], status: StatusReport
) -> tuple[CheckLine, tuple[Problem, ...]]:
    """Return the report line for one peer, and the problems that explain a failure."""
    host = HERE if result.peer.ourselves else result.peer.display_name
    # Programs identify a line by its destination, so that keeps its released form.
    full_name = HERE if result.peer.ourselves else display_name(nickname=result.peer.host, name=result.peer.name)
    line = partial(CheckLine, destination=f"a pod on {full_name}", title=f"a {WORKLOAD} on {host}")
    if not result.probes:
        causes = (
            status.own_problems or result.problems
            if result.peer.ourselves
            else (*_reported(host, result.problems), *_known_problems(result.peer, status))
        )
        return line(ok=False, sentence=result.failure), causes
    failed = [probe for probe in result.probes if not probe.from_pod]
    if not failed:
        return line(ok=True, sentence=_success(result.probes)), ()
    probe = failed[0]
    packets = _subject(failed, result.probes)
    if result.peer.ourselves:
        reason = f"does not reach its own {WORKLOAD}s" if not probe.from_host else "does not forward them"
        sentence, causes = f"{packets} stop on this host, which {reason}", _own_problems(status)
    elif not probe.passes_tunnel:
        sentence, causes = f"{packets} stop between this host and {host}", _tunnel_problems(result.peer, status)
    elif not probe.from_host:
        sentence = f"{packets} stop on {host}, which does not forward them to its {WORKLOAD}s"
        causes = _reported(host, result.problems) or (_unknown_problem(host),)
    elif _kind(probe) not in passing_locally:
        sentence, causes = f"{packets} stop on this host, which does not forward them", _own_problems(status)
    else:
        sentence = (
            f"{packets} from {WORKLOAD}s stop on this host or on {host}, but packets from this host itself arrive"
        )
        causes = (*status.own_problems, *_reported(host, result.problems)) or (
            _unknown_problem(f"this host or {host}"),
        )
    return line(ok=False, sentence=sentence), causes


def _outside_line(outside: Sequence[OutsideResult], status: StatusReport) -> tuple[CheckLine, tuple[Problem, ...]]:
    failed = [result for result in outside if not result.connected]
    if failed:
        sentence = f"this host can connect to {failed[0].address}, port {failed[0].port}, but its {WORKLOAD}s cannot"
        return CheckLine(destination=OUTSIDE, ok=False, sentence=sentence), _own_problems(status)
    if not outside:
        sentence = "not tested: no other host and no name server accepts TCP from this host"
        return CheckLine(destination=OUTSIDE, ok=None, sentence=sentence), ()
    reached = " and ".join(result.address for result in outside)
    return CheckLine(destination=OUTSIDE, ok=True, sentence=reached), ()


def _mesh_names_line(names: NamesResult, status: StatusReport) -> tuple[CheckLine, tuple[Problem, ...]]:
    if names.over_udp and names.over_tcp:
        return CheckLine(destination=MESH_NAMES, ok=True, sentence=f"found at {GATEWAY_IPV4}, over UDP and TCP"), ()
    failed = " or ".join(name for name, works in (("UDP", names.over_udp), ("TCP", names.over_tcp)) if not works)
    line = CheckLine(destination=MESH_NAMES, ok=False, sentence=f"not found at {GATEWAY_IPV4} over {failed}")
    return line, _own_problems(status)


def _outside_names_line(names: NamesResult, status: StatusReport) -> tuple[CheckLine, tuple[Problem, ...]]:
    servers = " or ".join(status.dns.upstream if status.dns else ())
    if names.finds_outside:
        return CheckLine(destination=OTHER_NAMES, ok=True, sentence=f"answered by {servers}"), ()
    if status.dns is not None and status.dns.problem is not None:
        return CheckLine(destination=OTHER_NAMES, ok=False, sentence="not found"), (status.dns.problem,)
    if not names.over_udp:
        sentence = "not tested: the DNS server does not answer"
    elif names.finds_outside is None:
        sentence = f"not tested: this host has no route to {servers}"
    else:
        sentence = f"not found, but this host itself gets no answer from {servers}"
    return CheckLine(destination=OTHER_NAMES, ok=None, sentence=sentence), ()


def _kind(probe: ProbeResult) -> tuple[int, bool]:
    """Return a test packet's IP version and whether it had the small size, as a key for matching results across peers.

    The exact size cannot be the key, because the size of the large test packets depends on each peer's MTU.
    """
    return probe.version, probe.packet_bytes == SMALL_BYTES


def _subject(failed: Sequence[ProbeResult], probes: Sequence[ProbeResult]) -> str:
    """Describe the packets that are dropped, for example "packets", "IPv6 packets" or "packets of 1420 bytes"."""
    versions = {probe.version for probe in failed}
    is_one_family = len(versions) < len({probe.version for probe in probes})
    family = f"IPv{failed[0].version} packets" if is_one_family else "packets"
    return family if failed[0].packet_bytes == SMALL_BYTES else f"{family} of {failed[0].packet_bytes} bytes"


def _success(probes: Sequence[ProbeResult]) -> str:
    families = " and ".join(f"IPv{version}" for version in sorted({probe.version for probe in probes}))
    return f"{families}, packets of up to {max(probe.packet_bytes for probe in probes)} bytes"


def _own_problems(status: StatusReport) -> tuple[Problem, ...]:
    return status.own_problems or (_unknown_problem(HERE),)


def _unknown_problem(host: str) -> Problem:
    return PACKETS_DROPPED(f"something unknown on {host} drops {WORKLOAD} traffic", remedy=_REMEDY)


def _reported(host: str, problems: Sequence[Problem]) -> tuple[Problem, ...]:
    """Attribute the problems to the host that reported them, because a compromised host could give harmful advice."""
    return tuple(
        replace(problem, sentence=f"{host} says: {problem.sentence}", remedy=f"{problem.remedy} (as {host} says)")
        for problem in problems
    )


def _known_problems(peer: PeerStatus, status: StatusReport) -> tuple[Problem, ...]:
    return tuple(problem for problem in status.problems if peer.name in problem.peers)


def _tunnel_problems(peer: PeerStatus, status: StatusReport) -> tuple[Problem, ...]:
    unexplained = NO_TUNNEL(
        f"the tunnel to {peer.display_name} does not work",
        remedy=f"check that UDP port {status.agent.port} is open between the hosts",
        peers=[peer.name],
    )
    return _known_problems(peer, status) or status.own_problems or (unexplained,)
