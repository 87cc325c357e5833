"""Resolves a name, address or ID from the command line to a pod or container on this host."""

from typing import Final

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.types import DEVICE_IDENT
from weavemesh.cli.shared.other_hosts import how_to_run
from weavemesh.containers.pods.model import short_container_id
from weavemesh.containers.pods.requests import PodStatus
from weavemesh.linux.interface_names import DEVICES_INTERFACE
from weavemesh.mesh.directory.names import in_cluster, is_id_of
from weavemesh.mesh.directory.requests import NameStatus, ask_names, names_called
from weavemesh.operations.status.ephemeral_hosts import advice_on_disconnected
from weavemesh.operations.status.explain import domain_of
from weavemesh.operations.status.report import StatusReport
from weavemesh.operations.status.requests import BRIEF, LOCAL, LOCAL_STATUS, STATUS

PODS_MAX: Final = 3
"""Maximum number of pods that the error about an ambiguous name lists."""


def pod_of_this_host(client: ApiClient, text: str, command: tuple[str, ...]) -> PodStatus:
    """Return the pod or container on this host that has the name, address or ID `text`.

    Raises UserError unless there is exactly one match and it has a network interface. If the pod runs on another host,
    the remedy explains how to run `command` there.
    """
    local = client.ask(LOCAL_STATUS, LOCAL)
    named = names_called(ask_names(client, text), text, domain=domain_of(local))
    addresses = {name.addresses[0] for name in named if name.peer == local.agent.name}
    pods = [pod for pod in local.pods if text in _names(pod) or is_id_of(text, pod.container_id or "")] or [
        pod for pod in local.pods if pod.addresses[0] in addresses
    ]
    if len(pods) > 1:
        both = " and ".join(pod.addresses[0] for pod in pods)
        raise UserError(f"{both} are both called {text!r}", remedy="use the address")
    if not pods:
        raise not_local_error(client.ask(STATUS), named, text, command)
    if pods[0].ident.startswith(DEVICE_IDENT):
        capture = f"tcpdump -i {DEVICES_INTERFACE} host {pods[0].addresses[0]}"
        raise UserError(f"{text!r} is a device, and has no interface of its own", remedy=f"run `{capture}` on its host")
    if pods[0].is_disconnected:
        raise UserError(f"{text!r} is disconnected", remedy=advice_on_disconnected(client.ask(STATUS, BRIEF)))
    if pods[0].host_interface == "none":
        raise UserError(f"{text!r} has no network interface now", remedy="start it, and try again")
    return pods[0]


def _names(pod: PodStatus) -> tuple[str, ...]:
    display_name = pod.pod or ""
    names = (display_name, display_name.rpartition("/")[2], *pod.addresses, pod.ident, short_container_id(pod.ident))
    return tuple(filter(None, names))


def not_local_error(report: StatusReport, named: list[NameStatus], text: str, command: tuple[str, ...]) -> UserError:
    """Return the error for a `text` that names nothing on this host. `named` has its entries in the mesh."""
    pods = [name for name in named if name.kind in ("pod", "container")]
    if not pods:
        reason = "is not a pod or container" if named else "is unknown in the mesh"
        return UserError(f"{text!r} {reason}", remedy="`weavemesh ps --all` lists all names and addresses")
    if len(pods) > 1:
        locations = " and ".join(
            f"{name.addresses[0]} on {printable(in_cluster(name.nickname, name.cluster) or name.peer)}"
            for name in pods[:PODS_MAX]
        )
        return UserError(f"{len(pods)} {pods[0].kind}s are called {text!r}: {locations}", remedy="use the address")
    peer = next((peer for peer in report.peers if peer.name == pods[0].peer), None)
    if peer is None:
        return UserError(f"{text!r} runs on {printable(pods[0].nickname or pods[0].peer)}", remedy="run this there")
    return UserError(f"{text!r} runs on {printable(peer.host)}", remedy=how_to_run(report, peer, command))
