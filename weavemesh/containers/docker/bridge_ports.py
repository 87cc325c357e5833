"""Prevents containers from evading their egress rules on Docker's bridges, where traffic is matched by source address.

The nftables table exists only while there are egress rules, or while a policy protects the host, whose rules
restrict each container in the same way. It has two chains:

- `sources`: the bridge ports of a container with egress rules accept only that container's own source addresses.
- `input`: new bridge ports cannot reach the host or anything beyond it, from dockerd's Join call until the container's
  rules are applied. The rules come late, because dockerd reveals a container's labels and addresses only after the
  container has started. All new ports are blocked, because dockerd does not tell plugins which port belongs to the
  container.

While a policy selects any container, the ports of `docker_gwbridge` are also isolated from each other. Docker separates
them only with iptables, so after a flush, containers could evade their policies there until dockerd restarts.
"""

import asyncio
import socket
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from ipaddress import IPv6Network
from typing import Final

from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.types import IPInterface
from weavemesh.containers.docker import bridge_addresses, codes, cutoff, cutoff_plan
from weavemesh.containers.docker.driver import problem_of
from weavemesh.containers.docker.engine_api import GATEWAY_BRIDGE, PROGRAM
from weavemesh.containers.pods.model import AttachmentSpec, WiredPod, host_ifname
from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink.veths import Veth, bridge_ports_beside, isolate, veths
from weavemesh.linux.netns import visit
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh.directory.service import Directory
from weavemesh.policy.enforce.enforcer import Enforcer

_DOCKER_PORTS: Final = "veth*"
_ARP: Final = nft.ethertype(0x0806)
_NEIGHBOR_DISCOVERY: Final = nft.on_bridge(nft.match("icmpv6 type", range(135, 137)))
_FROM_LINK_LOCAL: Final = nft.on_bridge(nft.saddr(IPv6Network("fe80::/10")))
_UNGUARDED: Final = "no Docker container starts that could get egress rules, because it could evade them"


def table(restricted: Mapping[str, Collection[IPInterface]], *, known: Collection[str] | None) -> nft.Table | None:
    """Build the nftables table for Docker's bridge ports, or return None if no table is needed.

    `restricted` maps bridge ports to their allowed source addresses. If `known` is not None, all Docker bridge ports
    that are not in `known` are blocked.
    """
    if not restricted and known is None:
        return None
    sets = [
        nft.set_of("restricted", nft.IFNAME, map(nft.packed_ifname, restricted)),
        nft.set_of("known", nft.IFNAME, map(nft.packed_ifname, known or ())),
    ]
    sources: list[nft.Rule] = []
    for version, kind in nft.ADDRESS_TYPES.items():
        pairs: dict[tuple[nft.Value, ...], None] = {
            (nft.packed_ifname(port), address.ip): None
            for port, addresses in restricted.items()
            for address in addresses
            if address.version == version
        }
        sets.append(nft.Map(f"addresses{version}", (nft.IFNAME, kind), None, pairs))
        sources.append((nft.on_bridge(nft.iifname_and_in(nft.SADDR[version], f"addresses{version}")), nft.ACCEPT))
    is_restricted = nft.iifname_in("restricted")
    to_host = [(_ARP, nft.ACCEPT), (_NEIGHBOR_DISCOVERY, nft.ACCEPT), (is_restricted, _FROM_LINK_LOCAL, nft.DROP)]
    if known is not None:
        # A saved ruleset would otherwise block all containers, and only an agent would end that.
        to_host.append((nft.iifname(_DOCKER_PORTS), nft.no(nft.iifname_in("known")), nft.unsaved(nft.DROP)))
    chains = (
        nft.Chain("sources", (*sources, (_ARP, nft.ACCEPT), (_FROM_LINK_LOCAL, nft.ACCEPT), (nft.DROP,))),
        nft.base_chain(claims.PORT_SOURCES, ((is_restricted, nft.goto("sources")),)),
        nft.base_chain(claims.NEW_PORTS, to_host),
    )
    return nft.Table(claims.BRIDGE_PORTS.name, chains, tuple(sets), family=claims.BRIDGE_PORTS.family)


def table_problems(*, ip_table: Sequence[Problem], bridge_table: Sequence[Problem]) -> tuple[Problem, ...]:
    """Return what to report, given the problems of the two tables.

    Only if the IP table works does a rejected bridge table point to a kernel without that family.
    """
    if ip_table:
        return tuple(ip_table)
    remedy = "use a kernel with CONFIG_NF_TABLES_BRIDGE"
    return tuple(codes.BRIDGE_UNGUARDED(f"{_UNGUARDED}: {cause.sentence}", remedy=remedy) for cause in bridge_table)


