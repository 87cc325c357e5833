"""Finds the nodes whose InternalIP this node cannot reach, and advises a value for `--node-network`.

A tunnel that ends at another address proves nothing, because the networks may be peered all the same. So the service
connects to the control port at the InternalIP, which nodes have to open to each other. If a node of the same listed
network answers there, its kubelet no longer needs the mesh.
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final

from weavemesh.access.kubelets.plan import kubelet_addresses
from weavemesh.access.kubelets.service import KubeletService
from weavemesh.access.nodes import codes
from weavemesh.access.nodes.advice import suggested_networks
from weavemesh.access.nodes.plan import listed_addresses
from weavemesh.base.formatting import abridged
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.linux.netlink.rtnetlink import RouteSocket
from weavemesh.mesh.directory.model import NodeAddresses
from weavemesh.mesh.host import Host

INTERVAL_S: Final = 10.0
"""Interval between two rounds of tests."""
CONNECT_S: Final = 5.0
FAILURES_MIN: Final = 2
"""Number of consecutive failures after which a node counts as unreachable."""
RETEST_ROUNDS: Final = 6
"""An unreachable node is tested again in one of this many rounds."""
TESTED_MAX: Final = 8
"""Maximum number of nodes that one round tests. A few show the fault, and the advice covers all."""
NAMED_MAX: Final = 3
"""Maximum number of nodes that the problem names."""


def subnets_of(own: NodeAddresses | None) -> list[IPNetwork]:
    """Return the subnets of this node's InternalIP addresses, or none if they cannot be read. This function blocks."""
    internal = set(map(ip_address, own.internal if own else ()))
    with suppress(OSError), RouteSocket() as netlink:
        return [entry.address.network for entry in netlink.addresses() if entry.address.ip in internal]
    return []


class ReachabilityCheck(Service):
    """Tests the nodes whose kubelet needs the mesh, unless all their ports are carried."""

    def __init__(self, host: Host, *, kubelets: KubeletService) -> None:
        self._host, self._kubelets = host, kubelets
        self._own_node = (host.config.node or "").partition("/")[2]
        self._reached: set[IPAddress] = set()
        self._failures: dict[IPAddress, int] = {}
        self._subnets: list[IPNetwork] = []

    async def run(self) -> None:
        while self._host.config.node is not None:
            for number in range(RETEST_ROUNDS):
                await asyncio.sleep(INTERVAL_S)
                await self._test(retest=number == 0)

    def status_lines(self) -> Iterable[tuple[str, str]]:
        names = self._unreachable()
        if names and self._advice(names) is None:
            yield "Note", f"{self._sentence(names)}; --node-network needs clouds whose private networks do not overlap"

    async def problems(self) -> Iterable[Problem]:
        names = self._unreachable()
        remedy = self._advice(names) if names else None
        return () if remedy is None else (codes.NODES_UNREACHABLE(self._sentence(names), remedy=remedy),)

    def _doubtful(self) -> dict[IPAddress, str]:
        """Return the addresses to test, each with the name of its node."""
        nodes, reachable = self._host.nodes.nodes or {}, self._host.mesh.core.reachable()
        doubtful = {}
        for kubelet in self._kubelets.forwarded:
            address, node = ip_address(kubelet.address), nodes.get(kubelet.node)
            is_settled = address in self._reached or address in self._host.peers.routes.nodes
            # A stopped agent has no control port.
            if node and node.peer in reachable and address == kubelet_addresses(node)[0] and not is_settled:
                doubtful[address] = kubelet.node
        return doubtful

    async def _test(self, *, retest: bool) -> None:
        tested = list(self._doubtful())[:TESTED_MAX]
        self._failures = {address: self._failures.get(address, 0) for address in tested}
        due = [address for address in tested if retest or self._failures[address] < FAILURES_MIN]
        if due:
            self._subnets = await asyncio.to_thread(subnets_of, (self._host.nodes.nodes or {}).get(self._own_node))
        await asyncio.gather(*map(self._connect, due))

    async def _connect(self, address: IPAddress) -> None:
        try:
            async with asyncio.timeout(CONNECT_S):
                _, writer = await asyncio.open_connection(str(address), self._host.config.port)
        except OSError:
            self._failures[address] += 1
        else:
            writer.close()
            self._reached.add(address)
            # Elsewhere, the answer may have come from another machine with the same address.
            if self._is_in_own_network(address):
                self._kubelets.stop_forwarding(address)

    def _is_in_own_network(self, address: IPAddress) -> bool:
        node = (self._host.nodes.nodes or {}).get(self._own_node)
        networks = [network for network in self._host.config.node_networks if address in network]
        return node is not None and bool(listed_addresses(node, networks))

    def _unreachable(self) -> list[str]:
        failed = [address for address, count in self._failures.items() if count >= FAILURES_MIN]
        doubtful = self._doubtful() if failed else {}
        return [doubtful[address] for address in failed if address in doubtful]

    def _sentence(self, names: list[str]) -> str:
        nodes = abridged(names, at_most=NAMED_MAX)
        return f"this node and its pods reach only the kubelet's port at the InternalIP of {nodes}"

    def _advice(self, names: list[str]) -> str | None:
        """Return the remedy, or None if no list of networks tells the nodes apart."""
        table = self._host.nodes
        avoid = (*self._host.pool.networks(), *map(ip_network, table.service_ranges))
        networks = suggested_networks(
            table.nodes or {}, own=self._own_node, apart=names, avoid=avoid, subnets=self._subnets
        )
        if not networks or set(networks) == set(self._host.config.node_networks):
            return None
        options = " ".join(f"--node-network {network}" for network in networks)
        return f"if these are your clouds' private networks, apply the manifest again with {options}"
