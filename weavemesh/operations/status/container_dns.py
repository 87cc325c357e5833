"""Says in `status` and `why` which containers do not use the mesh's DNS server."""

from collections.abc import Iterator
from typing import Final

from weavemesh.api.client import ApiClient
from weavemesh.base.formatting import abridged, printable
from weavemesh.containers.pods.model import ATTACHED_IDENTS
from weavemesh.containers.pods.requests import PodStatus
from weavemesh.mesh.directory.requests import ask_names, names_called
from weavemesh.operations.status.explain import domain_of
from weavemesh.operations.status.report import StatusReport
from weavemesh.operations.status.why_service import Resolution

NAMED_MAX: Final = 3
"""Maximum number of containers that the note names."""
_REMEDY: Final = "with the options of `weavemesh dns-args`, or use `weavemesh compose`"


def notes(report: StatusReport) -> Iterator[str]:
    """Yield a note if there are such containers. That is no problem, because a server may need no names."""
    if names := sorted({pod.pod or pod.addresses[0] for pod in _lacking(report)}):
        verb, them = ("do", "them") if names[1:] else ("does", "it")
        yield (
            f"{abridged(names, at_most=NAMED_MAX)} {verb} not use the mesh's DNS server; if names on other hosts are "
            f"needed, create {them} again {_REMEDY}"
        )


def warnings(
    client: ApiClient, report: StatusReport, start: str, destination: str | None, *, resolution: Resolution | None
) -> list[str]:
    """Return a sentence if `start` is such a container, and `destination` is a name that only the mesh resolves."""
    if destination is None or not (lacking := _lacking(report)):
        return []
    names, domain = ask_names(client, start, destination), domain_of(report)
    clients, servers = (
        {address for name in names_called(names, text, domain=domain) for address in name.addresses}
        for text in (start, destination)
    )
    pod = next((pod for pod in lacking if clients.intersection(pod.addresses)), None)
    if pod is None or destination in servers:
        return []
    servers.update(resolution.replicas if resolution else ())
    # The engine itself resolves the short names of this host's containers in its network, with which idents begin.
    if not pod.ident.startswith(ATTACHED_IDENTS) and "." not in destination and not (resolution and resolution.source):
        neighbours = (other for other in report.pods if other.ident.partition("/")[0] == pod.ident.partition("/")[0])
        if any(servers.intersection(other.addresses) for other in neighbours):
            return []
    sentence = f"{start} does not use the mesh's DNS server, so it may not resolve {destination}"
    return [printable(f"{sentence}; create it again {_REMEDY}")] if servers else []


def _lacking(report: StatusReport) -> list[PodStatus]:
    return [pod for pod in report.pods if pod.container_id in report.without_mesh_dns] if report.dns else []