class BridgePorts:
    """Keeps the nftables tables for Docker's bridges in sync with the containers and the policies."""

    def __init__(
        self,
        directory: Directory,
        *,
        kernel: HostKernel,
        enforcer: Enforcer,
        wait_filtered: Callable[[], Awaitable[object]],
    ) -> None:
        self._directory, self._enforcer, self._wait_filtered = directory, enforcer, wait_filtered
        self._guard = NftTableGuard(claims.BRIDGE_PORTS, kernel=kernel)
        self._inbound = NftTableGuard(claims.BRIDGE_ADDRESSES, kernel=kernel)
        self._starting: dict[str, set[str]] = {}
        """Maps the ident of each starting container, until its labels and addresses are known, to the veths that
        existed for other containers when it started. Any other bridge port could be the new container's, and is blocked
        for now.
        """
        self._isolated: set[Veth] = set()
        self._declared_from: object = None
        self._reconciler = Reconciler(self._reconcile)
        self._reconciler.wake()
        enforcer.policies_changed.watch(self._reconciler.wake)
        directory.own_changed.watch(self._reconciler.wake)

    @property
    def problems(self) -> tuple[Problem, ...]:
        """The problems that prevent the nftables rules for Docker's bridge ports from being applied."""
        rejected = table_problems(ip_table=self._inbound.problems, bridge_table=self._guard.problems)
        return (*self._reconciler.problems, *rejected)

    async def run(self) -> None:
        """Keep the nftables rules that guard Docker's bridge ports up to date until cancelled. They stay in place
        afterwards.
        """
        await supervision.supervise(self._reconciler.run, self._guard.run, self._inbound.run)

    async def hold(self, ident: str, *, netns: str) -> None:
        """Block a starting container's bridge ports until its policy rules are in place, if egress policies may apply
        to it.

        Raises UserError if that is impossible, because the container could then evade its egress rules.
        """
        pod = self._directory.own(ident)
        if pod is None or not self._enforcer.restricts_egress(pod):
            return
        self._starting[ident] = await asyncio.to_thread(_ports_of_others, netns)
        self._reconciler.wake()
        for problem in await self._reconciler.wait_attempted():
            raise UserError.of(problem)
        if not await self._guard.wait_attempted():
            raise UserError.of(table_problems(ip_table=self._inbound.problems, bridge_table=self._guard.problems)[0])

    async def finish_pod(self, _spec: AttachmentSpec, _wired: WiredPod | None) -> None:
        """Recompute the nftables rules for Docker's bridge ports after a container has received its mesh interface.

        A container's ports on Docker's bridges are found through that interface. With `weavemesh attach`, the container
        appears in the directory before it has the interface, so the previous computation missed its ports.
        """
        self._declared_from = None
        self._reconciler.wake()

    async def _reconcile(self) -> Iterable[Problem]:
        pods = self._directory.pods_and_lost()
        described = {
            ident: pod for ident, pod in pods.items() if pod.description and pod.description.program == PROGRAM
        }
        restricted = {ident: pod for ident, pod in described.items() if self._enforcer.restricts_egress(pod)}
        self._starting = {
            ident: self._starting[ident] for ident in self._starting.keys() & pods.keys() - described.keys()
        }
        # Most changes of policies and names do not affect the rules for bridge ports.
        starting = dict(self._starting)
        is_any_selected = any(map(self._enforcer.may_restrict, described))
        if (inputs := (described, restricted, starting, is_any_selected)) == self._declared_from:
            return ()
        self._declared_from = inputs
        try:
            ends = await asyncio.to_thread(veths) if described or starting else {}
            ports = {ident: bridge_ports_beside(host_ifname(ident), ends) for ident in described}
            all_ports = {name: port for own in ports.values() for name, port in own.items()}
            indexes = {port.bridge for port in all_ports.values()}
            bridges = {name: index for index, name in socket.if_nameindex() if index in indexes}
            details = [pod.description for ident, pod in described.items() if pod.description and ports[ident]]
            self._inbound.declare(bridge_addresses.table(details, bridges=bridges))
            # An operator who has created the network with `enable_icc=true` keeps that.
            if is_any_selected and any(docker.isolated for docker in details):
                await self._isolate({port for port in all_ports.values() if port.bridge == bridges.get(GATEWAY_BRIDGE)})
            cut_off = [port for port in all_ports.values() if cutoff_plan.is_cut_off(port)]
            if restricted or cut_off:
                # Unblock a container's bridge port only after the policy rules include the container's addresses.
                await self._enforcer.wait_applied()
                await self._enforcer.wait_for_domains()
            known = set.intersection(*starting.values()).union(all_ports) if starting else None
            addresses = {port: pod.bridged for ident, pod in restricted.items() for port in ports[ident]}
            self._guard.declare(table(addresses, known=known))
            if cut_off:
                await self._wait_filtered()
                await asyncio.gather(self._guard.wait_attempted(), self._inbound.wait_attempted())
                await asyncio.to_thread(cutoff.reconnect, cut_off)
        except (OSError, UserError) as error:
            self._declared_from = None
            return (problem_of(codes.DOCKER_PLUGIN_FAILED, "new Docker containers cannot get their rules", error),)
        return ()

    async def _isolate(self, ports: set[Veth]) -> None:
        await asyncio.to_thread(isolate, ports - self._isolated)
        self._isolated = ports


def _ports_of_others(netns: str) -> set[str]:
    """Return the names of this host's veth interfaces, except those whose other end is in the network namespace
    `netns`.

    If the namespace does not exist yet, as with older versions of Docker, all veths are returned.
    """
    ends, own = veths(), set[int]()
    with suppress(OSError), open(netns, "rb") as file:
        own = {end.peer_index for end in visit(file.fileno(), veths).values()}
    return {name for name, end in ends.items() if end.index not in own}
