"""Words the notes on ephemeral hosts, whose silence is no problem, and on the containers that they disconnect."""

from collections.abc import Iterator, Sequence

from weavemesh.base.formatting import abridged
from weavemesh.operations.status.namesakes import Replacements
from weavemesh.operations.status.report import IpamStatus, PeerStatus, StatusReport

NAMED_MAX = 4
"""Maximum number of hosts that a note names."""
AGENT_SILENT_AFTER_S = 3.75
"""Time without a sign after which an agent's heartbeat is overdue on any link. The kubectl plugin has this module, but
not `gossip.heartbeat`.
"""


def silent_ephemeral_peers(peers: Sequence[PeerStatus], ipam: IpamStatus) -> list[PeerStatus]:
    """Return the ephemeral peers that are unreachable, but do not count as removed yet.

    A peer whose tunnel answers without its agent is not silent. Its containers still run, so its absence is a problem.
    """
    removed = {gone.peer for gone in ipam.gone}
    unreachable = (peer for peer in peers if not (peer.reachable or peer.ourselves or peer.agent_is_stopped))
    return [peer for peer in unreachable if peer.is_ephemeral and peer.name not in removed]


def is_falling_silent(peer: PeerStatus) -> bool:
    """Return whether both the tunnel and the agent of an ephemeral peer have stopped answering.

    Such a peer can still count as reachable, because a busy host takes longer to give up a control link than a tunnel.
    """
    return peer.is_ephemeral and peer.tunnel == "silent" and (peer.last_seen_s or 0.0) > AGENT_SILENT_AFTER_S


def notes(peers: Sequence[PeerStatus], ipam: IpamStatus) -> Iterator[str]:
    """Yield what the operator should know about the ephemeral hosts of the mesh."""
    silent = silent_ephemeral_peers(peers, ipam)
    if len(silent) == 1:
        yield f"the ephemeral host {_listed(silent)} is silent, and is removed when its lease ends"
    elif silent:
        yield f"{len(silent)} ephemeral hosts are silent, and are removed when their leases end: {_listed(silent)}"
    if replaced := [*filter(Replacements(peers).of, silent)]:
        yield f"running hosts have taken over these names: {_listed(replaced)}"
    if ipam.awaited:
        names = {peer.name: peer.display_name for peer in peers}
        awaited = abridged([names.get(name, name) for name in ipam.awaited], at_most=NAMED_MAX)
        yield (
            "the addresses of removed ephemeral hosts stay reserved until all permanent hosts are reachable or "
            f"removed; this host waits for {awaited}"
        )


def advice_on_disconnected(report: StatusReport) -> str:
    """Return why this host has disconnected its containers, and what to do."""
    if not report.agent.ready:
        return "this ephemeral host's lease has ended; `weavemesh status` says what it needs to rejoin"
    return "this host has lost the address; restart the container, or repeat `weavemesh attach` if that connected it"


def _listed(peers: Sequence[PeerStatus]) -> str:
    """List each name once, because the runners of a CI job or an autoscaler often have the same."""
    return abridged([*dict.fromkeys(peer.host or peer.name for peer in peers)], at_most=NAMED_MAX)
