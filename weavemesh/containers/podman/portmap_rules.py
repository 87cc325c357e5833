"""Takes over the ports that release 0.7.0 published for Podman with the CNI plugin `portmap`, and removes their rules.

While 0.7.0 is adjacent, such rules may be in iptables. Nothing else would remove them, so they would lead to the next
user of their address. A CNI runtime's network may have the same name, so the rules of its containers stay.
"""

import asyncio
import re
import shutil
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address
from itertools import product
from typing import Final

from msgspec import Struct
from pyroute2.netlink.nfnetlink import nftsocket as nft

from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.service import Service
from weavemesh.containers.cni.installation import NAME
from weavemesh.containers.description.facts import port_ranges
from weavemesh.containers.podman.installation import PLUGINS
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.containers.pods.model import host_ifname
from weavemesh.containers.pods.published_ports import PublishedPorts
from weavemesh.linux import codes
from weavemesh.linux.claims import Family
from weavemesh.linux.failures import FAILURES, problem_of
from weavemesh.linux.firewalls import iptables
from weavemesh.linux.firewalls.iptables import Variant, Version
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink import conntrack
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.sysctl import PROC_SYS
from weavemesh.mesh.control.address_pool import NotDurable
from weavemesh.mesh.directory.model import PublishedPort

_ENTRY_CHAIN: Final = "CNI-HOSTPORT-DNAT"
_JUMP: Final = re.compile(
    rf'-A {_ENTRY_CHAIN} .*"dnat name: \\"weavemesh\\" id: \\"(?P<id>[0-9a-f]{{64}})\\"" .*-j (?P<chain>CNI-DN-\w+)'
)
_DNAT: Final = re.compile(
    r"-A (?P<chain>\S+) (-d (?P<host>\S+)/\d+ )?-p (?P<protocol>tcp|udp|sctp) .*--dport (?P<host_port>\d+) "
    r"-j DNAT --to-destination \[?(?P<address>[^\s\]]+)\]?:(?P<port>\d+)"
)
_ANY: Final = {4: "0.0.0.0", 6: "::"}


class Rules(Struct, frozen=True):
    """The rules of one container, in one table `nat`."""

    container_id: str
    version: Version
    variant: Variant
    removal: tuple[str, ...]
    """The lines for `iptables-restore` that remove them."""
    ports: tuple[tuple[PublishedPort, bytes], ...]
    """Each port, and the packed address to which it leads."""


def parse(listing: Sequence[str], version: Version, variant: Variant) -> Iterator[Rules]:
    """Yield the rules of each container of the network `weavemesh`, from the output of `iptables -t nat -S`."""
    jumps = list(filter(None, map(_JUMP.fullmatch, listing)))
    translations = list(filter(None, map(_DNAT.fullmatch, listing)))
    for chain, container_id in {jump["chain"]: jump["id"] for jump in jumps}.items():
        deletions = (jump[0].replace("-A", "-D", 1) for jump in jumps if jump["chain"] == chain)
        ports = tuple(_port(rule, version) for rule in translations if rule["chain"] == chain)
        yield Rules(container_id, version, variant, (*deletions, f"-F {chain}", f"-X {chain}"), ports)


def _port(rule: re.Match[str], version: Version) -> tuple[PublishedPort, bytes]:
    port = PublishedPort(rule["protocol"], rule["host"] or _ANY[version], int(rule["host_port"]), int(rule["port"]))
    return port, ip_address(rule["address"]).packed


def published(rules: Iterable[Rules]) -> tuple[PublishedPort, ...]:
    """Return one container's ports. `portmap` has added IPv6 to those for which `podman ps` shows only 0.0.0.0."""
    ports = {port for each in rules for port, _ in each.ports}
    added = {
        PublishedPort(port.protocol, _ANY[6], port.host_port, port.port)
        for port in ports
        if port.host_address == _ANY[4]
    }
    return port_ranges(ports - added)


