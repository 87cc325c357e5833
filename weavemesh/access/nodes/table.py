"""Builds the nftables table that steers packets for other nodes' addresses into the tunnel. This module does no I/O.

A plain route to a node's address would also catch the tunnel's own packets, if the clouds are peered. It would catch
the replies to a node that has just booted, too, whose kubelet needs them to start the agent. Destination NAT to the
node's mesh address cannot follow that of kube-proxy. So the rules set a mark, which selects a separate routing table:

- `from_host` and `from_pods` mark the packets that clients send to such an address, after kube-proxy's NAT. Replies
  keep the way by which their connection came. They need a mark for that, because a routing rule selects the unmarked
  packets of pods too, in case this table is flushed.
- `into_tunnel` gives these connections a mesh address as their source. `to_host` on the other node translates it back,
  because servers such as etcd compare a client's address with its certificate.
- `leaving` drops what would leave outside the tunnel, as when the tunnel device or the routing rule is missing. It
  runs when the packets that this host relays have their final source port.
- `arriving` marks the packets from the tunnel that `weavemesh.containers.pods.packet_filter` is to let in, and
  `forged` drops what a node's address must not send.
"""

from collections.abc import Collection, Iterator, Mapping
from ipaddress import ip_address, ip_network
from typing import Final

from msgspec import Struct

from weavemesh.base.host_port import RELAY_PORTS
from weavemesh.base.types import Endpoint, IPAddress, IPNetwork
from weavemesh.linux import claims
from weavemesh.linux.interface_names import DEVICES_INTERFACE
from weavemesh.linux.netlink.conntrack import Connection
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.rules import Chain, Map, Rule, Table, Value

_MARK: Final = nft.set_mark(claims.NODE_MARK.mask, claims.NODE_MARK.mask)
_MARK_REPLY: Final = nft.set_mark(claims.NODE_REPLY_MARK.mask, claims.NODE_REPLY_MARK.mask)


