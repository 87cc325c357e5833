"""Decides whether recently started hosts are still connecting, in which case `weavemesh status` should wait.

Each end of a tunnel detects with its own probes that the tunnel works, so one host can be ready before the other host
knows it. This module does no I/O.
"""

from math import inf
from typing import Final

from weavemesh.operations.status.diagnose import departed_peers
from weavemesh.operations.status.report import PeerStatus, StatusReport

TUNNEL_S: Final = 10.0
"""Time allowed from an agent's startup to the first reply through a tunnel. It allows for one lost WireGuard handshake,
which is retried after 5 s.
"""
LINK_S: Final = 3.0
"""How long `weavemesh status` waits for a control link to a peer after either host's agent has started. After that, it
reports the peer as unreachable.
"""
RESET_GAP_S: Final = 120.0
"""If two status reports are further apart than this, the timer for how long peers have been connecting restarts,
because the later report probably concerns different peers.
"""
COUNTED_GAP_S: Final = 1.0
"""Maximum time that the gap between two status reports adds to the total time that commands have waited for peers to
connect.

A waiting command polls at shorter intervals, so a longer gap means that no command was waiting.
"""


class Connecting:
    """Measures how long hosts have been connecting, for `StatusReport.connecting_s`.

    Commands stop waiting once this time is too long. Otherwise, a peer could delay every command by claiming again and
    again that it has just started.
    """

    def __init__(self) -> None:
        self._total_s, self._last = 0.0, -inf

    def duration_s(self, report: StatusReport, now: float) -> float:
        """Return how long status reports have been showing peers whose control link or tunnel is still coming up.

        Call this once for each new `report`. It returns 0 if the report shows no such peer.
        """
        if not is_connecting(report):
            self._last = -inf
            return 0.0
        gap_s, self._last = max(0.0, now - self._last), now
        self._total_s = 0.0 if gap_s > RESET_GAP_S else self._total_s + min(gap_s, COUNTED_GAP_S)
        return self._total_s


def is_connecting(report: StatusReport) -> bool:
    """Return whether a control link or tunnel is missing but is still within its startup grace period.

    If there are many unproven peers, they may be Sybil hosts. In that case, the grace period applies only if this host
    itself has just started.
    """
    if report.agent.ready and _tries_udp(report):
        return True
    if report.ok or not report.agent.ready:
        return False
    departed = departed_peers(report.peers, report.ipam)
    others = [peer for peer in report.peers if not peer.ourselves and peer.name not in departed]
    if report.agent.uptime_s >= TUNNEL_S and not all(peer.foremost for peer in others):
        return False
    return any(_is_connecting(report, peer) for peer in others)


def _tries_udp(report: StatusReport) -> bool:
    """Return whether a path uses a newly opened stream while the agent is still looking for a UDP path.

    Until that search ends, it is unknown whether the status should report UDP as blocked.
    """
    new = {
        stream.peer
        for stream in report.router.streams
        if stream.since_s < TUNNEL_S and not stream.is_needed and not stream.is_expected
    }
    return bool(new) and any(peer.name in new and peer.transport == "tcp" for peer in report.peers)


def _is_connecting(report: StatusReport, peer: PeerStatus) -> bool:
    ages_s = [report.agent.uptime_s, peer.uptime_s]
    if not peer.reachable:
        # The agent of a peer that was seen recently may be restarting.
        ages_s.append(None if peer.tunnel == "live" and not peer.agent_is_stopped else peer.last_seen_s)
    elif peer.tunnel == "live":
        return False
    else:
        ages_s += [link.since_s for link in report.router.connections if link.peer == peer.name]
    return min(age_s for age_s in ages_s if age_s is not None) < (TUNNEL_S if peer.reachable else LINK_S)
