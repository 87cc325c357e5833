"""Finds kube-proxy's mode, and the load balancers that it makes unreachable for this node's pods. All calls block.

With `externalTrafficPolicy: Local`, a node without a local endpoint drops packets for the Service's external addresses.
Packets from pods are exempt, but only if kube-proxy is configured to recognise pods: by `clusterCIDR`, by the node's
`podCIDR` or by interface name. Each installer stores that configuration in a different place, so this module reads
kube-proxy's rules instead. The module understands the rules of the nftables mode, and those of the iptables mode since
Kubernetes 1.25. Other rule layouts yield no findings.
"""

import base64
import hashlib
import re
import socket
from collections.abc import Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final, Literal

from msgspec import Struct
from pyroute2.netlink import NETLINK_NETFILTER
from pyroute2.netlink.nfnetlink import nftsocket as nft

from weavemesh.base.errors import UserError
from weavemesh.base.types import IPAddress
from weavemesh.linux import ipvs
from weavemesh.linux.firewalls import iptables
from weavemesh.linux.firewalls.accept_rules import Table
from weavemesh.linux.firewalls.needed_packets import Packet
from weavemesh.linux.netlink.sockets import NetlinkSocket

Pods = Mapping[IPAddress, str]
"""Maps each pod address to the name of the pod's host-side interface."""

_FAMILIES: Final[Mapping[iptables.Version, int]] = {4: nft.NFPROTO_IPV4, 6: nft.NFPROTO_IPV6}
_FILTER_CHAIN: Final = "KUBE-EXTERNAL-SERVICES"
_NAT_CHAIN: Final = "KUBE-POSTROUTING"
_DROP_RULE: Final = re.compile(
    r'-d (?P<address>\S+)/\d+ -p (?P<protocol>\w+) .*"(?P<port>\S+) has no local endpoints".* -j DROP'
)
"""Matches kube-proxy's drop rule for an external address. Node port rules have no address and are not matched, because
a pod has no reason to connect to a node port on its own node.
"""
_POD_RULE: Final = re.compile(r"-A \S+ (?:-s (?P<network>\S+)|-i (?P<interface>\S+)) .*-j KUBE-SVC-")
_EXTERNAL_CHAIN: Final = re.compile(r"external-\w+-(?P<service>[^/]+/[^/]+).*")


class Unreachable(Struct, frozen=True):
    """An external address of a Service that at least one pod on this node cannot reach."""

    service: str
    """The Service, as `namespace/name`."""
    address: IPAddress


def mode() -> Literal["iptables", "nftables", "ipvs"] | None:
    """Return the mode whose rules this host has, or None if it has no rules of kube-proxy."""
    if ipvs.carries_services():
        return "ipvs"
    for version, family in _FAMILIES.items():
        with suppress(OSError), NetlinkSocket(NETLINK_NETFILTER) as kernel:
            if Table(kernel, family, "kube-proxy").rules("services"):
                return "nftables"
        with suppress(OSError), NetlinkSocket(NETLINK_NETFILTER) as kernel:
            if Table(kernel, family, "nat").rules(_NAT_CHAIN):
                return "iptables"
        with suppress(OSError, UserError):
            if version in iptables.legacy_versions("nat") and iptables.list_chain(version, "legacy", "nat", _NAT_CHAIN):
                return "iptables"
    return None


def unreachable(pods: Pods) -> set[Unreachable]:
    """Return the external addresses that some of `pods` cannot reach because kube-proxy does not see them as pods."""
    findings: set[Unreachable] = set()
    for version, family in _FAMILIES.items():
        if not (clients := {address: name for address, name in pods.items() if address.version == version}):
            continue
        # Ignore errors, because only one proxy mode's tables exist and kube-proxy may delete a chain at any time.
        with suppress(OSError), NetlinkSocket(NETLINK_NETFILTER) as kernel:
            findings.update(_in_nftables(Table(kernel, family, "kube-proxy"), clients))
        with suppress(OSError, UserError), NetlinkSocket(NETLINK_NETFILTER) as kernel:
            # kube-proxy's chain of drop rules is usually empty. Netlink can confirm that more cheaply than iptables.
            if Table(kernel, family, "filter").rules(_FILTER_CHAIN):
                findings.update(_in_iptables(version, "nft", clients))
        with suppress(OSError, UserError):
            if version in iptables.legacy_versions():
                findings.update(_in_iptables(version, "legacy", clients))
    return findings


def _in_nftables(table: Table, pods: Pods) -> Iterator[Unreachable]:
    for key in table.dropped_keys("no-endpoint-services"):
        chain = table.chain_for("service-ips", key)
        if not (name := _EXTERNAL_CHAIN.fullmatch(chain)):
            continue
        # Each key in kube-proxy's map is a Service address, followed by four bytes each for the protocol and the port.
        address = ip_address(key[:-8])
        packets = (Packet(pod, address, None, socket.IPPROTO_TCP, interface) for pod, interface in pods.items())
        if not all(any(target.startswith("service-") for target in table.jumps(chain, sent)) for sent in packets):
            yield Unreachable(name["service"], address)


def _in_iptables(version: iptables.Version, variant: iptables.Variant, pods: Pods) -> Iterator[Unreachable]:
    are_recognised = None
    for drop in filter(None, map(_DROP_RULE.search, iptables.list_chain(version, variant, "filter", _FILTER_CHAIN))):
        # kube-proxy detects pods in the same way for all Services, so it is enough to inspect one chain.
        if are_recognised is None:
            rules = iptables.list_chain(version, variant, "nat", _external_chain(drop["port"], drop["protocol"]))
            exemptions = list(filter(None, map(_POD_RULE.match, rules)))
            are_recognised = all(any(_matches(rule, pod, name) for rule in exemptions) for pod, name in pods.items())
        if not are_recognised:
            yield Unreachable(drop["port"].partition(":")[0], ip_address(drop["address"]))


def _external_chain(port: str, protocol: str) -> str:
    """Compute the name of kube-proxy's KUBE-EXT chain for a Service port.

    Finding it by listing all chains would take seconds in a large cluster.
    """
    return "KUBE-EXT-" + base64.b32encode(hashlib.sha256(f"{port}{protocol}".encode()).digest()).decode()[:16]


def _matches(rule: re.Match[str], pod: IPAddress, interface: str) -> bool:
    if rule["network"]:
        return pod in ip_network(rule["network"])
    name = rule["interface"]
    return interface.startswith(name[:-1]) if name.endswith("+") else interface == name
