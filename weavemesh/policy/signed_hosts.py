"""Reports the hosts that policies name, but that have been replaced or have left the mesh.

A rule follows the ID that was signed with the name. A rebuilt host has a new ID, and only the operator can tell it from
a member that has merely taken the name.
"""

from collections.abc import Collection, Iterator
from typing import Final

from gossip import Mesh, PeerName
from weavemesh.base.formatting import abridged, printable
from weavemesh.base.problem import Problem
from weavemesh.mesh.directory.service import Directory
from weavemesh.mesh.peers.table import PeerTable
from weavemesh.policy import codes
from weavemesh.policy.model import Hosts

_NAMED_MAX: Final = 3
"""Maximum number of hosts to list in one message."""


class SignedHosts:
    """Compares the signed IDs with the hosts that have these names now."""

    def __init__(self, hosts: Collection[Hosts], *, directory: Directory, peers: PeerTable, mesh: Mesh) -> None:
        self._names, self._gone = directory.host_names, directory.gone
        self._peers, self._mesh = peers, mesh
        self.has_any = bool(hosts)
        """True if any policy names a host, or all hosts."""
        self._ids = {host.name: PeerName(host.peer) for host in hosts if host.peer}

    def problems(self) -> Iterator[Problem]:
        """Yield a problem for each name whose signed host is absent while another host runs under that name."""
        for name, signed in sorted(self._ids.items()):
            if successors := self._successors(name):
                # `apply` keeps the signed ID for as long as the name is ambiguous.
                is_ambiguous = signed in self._names.find(name)
                first = f"run `weavemesh rmpeer {signed}`, then " if is_ambiguous else ""
                yield codes.POLICY_HOST_REPLACED(
                    f"host:{name} in the mesh file was signed for {signed}, so it does not match the host that now "
                    f"has this name ({abridged(successors, at_most=_NAMED_MAX)})",
                    remedy=f"if the new host is yours, {first}apply the mesh file again, and confirm the new host",
                    subject=name,
                    peers=successors[:_NAMED_MAX],
                )

    def notes(self) -> Iterator[str]:
        """Yield a note if rules name hosts that have left the mesh without a successor."""
        owners = self._peers.ranges.keys() - self._gone
        left = [name for name, signed in self._ids.items() if signed not in owners and not self._successors(name)]
        if left and owners:
            names = printable(abridged(sorted(left), at_most=_NAMED_MAX))
            yield f"policies name hosts that are no longer in the mesh: {names}"

    def _successors(self, name: str) -> list[PeerName]:
        signed = self._ids[name]
        if name == signed or self._is_running(signed):
            return []
        return sorted(filter(self._is_running, self._names.find(name)))

    def _is_running(self, peer: PeerName) -> bool:
        view = self._mesh.peer(peer)
        return peer == self._peers.own_name or (view is not None and view.reachable)
