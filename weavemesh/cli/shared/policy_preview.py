"""Says what a new mesh file opens and closes, whom it would cut off, and which of its selectors match nothing."""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Any, NamedTuple

import msgspec

from weavemesh.access.admin.requests import MeshFileState
from weavemesh.access.admin.revision import Content
from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.inventory import ask_inventory, mesh_networks
from weavemesh.linux import ssh_sessions
from weavemesh.operations.remote.device import own_address
from weavemesh.operations.status.config_drift import ignoring_host_policies, members
from weavemesh.operations.status.diagnose import join_display_names
from weavemesh.operations.status.report import PeerStatus, StatusReport
from weavemesh.policy.formats.read import Written, closed, read
from weavemesh.policy.model import Policies, Policy
from weavemesh.policy.preview.changes import Changes
from weavemesh.policy.preview.comparison import Comparison
from weavemesh.policy.preview.groups import Groups, Host
from weavemesh.policy.preview.lockouts import Login, lockouts
from weavemesh.policy.preview.requests import HostInventory, Inventory, Preview
from weavemesh.policy.preview.unmatched import unmatched
from weavemesh.policy.twins import MeshNetworks, policy_with_twins


class Effects(NamedTuple):
    """The effects of a new mesh file on all that runs."""

    json: Preview | None = None
    lines: Sequence[str] = ()
    warnings: Sequence[str] = ()
    lockouts: Sequence[str] = ()
    ends_session: bool = False
    """True if the change cuts off an ssh session in which a command runs on the agent's host, such as that of --on."""


class _Reader:
    """Parses policies as a host enforces them. Equal documents are parsed once, and give the same objects."""

    def __init__(self, mesh: MeshNetworks, *, written: Sequence[Written]) -> None:
        """`written` are policies of the mesh file that are parsed already."""
        self._mesh = mesh
        self._parsed = {(_key(document), True): [policy_with_twins(policy, mesh)] for policy, document in written}

    def signed(self, documents: Mapping[str, Mapping[str, Any]]) -> list[Policy]:
        return [policy for document in documents.values() for policy in self._read(document, is_mesh_file=True)]

    def local(self, text: str | None) -> tuple[Policy, ...]:
        with suppress(msgspec.DecodeError, RecursionError):
            documents = msgspec.json.decode(text or "[]", type=list[dict[str, Any]])
            return tuple(policy for document in documents for policy in self._read(document, is_mesh_file=False))
        return ()

    def _read(self, document: Mapping[str, Any], *, is_mesh_file: bool) -> list[Policy]:
        if (key := (_key(document), is_mesh_file)) not in self._parsed:
            try:
                policies = read(document, is_local=True, is_mesh_file=is_mesh_file)
            except UserError:
                policies = (closed(document, is_local=True),)
            self._parsed[key] = [policy_with_twins(policy, self._mesh) for policy in policies]
        return self._parsed[key]


def _key(document: Mapping[str, Any]) -> bytes:
    return msgspec.json.encode(document, order="deterministic")


