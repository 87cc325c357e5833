"""Reads and removes the iptables rules that the CNI plugin `portmap` has made for the network `weavemesh`."""

import re
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_address
from itertools import product
from typing import Final

from msgspec import Struct
from pyroute2.netlink.nfnetlink import nftsocket as nft

from weavemesh.linux.claims import Family
from weavemesh.linux.firewalls import iptables
from weavemesh.linux.firewalls.iptables import Variant, Version
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.nftables import ruleset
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


def remove_all(kernel: HostKernel) -> None:
    """Remove the rules of all containers, on a node from which `portmap` was removed."""
    remove(read(kernel))


def read(kernel: HostKernel) -> list[Rules]:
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


def remove(found: Iterable[Rules]) -> None:
    for rules in found:
        iptables.restore(rules.version, rules.variant, "nat", rules.removal)
