"""Asks an agent for all that policies can select, for the checks of `weavemesh apply` and `weavemesh policy apply`."""

from contextlib import suppress
from ipaddress import IPv4Address, ip_network
from typing import Any, cast

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.cli.shared.render import print_note
from weavemesh.mesh.directory.model import CLUSTER_LABEL
from weavemesh.mesh.directory.requests import NAMES, NameStatus
from weavemesh.operations.status.report import StatusReport
from weavemesh.operations.status.requests import LocalStatus
from weavemesh.policy.preview.requests import INVENTORY, HostInventory, Inventory, Member
from weavemesh.policy.twins import MeshNetworks


def mesh_networks(report: StatusReport | LocalStatus) -> MeshNetworks:
    return tuple(ip_network(text) for text in (report.ipam.range, report.ipam.ipv6_range) if text)


def ask_inventory(agent: ApiClient) -> Inventory | None:
    """Return what runs in the mesh. If the agent cannot tell, warn and return None: the change may be urgent."""
    with suppress(UserError):
        return agent.ask(INVENTORY)
    try:
        # While 0.7.0 is adjacent, the names must do, because its agent lacks the first request.
        return _from_names(agent.ask(NAMES))
    except UserError as error:
        print_note(f"warning: the policies cannot be compared with what runs: {printable(error.sentence)}")
        return None


def _from_names(names: tuple[NameStatus, ...]) -> Inventory:
    members: dict[str, list[Member]] = {}
    for name in names:
        if name.kind in ("host", "container", "pod"):
            labels = {**name.labels, CLUSTER_LABEL: name.cluster_name} if name.cluster_name else name.labels
            address, has_ipv6 = int(IPv4Address(name.addresses[0])), len(name.addresses) > 1
            member = Member(address, name.name, cast("Any", name.kind), name.namespace, labels, name.ports, has_ipv6)
            members.setdefault(name.peer, []).append(member)
    return Inventory(hosts=tuple(HostInventory(peer=peer, members=tuple(own)) for peer, own in members.items()))
