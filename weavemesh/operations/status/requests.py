"""Local API requests for the agent's status, for bug reports, and for firewall diagnostics."""

from typing import Any

from msgspec import Struct

from weavemesh.base.request import Nothing, Request
from weavemesh.operations.status.report import StatusReport


class StatusQuery(Struct, frozen=True, kw_only=True):
    """The parameters of a status request."""

    brief: bool = False
    """If true, the report omits the indirect paths, each peer's control links, and most details of surplus unproven
    peers.
    """


class ObstacleQuery(Struct, frozen=True, kw_only=True):
    """A connection to check against the firewalls. An empty protocol or a port of 0 means any."""

    client: str
    server: str
    protocol: str = ""
    port: int = 0


class HostQuery(Struct, frozen=True, kw_only=True):
    """Selects another host by its ID."""

    peer: str


BRIEF = StatusQuery(brief=True)

STATUS = Request("GET", "/v1/status", StatusQuery, StatusReport)
STATUS_AFTER_CHANGE = Request("GET", "/v1/status", StatusQuery, StatusReport, timeout_s=60.0)
"""Requests the status from an agent that may be busy with a change. A timeout would make that change look failed."""
ALL_FIELDS = Request("GET", "/v1/status", StatusQuery, dict[str, Any])
"""Requests the status as a plain dict, including the fields that services add to those of `StatusReport`."""
REPORT = Request("GET", "/v1/report", Nothing, dict[str, object])
"""Requests the content of a bug report, which contains no secrets."""
STATED = Request("GET", "/v1/obstacles/stated", HostQuery, list[str])
"""Requests the words of a reachable host's attachments about its firewalls and its working routes."""
OBSTACLES = Request("GET", "/v1/obstacles", ObstacleQuery, list[str])
"""Asks the agent whether a firewall blocks a given connection. The response is a list of explanatory sentences."""
TRANSIT = Request("GET", "/v1/obstacles/transit", ObstacleQuery, list[str])
"""Asks the agent whether it drops the packets between two of the host's own networks. The response is as above."""
