"""Asks for the status, and gives hosts that have just started some seconds to connect.

Each end finds out by its own probes that a tunnel works. So when one host is ready, the other may not know yet.
"""

import time
from typing import Final

from weavemesh.api.client import ApiClient
from weavemesh.status.diagnose import removed_peers
from weavemesh.status.report import PeerStatus, StatusReport

TUNNEL_S: Final = 10.0
"""From the start of an agent to the first answer through a tunnel. WireGuard repeats a lost handshake after 5 s."""
LINK_S: Final = 3.0
"""From the start of an agent to its first control link."""
_PAUSE_S: Final = 0.2


def settled_status(client: ApiClient) -> StatusReport:
    """The status as soon as no peer is still connecting, and after TUNNEL_S at the latest."""
    deadline = time.monotonic() + TUNNEL_S
    report = client.status()
    while is_connecting(report) and time.monotonic() < deadline:
        client.watch_tunnels()
        time.sleep(_PAUSE_S)
        report = client.status()
    return report


def is_connecting(report: StatusReport) -> bool:
    """Whether a link or tunnel is missing that has not had its time yet."""
    removed = removed_peers(report.peers, report.ipam)
    others = [peer for peer in report.peers if not peer.ourselves and peer.name not in removed]
    return not report.ok and report.agent.ready and any(_is_connecting(report, peer) for peer in others)


def _is_connecting(report: StatusReport, peer: PeerStatus) -> bool:
    ages_s = [report.agent.uptime_s, peer.uptime_s]
    if not peer.reachable:
        ages_s.append(None if peer.tunnel == "live" else peer.last_seen_s)  # its agent may be restarting
    elif peer.tunnel == "live":
        return False
    else:
        ages_s += [link.since_s for link in report.router.connections if link.peer == peer.name]
    return min(age_s for age_s in ages_s if age_s is not None) < (TUNNEL_S if peer.reachable else LINK_S)
