"""Fetches the agent's status, giving recently started hosts a few seconds to connect."""

import time
from collections.abc import Callable
from functools import partial
from typing import Any, Final, TypeVar

import msgspec

from weavemesh import __version__
from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.mesh.connectivity.requests import WATCH_TUNNELS
from weavemesh.operations.status.connecting import TUNNEL_S, is_connecting
from weavemesh.operations.status.report import StatusReport
from weavemesh.operations.status.requests import ALL_FIELDS, STATUS, StatusQuery

_PAUSE_S: Final = 0.2

T = TypeVar("T")


def settled_status(client: ApiClient, *, brief: bool = False) -> StatusReport:
    """Poll the status until no peer is still connecting, and return the last report.

    Give up after the time that a new tunnel may need to come up (TUNNEL_S).
    """
    return _settled(client, lambda: client.ask(STATUS, StatusQuery(brief=brief)), report_in=lambda report: report)


def settled_fields(client: ApiClient) -> dict[str, Any]:
    """Return a settled, full status with the fields that services add to those of `StatusReport`."""
    return _settled(client, lambda: client.ask(ALL_FIELDS), report_in=partial(_report_in, client))


def status_with_places(client: ApiClient) -> StatusReport:
    """Return a settled, brief report that has the places of the peers."""
    report = settled_status(client, brief=True)
    # While 0.7.0 is adjacent, an agent may have them only in its full report.
    return report if report.agent.version == __version__ else client.ask(STATUS)


def _settled(client: ApiClient, ask: Callable[[], T], *, report_in: Callable[[T], StatusReport]) -> T:
    deadline = time.monotonic() + TUNNEL_S
    while True:
        report = report_in(response := ask())
        if not is_connecting(report) or report.connecting_s >= TUNNEL_S or time.monotonic() >= deadline:
            return response
        client.ask(WATCH_TUNNELS)
        time.sleep(_PAUSE_S)


def _report_in(client: ApiClient, fields: dict[str, Any]) -> StatusReport:
    try:
        return msgspec.convert(fields, StatusReport)
    except msgspec.ValidationError as error:
        raise UserError(f"the agent's answer cannot be understood: {error}", remedy=client.upgrade_remedy) from error