class NodeFilter(Struct, frozen=True, kw_only=True):
    """The inputs from which the table is built."""

    mesh: tuple[IPNetwork, ...]
    tunnel: str
    port: int
    """The port of control links (TCP) and of the tunnel device (UDP)."""
    far: Collection[IPAddress]
    """The addresses of other nodes that are reached through the tunnel."""
    own: Collection[IPAddress]
    """This node's addresses that other nodes reach through the tunnel."""
    members: Collection[IPNetwork]
    """The blocks of this cluster's nodes. Only they may send to `own`."""
    node_addresses: Mapping[IPAddress, IPAddress]
    """The address in `far` for each mesh address of those nodes."""
    api_servers: Collection[Endpoint]
    """Where the agent reaches the API server. The host's connections to these stay outside the tunnel."""

    def table(self) -> Table:
        """Build the table."""
        chains = (
            nft.base_chain(claims.NODE_ARRIVING, self._arriving()),
            nft.base_chain(claims.NODE_FORGED, self._forged()),
            nft.base_chain(claims.NODE_FROM_PODS, self._from_pods()),
            nft.base_chain(claims.NODE_FROM_HOST, self._from_host()),
            nft.base_chain(claims.NODE_SNAT, self._into_tunnel()),
            nft.base_chain(claims.NODE_TO_HOST, self._to_host()),
            nft.base_chain(claims.NODE_LEAVING, self._leaving()),
            Chain("outside", tuple(self._outside())),
        )
        return Table(claims.NODES.name, chains, tuple(self._sets()))

    def missed_nat(self, connection: Connection) -> bool:
        """Return whether a connection to another node belongs in the tunnel, but has a source outside the mesh."""
        server, source = ip_address(connection.server), ip_address(connection.source)
        if server not in self.far or any(source in network for network in self.mesh):
            return False
        return connection.port != self.port and Endpoint(server, connection.port) not in self.api_servers

    def _sets(self) -> Iterator[Map]:
        for version, kind in nft.ADDRESS_TYPES.items():
            yield nft.set_of(f"far{version}", kind, (address for address in self.far if address.version == version))
            pairs: dict[tuple[Value, ...], Value] = {
                (in_mesh,): address for in_mesh, address in self.node_addresses.items() if address.version == version
            }
            yield Map(f"nodes{version}", (kind,), kind, pairs)
        for (version, length), starts in self._blocks_by_size().items():
            yield nft.set_of(f"blocks{version}_{length}", nft.ADDRESS_TYPES[version], starts)

    def _blocks_by_size(self) -> dict[tuple[int, int], list[IPAddress]]:
        """Return the first addresses of the members' blocks, by address family and prefix length."""
        starts: dict[tuple[int, int], list[IPAddress]] = {}
        for block in self.members:
            starts.setdefault((block.version, block.prefixlen), []).append(block.network_address)
        return dict(sorted(starts.items()))

    def _arriving(self) -> Iterator[Rule]:
        yield nft.no(nft.iifname(self.tunnel)), nft.ACCEPT
        for network in self.mesh:
            yield _from_far(network), nft.daddr(network), _MARK
        for address in self.own:
            for version, length in self._blocks_by_size():
                if version == address.version:
                    from_member = nft.saddr_prefix_in(version, length, f"blocks{version}_{length}")
                    yield nft.daddr(ip_network(address)), from_member, _MARK

    def _forged(self) -> Iterator[Rule]:
        from_tunnel = nft.iifname(self.tunnel)
        for network in self.mesh:
            yield _from_far(network), nft.no(from_tunnel), nft.daddr(network), nft.DROP
            # The node has chosen this address itself, so it may only reply from it.
            yield _from_far(network), from_tunnel, nft.CT_FROM_CLIENT, nft.DROP
            yield _from_far(network), from_tunnel, nft.CT_STATE_INVALID_OR_UNTRACKED, nft.DROP

    def _from_pods(self) -> Iterator[Rule]:
        # The mark from `arriving` has served its purpose, and must not choose a route.
        yield nft.iifname(self.tunnel), nft.set_mark(0, claims.NODE_MARK.mask)
        for network in self.mesh:
            yield _to_far(network), nft.CT_DIRECTION_REPLY, _MARK_REPLY
        yield nft.CT_DIRECTION_REPLY, nft.ACCEPT
        for network in self.mesh:
            # Devices and neighbours reach other nodes only through a Service.
            yield _to_far(network), nft.saddr(network), nft.no(nft.iifname(DEVICES_INTERFACE)), _MARK
            yield _to_far(network), nft.CT_STATUS_DNAT, _MARK

    def _from_host(self) -> Iterator[Rule]:
        for network in self.mesh:
            yield _to_far(network), nft.jump("outside")
            yield _to_far(network), _MARK

    def _into_tunnel(self) -> Iterator[Rule]:
        for network in self.mesh:
            yield nft.oifname(self.tunnel), _to_far(network), nft.no(nft.saddr(network)), nft.MASQUERADE_FULLY_RANDOM

    def _to_host(self) -> Iterator[Rule]:
        for address in self.own:
            to_own = nft.iifname(self.tunnel), nft.daddr(ip_network(address))
            yield *to_own, nft.snat_by_saddr(address.version, f"nodes{address.version}")

    def _leaving(self) -> Iterator[Rule]:
        # The host's sockets have chosen their segment size for the route outside the tunnel.
        yield nft.oifname(self.tunnel), nft.TCP_FLAGS_SYN, nft.MAXSEG_SIZE_SET_RT_MTU
        yield nft.oifname(self.tunnel), nft.ACCEPT
        for network in self.mesh:
            yield _to_far(network), nft.no(nft.has_mark(claims.NODE_MARK.mask)), nft.jump("outside")
            yield _to_far(network), nft.DROP

    def _outside(self) -> Iterator[Rule]:
        """Yield the rules that accept what stays outside the tunnel."""
        yield nft.CT_DIRECTION_REPLY, nft.ACCEPT
        yield nft.match("tcp dport", self.port), nft.ACCEPT
        yield nft.match("tcp sport", self.port), nft.ACCEPT
        yield nft.match("udp dport", self.port), nft.ACCEPT
        yield nft.match("udp sport", self.port), nft.ACCEPT
        yield nft.match("udp sport", RELAY_PORTS), nft.ACCEPT
        for server in self.api_servers:
            to_server = nft.daddr(ip_network(server.address)), nft.match("tcp dport", server.port)
            for network in self.mesh:
                # A socket with the host's mesh address tests the way of pods.
                if network.version == server.address.version:
                    yield *to_server, nft.no(nft.saddr(network)), nft.ACCEPT


def _to_far(mesh: IPNetwork) -> nft.Part:
    return nft.is_in(nft.DADDR[mesh.version], f"far{mesh.version}")


def _from_far(mesh: IPNetwork) -> nft.Part:
    return nft.is_in(nft.SADDR[mesh.version], f"far{mesh.version}")
