"""Local API requests for the agent's status, for bug reports, and for firewall diagnostics."""

from typing import Any

from msgspec import Struct

from weavemesh.base.request import Nothing, Request
from weavemesh.containers.dns.requests import DnsStatus
from weavemesh.containers.pods.requests import PodStatus
from weavemesh.operations.status.report import AgentStatus, StatusReport


class StatusQuery(Struct, frozen=True, kw_only=True):
    """The parameters of a status request."""

    brief: bool = False
    """If true, the report omits the indirect paths, each peer's control links, and most details of surplus unproven
    peers.
    """
    local: bool = False
    """If true, the agent looks at no other host and diagnoses nothing. The response is then a `LocalStatus`."""


class MeshRanges(Struct, frozen=True, kw_only=True):
    """The fields of `IpamStatus` that give the mesh's address ranges."""

    range: str
    ipv6_range: str | None


class LocalStatus(Struct, frozen=True, kw_only=True):
    """The fields of `StatusReport` whose cost does not grow with the mesh."""

    agent: AgentStatus
    """Its `device_is_up` is not set."""
    ipam: MeshRanges
    pods: tuple[PodStatus, ...]
    dns: DnsStatus | None = None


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
# While 0.7.0 is adjacent, an agent may ignore `local`, and send a report. That one should be brief.
LOCAL = StatusQuery(brief=True, local=True)

STATUS = Request("GET", "/v1/status", StatusQuery, StatusReport)
STATUS_AFTER_CHANGE = Request("GET", "/v1/status", StatusQuery, StatusReport, timeout_s=60.0)
"""Requests the status from an agent that may be busy with a change. A timeout would make that change look failed."""
LOCAL_STATUS = Request("GET", "/v1/status", StatusQuery, LocalStatus)
"""Requests, with the query LOCAL, what a command needs to know about this host alone."""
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
