"""Builds the rules that the guard needs on a Kubernetes node until its agent has taken over. This module does no I/O.

A node starts its agent only after it has reached its API server, and perhaps a resolver and a registry. Any of them may
have moved while the node was off, and a local proxy hides their addresses from the agent. So the exceptions name ports,
and not addresses. They apply only to the node's own sockets, and never to a connection that kube-proxy leads to a pod.

Unlike the rest of the boot guard, these rules use conntrack, without which no node works.
"""

from collections.abc import Iterator
from ipaddress import ip_address
from typing import Final

from msgspec import Struct

from weavemesh.base.host_port import API_SERVER_PORT, DNS_PORT, RELAY_PORTS
from weavemesh.base.types import IPNetwork
from weavemesh.linux.nftables import rules as nft

_TO_NODES, _STARTING = "to_nodes", "starting"
_TCP_PORTS: Final = (DNS_PORT, 443, 853, 2379, 2380, 5000, 8443, 9345)
"""DNS, HTTPS, DNS over TLS, etcd's two ports, a registry, a load balancer for API servers, and RKE2's supervisor."""
_UDP_PORTS: Final = (DNS_PORT, 123)
"""DNS, and NTP, because a node with a wrong clock accepts no certificate."""


class NodeRules(Struct, frozen=True, kw_only=True):
    """The inputs of the rules."""

    port: int
    """The port of control links (TCP) and of the tunnel device (UDP)."""
    far: tuple[str, ...] = ()
    """The addresses of other nodes that are reached through the tunnel."""
    api_port: int = API_SERVER_PORT
    """The port of the API servers behind the Service `kubernetes`."""
    configured_ports: tuple[int, ...] = ()
    """The TCP ports in the configuration of the agent, the kubelet and the container runtime."""

    def to_far(self) -> Iterator[nft.Rule]:
        """Yield the rules that decide on all packets for other nodes."""
        if self.far:
            for version in nft.ADDRESS_TYPES:
                yield nft.is_in(nft.DADDR[version], f"far{version}"), nft.jump(_TO_NODES)

    def to_servers(self, network: IPNetwork) -> nft.Rule:
        """Return the rule that accepts what the node may need in `network` to start its agent."""
        return nft.daddr(network), nft.jump(_STARTING)

    def to_resolvers(self, network: IPNetwork, *, is_own: nft.Part) -> nft.Rule:
        """Return the rule that accepts only the node's DNS queries for `network`, which also has pods."""
        return nft.daddr(network), is_own, nft.no(nft.CT_STATUS_DNAT), nft.match("th dport", DNS_PORT), nft.ACCEPT

    def chains(self, *, is_own: nft.Part) -> Iterator[nft.Chain]:
        """Yield the chains that the rules jump to. `is_own` matches the packets of the node's own sockets."""
        yield nft.Chain(_TO_NODES, tuple(self._to_nodes(is_own)))
        yield nft.Chain(_STARTING, tuple(self._starting(is_own)))

    def sets(self) -> Iterator[nft.Map]:
        addresses = [ip_address(address) for address in self.far]
        for version, kind in nft.ADDRESS_TYPES.items():
            yield nft.set_of(f"far{version}", kind, (address for address in addresses if address.version == version))

    def _to_nodes(self, is_own: nft.Part) -> Iterator[nft.Rule]:
        # The other node may have booted too, and need the API server or etcd on this one.
        yield nft.CT_DIRECTION_REPLY, nft.ACCEPT
        yield is_own, nft.match("th dport", self.port), nft.ACCEPT
        yield is_own, nft.match("th sport", self.port), nft.ACCEPT
        yield is_own, nft.match("udp sport", RELAY_PORTS), nft.ACCEPT
        yield (nft.jump(_STARTING),)
        yield (nft.DROP,)

    def _starting(self, is_own: nft.Part) -> Iterator[nft.Rule]:
        for port in sorted({API_SERVER_PORT, self.api_port}):
            yield is_own, nft.match("tcp dport", port), nft.ACCEPT
        # Of all Services, a node needs only that of the API server.
        yield nft.CT_STATUS_DNAT, nft.RETURN
        for port in sorted({*_TCP_PORTS, *self.configured_ports}):
            yield is_own, nft.match("tcp dport", port), nft.ACCEPT
        for port in _UDP_PORTS:
            yield is_own, nft.match("udp dport", port), nft.ACCEPT