class PortmapRules(Service):
    """Runs once, at the agent's start, on a host with Podman."""

    def __init__(self, *, kernel: HostKernel, addresses: PodAddresses, ports: PublishedPorts, is_node: bool) -> None:
        self._kernel, self._addresses, self._ports, self._is_node = kernel, addresses, ports, is_node
        self._reconciler = Reconciler(self._attempt)

    async def run(self) -> None:
        self._reconciler.wake()
        await self._reconciler.run()

    async def serving(self) -> None:
        self._reconciler.wake()
        await self._reconciler.wait_attempted()

    async def problems(self) -> Iterable[Problem]:
        return self._reconciler.problems

    async def _attempt(self) -> Iterable[Problem]:
        try:
            if not self._is_node and shutil.which("podman"):
                await self._take_over()
        except FAILURES as error:
            return (problem_of(codes.FIREWALL_UNREADABLE, "removing the old rules of Podman's ports", error),)
        return ()

    async def _take_over(self) -> None:
        found = await asyncio.to_thread(_read, self._kernel)
        idents = {ident.split("/")[1]: ident for ident in self._addresses.idents() if "/" in ident}
        ours = {container_id: ident for container_id, ident in idents.items() if self._is_of_netavark(ident)}
        for container_id, ident in ours.items():
            if ports := published(rules for rules in found if rules.container_id == container_id):
                self._adopt(ident, ports, container_id=container_id)
            # `portmap` has opened the host's loopback to the container, unless that has ended.
            with suppress(FileNotFoundError):
                (PROC_SYS / f"net/ipv4/conf/{host_ifname(ident)}/route_localnet").write_text("0")
        ended = [rules for rules in found if rules.container_id not in idents]
        await asyncio.to_thread(_remove, ended, with_connections=True)
        if adopted := [rules for rules in found if rules.container_id in ours]:
            await self._ports.wait_attempted()
            # Without the old rules, only the state file has the ports. It is written again if the disk is full.
            with suppress(NotDurable):
                await self._addresses.durable()
            await asyncio.to_thread(_remove, adopted, with_connections=False)

    def _is_of_netavark(self, ident: str) -> bool:
        """Podman 4 has no netavark plugin. It runs `portmap` by itself, as a CNI runtime."""
        entry = self._addresses.entry_of(ident)
        is_podman = entry is not None and entry.description is not None and entry.description.program == "podman"
        return is_podman and (PLUGINS / NAME).exists()

    def _adopt(self, ident: str, ports: tuple[PublishedPort, ...], *, container_id: str) -> None:
        """Keep the ports that an earlier attempt has found, because it may have removed some of their rules."""
        entry = self._addresses.entry_of(ident)
        if entry is not None and entry.description is not None and not entry.description.published:
            self._addresses.publish_ports(ident, ports, container_id=container_id)


def remove_all(kernel: HostKernel) -> None:
    """Remove the rules of all containers. This outlasts 0.7.0: it is for a node from which `portmap` was removed."""
    _remove(_read(kernel), with_connections=False)


def _read(kernel: HostKernel) -> list[Rules]:
    versions: tuple[Version, ...] = 4, 6
    variants: tuple[Variant, ...] = "nft", "legacy"
    return [
        rules
        for version, variant in product(versions, variants)
        if _may_have_rules(kernel, version, variant)
        for rules in parse(iptables.list_chain(version, variant, "nat"), version, variant)
    ]


def _may_have_rules(kernel: HostKernel, version: Version, variant: Variant) -> bool:
    """Avoid running iptables, which would create a legacy table, or fail on one that `nft` has written."""
    if variant == "legacy":
        return version in iptables.legacy_versions("nat")
    chain = {"TABLE": "nat", "CHAIN": _ENTRY_CHAIN}
    family: Family = "ip" if version == 4 else "ip6"
    has_table = "nat" in kernel.table_names(family)
    return has_table and bool(ruleset.dump_raw(nft.nft_rule_msg, nft.NFT_MSG_GETRULE, chain, family=family))


def _remove(found: Sequence[Rules], *, with_connections: bool) -> None:
    for rules in found:
        iptables.restore(rules.version, rules.variant, "nat", rules.removal)
    targets = {(port.host_port, address) for rules in found for port, address in rules.ports}
    if with_connections and targets and not conntrack.is_unsupported():
        conntrack.delete(lambda flow: flow.is_diverted and (flow.target_port, flow.server) in targets)
