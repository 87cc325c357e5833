"""Fetches the agent's status, giving recently started hosts a few seconds to connect."""

import time
from typing import Final

from weavemesh.api.client import ApiClient
from weavemesh.mesh.connectivity.requests import WATCH_TUNNELS
from weavemesh.operations.status.connecting import TUNNEL_S, is_connecting
from weavemesh.operations.status.report import StatusReport
from weavemesh.operations.status.requests import STATUS, StatusQuery

_PAUSE_S: Final = 0.2


def settled_status(client: ApiClient, *, brief: bool = False) -> StatusReport:
    """Poll the status until no peer is still connecting, and return the last report.

    Give up after the time that a new tunnel may need to come up (TUNNEL_S).
    """
    deadline = time.monotonic() + TUNNEL_S
    report = client.ask(STATUS, StatusQuery(brief=brief))
    while is_connecting(report) and report.connecting_s < TUNNEL_S and time.monotonic() < deadline:
        client.ask(WATCH_TUNNELS)
        time.sleep(_PAUSE_S)
        report = client.ask(STATUS, StatusQuery(brief=brief))
    return report


def status_with_places(client: ApiClient) -> StatusReport:
    """Return a settled, brief report that has the places of the peers."""
    report = settled_status(client, brief=True)
    # While 0.7.0 is adjacent, an agent may have them only in its full report.
    return report if any(peer.place for peer in report.peers) else client.ask(STATUS, StatusQuery())
