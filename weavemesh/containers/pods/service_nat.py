"""Controls the source address of connections through Kubernetes Services, regardless of kube-proxy's settings.

kube-proxy masquerades connections from outside its `--cluster-cidr`, all connections with `--masquerade-all`, and none
if neither is set. Only the first source NAT of a connection takes effect, so one chain runs before kube-proxy's chain
and another after it:

- `keep_source` translates a mesh source address to itself, so that the server and its policies see the client pod. It
  leaves two cases to kube-proxy: a pod that connects to itself (hairpin), and a connection that only passes through
  this node.
- `into_tunnel` masquerades the remaining translated connections, which come from the node itself or from outside,
  because peers accept only mesh source addresses. It also masquerades those that only pass through this node, whose
  replies would otherwise bypass it. kube-proxy takes them for those of local pods if `externalTrafficPolicy` is Local.
"""

import asyncio
from collections.abc import Collection, Iterable, Sequence
from contextlib import suppress
from functools import partial
from math import inf
from typing import Final

from msgspec.structs import replace

from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.config.agent_config import AgentConfig
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.containers.pods.model import AttachmentSpec, WiredPod
from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink.conntrack import Connection
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.rules import Map, Rule, Table, Value
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh.control.address_pool import AddressPool

APPLY_DEADLINE_S: Final = 5.0
"""Maximum time that a new pod waits for the Service NAT table to be applied."""


def table(mesh: Iterable[IPNetwork], pods: Collection[IPAddress], *, tunnel: str) -> Table:
    """Build the Service NAT table for a node whose pods have the addresses `pods`. `tunnel` names the tunnel device."""
    passes_through = nft.iifname(tunnel), nft.oifname(tunnel)
    keep_source: list[Rule] = [(*passes_through, nft.RETURN)]
    into_tunnel: list[Rule] = [(*passes_through, nft.CT_STATUS_DNAT, nft.MASQUERADE_FULLY_RANDOM)]
    hairpins = []
    for network in mesh:
        version = network.version
        source, destination = nft.SADDR[version], nft.DADDR[version]
        # nftables cannot compare two fields of a packet, so a set lists each pod as both source and destination.
        pairs: dict[tuple[Value, ...], None] = {(pod, pod): None for pod in pods if pod.version == version}
        hairpins.append(Map(f"hairpin{version}", (nft.ADDRESS_TYPES[version],) * 2, None, pairs))
        keep_source.append((nft.are_in((source, destination), hairpins[-1].name), nft.RETURN))
        keep_source.append((nft.saddr(network), nft.daddr(network), nft.snat_to_saddr(version)))
        into_tunnel.append(
            (nft.oifname(tunnel), nft.no(nft.saddr(network)), nft.CT_STATUS_DNAT, nft.MASQUERADE_FULLY_RANDOM)
        )
    chains = (
        nft.base_chain(claims.KEEP_SOURCE, keep_source),
        nft.base_chain(claims.SERVICE_SNAT, into_tunnel),
    )
    return Table(claims.SERVICES.name, chains, tuple(hairpins))


def missed_nat(mesh: Sequence[IPNetwork], connection: Connection) -> bool:
    """Return whether a connection through a Kubernetes Service has had no reply and has bypassed our source NAT rules.

    Only connections into the mesh can match. Such a connection has bypassed the rules if it comes from the mesh and was
    masqueraded, or if it comes from outside and was not masqueraded.
    """
    if connection.target == connection.server or connection.is_answered:
        return False
    from_mesh, to_mesh = connection.ends_in(mesh)
    return to_mesh and connection.has_source_nat == from_mesh


class ServiceNat(Service):
    """Maintains the Service NAT table on a Kubernetes node. Inactive outside Kubernetes."""

    def __init__(self, config: AgentConfig, *, kernel: HostKernel, pool: AddressPool, addresses: PodAddresses) -> None:
        self._config, self._pool, self._addresses = config, pool, addresses
        self._table = NftTableGuard(claims.SERVICES, kernel=kernel)

    async def run(self) -> None:
        if self._config.node is not None:
            # The IPv6 range is unknown until the address ring exists.
            await self._pool.wait_until(lambda: self._pool.allocator.ready, deadline_s=inf)
            self._declare()
            await self._table.run()

    async def problems(self) -> Iterable[Problem]:
        effect = "connections through Services may lose their source address, and then meet the wrong policies"
        return [replace(problem, sentence=f"{effect}: {problem.sentence}") for problem in self._table.problems]

    async def finish_pod(self, _spec: AttachmentSpec, _wired: WiredPod | None) -> None:
        """Add a new pod to the nftables table that does source NAT for Kubernetes Services, and wait briefly for the
        kernel to apply the change.
        """
        if self._config.node is None:
            return
        self._declare()
        with suppress(TimeoutError):
            async with asyncio.timeout(APPLY_DEADLINE_S):
                await self._table.wait_attempted()

    def _declare(self) -> None:
        """Rebuild the nftables table that does source NAT for Kubernetes Services, and queue it for the kernel.

        Deleted pods remain in the table until the next call, which is harmless.
        """
        pods = filter(None, map(self._addresses.address_of, self._addresses.idents()))
        addresses = [address for pod in pods for address in pod.all()]
        mesh = self._addresses.mesh()
        self._table.declare(table(mesh, addresses, tunnel=self._config.interface), is_stale=partial(missed_nat, mesh))