def effects(
    agent: ApiClient,
    before: Content,
    after: Content,
    *,
    state: MeshFileState,
    report: StatusReport,
    as_json: bool,
    written: Sequence[Written] = (),
) -> Effects:
    """Compare two versions of the mesh file over what runs. Only `as_json` lists the connections, which takes time."""
    if not (before.all_policies or after.all_policies):
        return Effects(Preview())
    mesh, peers = mesh_networks(report), {peer.name: peer for peer in report.peers}
    reader = _Reader(mesh, written=written)
    old, new = reader.signed(before.all_policies), reader.signed(after.all_policies)
    warnings = [text for policy in new for text in policy.unsupported]
    if (inventory := ask_inventory(agent)) is None:
        return Effects(warnings=warnings)
    kept = {*map(id, old)}
    selectors, problems = unmatched(sorted(new, key=lambda policy: id(policy) in kept), inventory)
    warnings += map(str, problems)
    if kept == {*map(id, new)}:
        return Effects(Preview(unmatched=tuple(selectors)), warnings=warnings)

    hosts = [_host(host, peers.get(host.peer), reader=reader, admin_key=state.admin_key) for host in inventory.hosts]
    routes = {*after.routes, *(route.network for route in report.routes if route.sources != ("mesh file",))}
    groups = Groups(hosts, (*old, *new), mesh=mesh, routes=[*map(ip_network, routes)])
    comparison = Comparison(groups, old, new)
    cut_off = [*_lockouts(comparison, inventory, report=report)]
    sessions = filter(None, (Login.parse(session, host=report.agent.name) for session in inventory.ssh_sessions))
    ends_session = any(lockouts(comparison, logins=sessions, own_address=None))
    if state.is_lost or (state.revision_min > 1 and not state.signed):
        lacking = "this host lacks the last revision, so it cannot say what changes"
        return Effects(None, [lacking], warnings, cut_off, ends_session)
    warnings += _opened_gateways(old, new, routes=after.routes, report=report)
    changes = Changes(comparison)
    listed, uncompared = changes.as_json() if as_json else (), groups.count(comparison.uncompared)
    known = {host.peer for host in hosts if host.local or host.is_node}
    unknown = [
        peer for peer in members(report) if peer.name not in known and peer.config and peer.config.has_local_policies
    ]
    lines = [*changes.lines()]
    if uncompared:
        lines.append(f"{uncompared} servers were not compared, because the policies tell too many of them apart")
    lines = lines or ["no connection opens or closes for what runs now"]
    if unknown:
        lines.append(f"this leaves out the local policies of {join_display_names(unknown)}, which are not known here")
    preview = Preview(
        connections=listed,
        omitted=len(changes) - len(listed),
        uncompared=uncompared,
        unknown_local_policies=tuple(peer.name for peer in unknown),
        unmatched=tuple(selectors),
    )
    return Effects(preview, lines, warnings, cut_off, ends_session)


def _opened_gateways(
    old: Sequence[Policy],
    new: Sequence[Policy],
    *,
    routes: Mapping[str, Sequence[tuple[str, str]]],
    report: StatusReport,
) -> Iterator[str]:
    """Warn of each gateway that loses its protection. The comparison knows only the mesh addresses of hosts."""
    gateways = {route.network: {*route.peers} for route in report.routes if route.sources != ("mesh file",)}
    for network, signed in routes.items():
        gateways.setdefault(network, set()).update(peer for _, peer in signed)
    before, after = Policies(tuple(old)), Policies(tuple(new))
    for peer in report.peers:
        if peer.node is None and before.protecting(peer.name) and not after.protecting(peer.name):
            yield from (
                f"no policy protects the gateway {peer.host} any more, so this opens all ports at its own address in "
                f"{network} to all that reach that network, including devices"
                for network, peers in gateways.items()
                if peer.name in peers
            )


def _host(host: HostInventory, peer: PeerStatus | None, *, reader: _Reader, admin_key: str | None) -> Host:
    is_node = peer is not None and peer.node is not None
    has_other_key = peer is not None and peer.config is not None and peer.config.admin_key != admin_key
    return Host(
        peer=host.peer,
        members=host.members,
        local=() if is_node else reader.local(host.policies),
        is_node=is_node,
        follows_file=not (is_node or has_other_key),
        is_protectable=peer is None or not ignoring_host_policies([peer]),
    )


def _lockouts(comparison: Comparison, inventory: Inventory, *, report: StatusReport) -> Iterator[str]:
    text = own_address(report)
    address = ip_address(text) if text else None
    machine = comparison.groups.at(address) if address else None
    is_host = machine is not None and comparison.groups.groups[machine.group].kind == "host"
    # With --on, the agent's host has the session of this command, and this machine may have that of the operator.
    sessions: dict[str, str | None] = dict.fromkeys(inventory.ssh_sessions, report.agent.name)
    sessions.setdefault(ssh_sessions.own() or "", machine.host if machine and is_host else None)
    logins = filter(None, (Login.parse(session, host=host) for session, host in sessions.items()))
    return iter(dict.fromkeys(lockouts(comparison, logins=logins, own_address=address)))
