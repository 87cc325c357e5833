"""Builds the nftables table for pods, which blocks spoofing and connections from outside, and does source NAT.

Every packet of the host pays for each rule of a base chain, so these mostly pick the packets that another chain checks.

- `sources` picks one of the next three chains by the packet's interface.
- `from_pod`: a pod may send only from its own addresses. Linux has a built-in check only for IPv4. The rules use a
  reverse path lookup (`fib`), or sets of the pods' addresses if the kernel lacks that expression. `from_delegated` does
  the same on the bridges of other CNI plugins.
- `from_tunnel`: packets from the tunnel must be addressed to a mesh address. WireGuard checks only the source address,
  so a peer could otherwise reach this host's other addresses and networks. `weavemesh.access.nodes` marks the
  exceptions.
- `from_elsewhere` and `outsiders`: packets from a mesh address or a routed network on any other interface are dropped.
  `weavemesh.mesh.guard` covers the other direction. `from_elsewhere` postpones this check for the host's own traffic
  (`weavemesh.mesh.guard.bypass`), and for packets on a bridge, which may only be passing between its ports. They are
  checked if the host turns out to route them.
- `inwards`: connections from outside to mesh addresses are rejected, including any that began while the table was
  missing. Connections through destination NAT, such as for a Service or a host port, are exempt. An exposed host
  accepts connections from outside.
- `input` and `output`: the tunnel device's own encrypted packets must not be sent to or from mesh addresses. Otherwise
  a peer could advertise a mesh address as its endpoint, and this host would encrypt each packet in an endless loop.
- `forward`: clamps the maximum segment size of the mesh's TCP connections to what the routes in both directions allow
  (RFC 879, RFC 6691; RFC 4459 §3.2 on tunnels). It also drops the invalid packets that would leave the mesh, because
  NAT skips them, and they would keep their pod's address.
- `unrouted`: resets connections that leave the mesh if the host has no route for them, as for IPv4 on an IPv6-only
  host. The kernel's own ICMP errors are rate-limited, so clients would hang instead of trying the other address family.
  `gone` resets those to this host's blocks if no route leads to a pod, because an open connection ignores ICMP errors.
  It spares the pods that still run, and the open connections of those that may return (`spared_addresses`).
- `into_tunnel`: settles the source of what is forwarded into the tunnel, before the source NAT rules of other software.
  A masquerade rule, such as Docker's for its bridges, would choose the host's mesh address, which policies may admit.
- `postrouting`: masquerades packets that leave the mesh. Packets between pods and hosts keep their source address. The
  chain runs after the source NAT rules of other software, so those rules take precedence. The chain neither reads nor
  sets packet marks, which belong to kube-proxy and others.

`route_rules` adds the rules for routed networks. `weavemesh.linux.nftables.table_guard` applies the table.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from typing import Final

from msgspec import Struct

from weavemesh.base.host_port import DEVICES_PORT, DNS_PORT, RELAY_PORTS
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.containers.pods import route_rules
from weavemesh.containers.pods.model import PodAddress
from weavemesh.linux import claims
from weavemesh.linux.interface_names import DEVICES_INTERFACE, HOST_PREFIX
from weavemesh.linux.netlink.conntrack import Connection
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.rules import Chain, Rule, Table
from weavemesh.mesh.guard.bypass import Bypass, to_own
from weavemesh.mesh.guard.table import DHCP_PORTS
from weavemesh.mesh.peers.routes import RoutedNetwork

_MULTICAST: Final[Mapping[int, IPNetwork]] = {4: IPv4Network("224.0.0.0/4"), 6: IPv6Network("ff00::/8")}
_BROADCAST: Final = IPv4Network("255.255.255.255")
_PODS: Final = f"{HOST_PREFIX}*"
_LINK_LOCAL: Final = IPv6Network("fe80::/10")
_NEIGHBOR_SOLICITATION: Final = 135
_CHECK_OUTSIDER: Final = nft.jump("outsiders")
_SOURCES: Final[Mapping[int, tuple[nft.Field, nft.DataType]]] = {
    4: ("ip saddr", nft.IPV4_ADDR),
    6: ("ip6 saddr", nft.IPV6_ADDR),
}


class Sources(Struct, frozen=True, kw_only=True):
    """The source addresses that the pods of this host are allowed to use."""

    by_interface: Mapping[str, PodAddress]
    """The addresses of each pod, by the name of its host interface."""
    delegated: tuple[PodAddress, ...]
    """The addresses of the pods that other CNI plugins attached. A packet from any bridge of those plugins may have any
    of these as its source address.
    """

    def sets(self) -> Iterator[nft.Map]:
        """Yield the nftables sets of allowed source addresses, two for each IP version.

        `pods` holds (interface, address) pairs, and `delegated` holds the addresses of pods that other CNI plugins
        attached.
        """
        for version, (_, kind) in _SOURCES.items():
            pairs: dict[tuple[nft.Value, ...], None] = {
                (nft.packed_ifname(name), ip): None
                for name, address in self.by_interface.items()
                for ip in address.all()
                if ip.version == version
            }
            yield nft.Map(f"pods{version}", (nft.IFNAME, kind), None, pairs)
            delegated = (ip for address in self.delegated for ip in address.all() if ip.version == version)
            yield nft.set_of(f"delegated{version}", kind, delegated)


class PodFilter(Struct, frozen=True, kw_only=True):
    """The inputs from which the nftables table for pods is built."""

    mesh: tuple[IPNetwork, ...]
    interface: str
    """Name of the tunnel device."""
    bridges: tuple[str, ...] = ()
    """Names of the bridges and veths to which other CNI plugins have assigned a mesh address on this host."""
    control_port: int
    """The port that is used by both control links (TCP) and the tunnel device (UDP)."""
    exposed: PodAddress | None = None
    """The extra mesh address that `weavemesh expose` has given this host, or None if there is none.

    Packets that enter the mesh from outside through this host get this source address, because peers accept only mesh
    addresses.
    """
    without_default_route: tuple[PodAddress, ...] = ()
    """The pods on this host whose default route does not use the mesh. Packets from external clients to these pods are
    source-NATed to the host's address from `weavemesh expose`, so that the replies return through the mesh interface.
    """
    routes: tuple[RoutedNetwork, ...] = ()
    has_devices: bool = False
    """True if this host serves devices, which are plain WireGuard clients that run no agent.

    WireGuard checks the source addresses of their packets, and `weavemesh.access.devices.firewall` checks the
    destinations.
    """
    has_node_networks: bool = False
    """True if the nodes of this host's Kubernetes cluster reach each other's addresses through the tunnel."""
    masquerade: bool = True
    """True if packets from pods are masqueraded when they leave the mesh."""
    sources: Sources | None = None
    """The source addresses that pods may use. None if the kernel has the nftables `fib` expression, which detects
    spoofed addresses by a reverse path lookup and needs no such list.
    """
    has_nat: bool = True
    """True if the kernel supports NAT."""
    can_reject: bool = True
    """True if the kernel has the `reject` statement. Without it, packets are dropped instead of rejected."""
    resets_unrouted: bool = False
    """True if the kernel can look up a route and reject a packet in the prerouting hook."""
    own_blocks: tuple[IPNetwork, ...] = ()
    """This host's blocks, once `running` is complete."""
    running: tuple[PodAddress, ...] = ()
    just_removed: tuple[PodAddress, ...] = ()
    spares_bridged: bool = False
    """True if the kernel can tell the frames that a bridge passes on from the packets that this host routes."""
    bypass: Bypass = Bypass()

    def table(self) -> Table:
        """Build the nftables table."""
        first: dict[str, list[Rule]] = defaultdict(list)
        for name, rule in route_rules.rules(self.routes, mesh=self.mesh, tunnel=self.interface, port=self.control_port):
            first[name].append(rule)
        chains = [
            nft.base_chain(claims.SOURCES, self._sources()),
            Chain("from_pod", tuple(self._from_pod())),
            Chain("from_tunnel", tuple(self._from_tunnel(first["from_tunnel"]))),
            Chain("from_elsewhere", tuple(self._from_elsewhere())),
            Chain("to_host", tuple((*match, nft.ACCEPT) for match in self.bypass.arriving())),
            Chain("outsiders", (*first["outsiders"], *self._outsiders())),
            nft.base_chain(claims.PODS_INPUT, self._input()),
            Chain("control_link", tuple(self._control_link())),
            nft.base_chain(claims.PODS_OUTPUT, (*first["output"], *self._output())),
            nft.base_chain(claims.PODS_FORWARD, (*first["forward"], *self._forward())),
            Chain("clamp", tuple(self._clamp())),
        ]
        if self.exposed is None:
            chains.append(Chain("inwards", tuple(self._inwards())))
        if self.bridges:
            chains.append(Chain("from_delegated", tuple(self._from_delegated())))
        if self.masquerade:
            chains.append(Chain("invalid", tuple(self._invalid())))
        if self._routed_networks():
            chains += (Chain(name, tuple(first[name])) for name in ("from_routed", "from_gateways"))
        if self.spares_bridged:
            chains.append(nft.base_chain(claims.FROM_BRIDGE, ((*self._from_other_bridge(), _CHECK_OUTSIDER),)))
            not_own = ((nft.no(to_own(network.version)), _CHECK_OUTSIDER) for network in self.mesh)
            chains.append(Chain("bridge_to_host", tuple(not_own)))
        if self.resets_unrouted:
            # The chain runs after destination NAT, because the address of a Service needs no route.
            chains.append(nft.base_chain(claims.UNROUTED, ((nft.l4proto("tcp"), nft.goto("resets")),)))
            chains += Chain("resets", tuple(self._resets())), Chain("gone", tuple(self._gone()))
        if self.has_nat:
            chains.append(nft.base_chain(claims.INTO_TUNNEL, self._into_tunnel()))
        source_nat = (*(first["postrouting"] if self.has_nat else ()), *(self._source_nat() if self.masquerade else ()))
        if source_nat:
            chains += nft.base_chain(claims.MASQUERADE, source_nat), Chain("outwards", tuple(self._outwards()))
        return Table(claims.PODS.name, tuple(chains), tuple(self._sets()))

    def _sets(self) -> Iterator[nft.Map]:
        yield from self.bypass.sets()
        if self.sources:
            yield from self.sources.sets()
        if self.resets_unrouted:
            yield from _address_sets("running", self.running)
            yield from _address_sets("just_removed", self.just_removed)
        if self.without_default_route:
            yield from _address_sets("without_default_route", self.without_default_route)

    def missed_nat(self, connection: Connection) -> bool:
        """Return whether a connection leaves or enters the mesh without the source NAT that it needs."""
        if str(ip_address(connection.client)) in self.bypass.addresses:
            return False
        if connection.has_source_nat:
            return self._has_borrowed_address(connection)
        if not self.masquerade:
            return False
        from_mesh, to_mesh = connection.ends_in(self.mesh)
        if from_mesh == to_mesh:
            return False
        if self.exposed is not None:
            return not connection.is_answered
        if connection.is_answered and connection.is_diverted:
            return False
        # An answered connection counts too. It may have come from outside while conntrack was off, and be tracked in
        # reverse, so that `inwards` takes the client's packets for replies.
        _, is_tunnelled = connection.ends_in([prefix for route in self.routes for prefix in route.prefixes])
        return from_mesh and not is_tunnelled

    def _has_borrowed_address(self, connection: Connection) -> bool:
        """Return whether another program's source NAT has taken the place of `into_tunnel`."""
        (_, to_mesh), (_, is_local) = connection.ends_in(self.mesh), connection.ends_in(self.own_blocks)
        if connection.is_diverted or is_local or not to_mesh:
            return False
        exposed = self.exposed.all() if self.exposed else ()
        return connection.source not in (connection.client, *(address.packed for address in exposed))

    def _sources(self) -> Iterator[Rule]:
        yield nft.iifname(_PODS), nft.goto("from_pod")
        yield nft.iifname(self.interface), nft.goto("from_tunnel")
        for bridge in self.bridges:
            yield nft.iifname(bridge), nft.goto("from_delegated")
        if self.has_devices:
            yield nft.iifname(DEVICES_INTERFACE), nft.ACCEPT
        # These are all the sources that `outsiders` drops.
        for network in (*self.mesh, *self._routed_networks()):
            yield nft.saddr(network), nft.no(nft.iifname("lo")), nft.goto("from_elsewhere")

    def _from_pod(self) -> Iterator[Rule]:
        if self.sources is None:
            yield nft.FIB_SADDR_IIF_OIF_MISSING, nft.DROP
            return
        for version, (field, _) in _SOURCES.items():
            yield nft.iifname_and_in(field, f"pods{version}"), nft.ACCEPT
        # Docker containers use neighbour discovery to resolve their gateway.
        yield nft.saddr(_LINK_LOCAL), nft.match("icmpv6 type", _NEIGHBOR_SOLICITATION), nft.ACCEPT
        yield (nft.DROP,)

    def _from_tunnel(self, of_routes: Iterable[Rule]) -> Iterator[Rule]:
        if self.has_node_networks:
            yield nft.has_mark(claims.NODE_MARK.mask), nft.ACCEPT
        yield from of_routes
        for own in self._own_networks():
            yield nft.daddr(own), nft.DROP
        for network in self.mesh:
            yield nft.no(nft.daddr(network)), nft.DROP

    def _from_delegated(self) -> Iterator[Rule]:
        if self._routed_networks():
            yield (nft.jump("from_routed"),)
        for network in self.mesh:
            unlisted = nft.no(nft.is_in(_SOURCES[network.version][0], f"delegated{network.version}"))
            yield nft.saddr(network), unlisted if self.sources else nft.FIB_SADDR_IIF_OIF_MISSING, nft.DROP

    def _from_elsewhere(self) -> Iterator[Rule]:
        for version in nft.ADDRESS_TYPES:
            yield to_own(version), nft.jump("to_host")
        if self.spares_bridged:
            yield nft.IIFKIND_BRIDGE, nft.no(nft.FIB_DADDR_TYPE_LOCAL), nft.ACCEPT
        yield (_CHECK_OUTSIDER,)

    def _outsiders(self) -> Iterator[Rule]:
        client, server = DHCP_PORTS[0]
        yield nft.daddr(_BROADCAST), nft.match("udp sport", server), nft.match("udp dport", client), nft.RETURN
        for network in self.mesh:
            yield nft.saddr(network), nft.DROP

    def _mesh_interfaces(self) -> tuple[str, ...]:
        return self.interface, _PODS, *self.bridges, *([DEVICES_INTERFACE] if self.has_devices else [])

    def _on_other_interface(self) -> Rule:
        """Match the packets that arrive on an interface which is not part of the mesh."""
        return tuple(nft.no(nft.iifname(name)) for name in (*self._mesh_interfaces(), "lo"))

    def _from_other_bridge(self) -> Rule:
        return nft.IIFKIND_BRIDGE, *(nft.no(nft.iifname(name)) for name in self.bridges)

    def _routed_networks(self) -> list[IPNetwork]:
        """Return the networks that this host reaches through a gateway."""
        return [route.network for route in self.routes if route.role == "client"]

    def _own_networks(self) -> list[IPNetwork]:
        """Return the host's addresses that lie in the mesh's range, but are not mesh addresses."""
        return [ip_network(own) for own in self.bypass.addresses_in(self.mesh)]

    def _resets(self) -> Iterator[Rule]:
        if self.spares_bridged:
            yield *self._from_other_bridge(), nft.ACCEPT
        for network in self.mesh:
            yield nft.saddr(network), nft.daddr(network), *_without_route(network), nft.jump("gone")
        yield nft.no(nft.CT_STATE_NEW), nft.ACCEPT
        # A missing tunnel or gateway may return before the client gives up.
        for route in self.routes:
            yield nft.daddr(route.network), nft.ACCEPT
        for network in self.mesh:
            yield (
                nft.saddr(network),
                nft.no(nft.daddr(network)),
                nft.TCP_FLAGS_SYN,
                # Other software may route marked packets by its own tables.
                nft.META_MARK_0,
                *_without_route(network),
                nft.REJECT_WITH_TCP_RESET,
            )

    def _gone(self) -> Iterator[Rule]:
        for version, field in nft.DADDR.items():
            yield nft.is_in(field, f"running{version}"), nft.ACCEPT
            # A new connection is refused at once, so that its client can try another replica.
            yield nft.is_in(field, f"just_removed{version}"), nft.TCP_FLAGS_ACK, nft.ACCEPT
        for block in self.own_blocks:
            yield nft.daddr(block), nft.REJECT_WITH_TCP_RESET

    def _reject_or_drop(self, reject: nft.Part) -> nft.Part:
        return reject if self.can_reject else nft.DROP

    def _from_outside(self, *arrival: nft.Part) -> Iterator[Rule]:
        """Yield the rules that keep outsiders from opening connections. `arrival` narrows them."""
        if self._routed_networks():
            yield nft.iifname(self.interface), nft.jump("from_gateways")
        for network in self.mesh if self.exposed is None else ():
            yield nft.no(nft.saddr(network)), nft.daddr(network), *arrival, nft.jump("inwards")

    def _inwards(self) -> Iterator[Rule]:
        for own in self._own_networks():
            yield nft.daddr(own), nft.RETURN
        # The guard drops what this host routes to a mesh address on another bridge.
        if self.spares_bridged:
            yield nft.OIFKIND_BRIDGE, *(nft.no(nft.oifname(name)) for name in self.bridges), nft.RETURN
        # Drop packets that conntrack marks as invalid, because Linux would still deliver some of them, such as IPv6 UDP
        # packets with a length field of 0.
        yield nft.CT_STATE_INVALID_OR_UNTRACKED, nft.DROP
        # Drop ICMP errors from outside that refer to a connection within the mesh, because they could lower that
        # connection's path MTU.
        for network in self.mesh:
            yield nft.CT_STATE_RELATED, nft.ct_saddr("original", network), nft.ct_saddr("reply", network), nft.DROP
        yield nft.CT_FROM_CLIENT, nft.no(nft.CT_STATUS_DNAT), self._reject_or_drop(nft.REJECT_ADMIN_PROHIBITED)

    def _input(self) -> Iterator[Rule]:
        if self.spares_bridged:
            yield *self._from_other_bridge(), nft.jump("bridge_to_host")
        yield nft.match("tcp dport", self.control_port), nft.jump("control_link")
        for network in self.mesh:
            yield nft.saddr(network), nft.match("udp dport", self.control_port), nft.DROP
        yield from self._from_outside(nft.no(nft.iifname("lo")))

    def _control_link(self) -> Iterator[Rule]:
        """Yield the rules that block the control port for mesh addresses.

        Control links must never run through the tunnels that they set up, and pods must not reach the control port.
        """
        is_tcp, refusal = nft.l4proto("tcp"), self._reject_or_drop(nft.REJECT_WITH_TCP_RESET)
        for network in self.mesh:
            yield is_tcp, nft.saddr(network), refusal
            yield is_tcp, nft.daddr(network), nft.no(to_own(network.version)), refusal

    def _output(self) -> Iterator[Rule]:
        for network in self.mesh:
            yield nft.daddr(network), nft.match("udp sport", self.control_port), nft.DROP

    def _forward(self) -> Iterator[Rule]:
        yield nft.CT_STATUS_DNAT, *self._on_other_interface(), _CHECK_OUTSIDER
        yield from self._from_outside()
        if self.masquerade:
            yield nft.CT_STATE_INVALID, nft.no(nft.oifname(self.interface)), nft.jump("invalid")
        yield nft.TCP_FLAGS_SYN, nft.goto("clamp")

    def _clamp(self) -> Iterator[Rule]:
        """Yield the rules that clamp the TCP MSS of the mesh's connections.

        The MSS is lowered to fit the route MTU in both directions (`rt mtu`), and is never raised. That covers the
        containers inside a pod, whose own MTU is usually too large.
        """
        yield nft.oifname(self.interface), nft.MAXSEG_SIZE_SET_RT_MTU
        for name in self._mesh_interfaces():
            yield nft.iifname(name), nft.MAXSEG_SIZE_SET_RT_MTU

    def _invalid(self) -> Iterator[Rule]:
        for network in self.mesh:
            yield nft.daddr(network), nft.RETURN
            yield nft.daddr(_MULTICAST[network.version]), nft.RETURN
        # The source address would also match guests on a bridge that overlaps the mesh's range.
        for name in self._mesh_interfaces():
            yield nft.iifname(name), nft.DROP

    def _into_tunnel(self) -> Iterator[Rule]:
        yield nft.no(nft.oifname(self.interface)), nft.ACCEPT
        yield nft.FROM_OWN_SOCKET, nft.ACCEPT
        for network in self.mesh:
            # After destination NAT, the client may need this host's address to get its replies.
            yield nft.saddr(network), nft.no(nft.CT_STATUS_DNAT), nft.snat_to_saddr(network.version)
        for from_outside, to_mesh, address in self._exposures():
            yield from_outside, to_mesh, nft.snat(address)

    def _exposures(self) -> Iterator[tuple[nft.Part, nft.Part, IPAddress]]:
        """Yield matches for the source and the destination of packets that enter the mesh, and their new source."""
        for address in self.exposed.all() if self.exposed else ():
            for network in self.mesh:
                if network.version == address.version:
                    yield nft.no(nft.saddr(network)), nft.daddr(network), address

    def _source_nat(self) -> Iterator[Rule]:
        tunnel = nft.oifname(self.interface)
        if self.spares_bridged:
            yield nft.BRIDGED, nft.ACCEPT
        # A query that `policy.enforce.first_queries` repeats must keep the address of its container.
        yield nft.oifname("lo"), nft.match("udp dport", DNS_PORT), nft.ACCEPT
        for own in self._own_networks():
            yield nft.saddr(own), nft.ACCEPT
        for network in self.mesh:
            elsewhere = nft.no(nft.daddr(network)), nft.no(nft.daddr(_MULTICAST[network.version])), nft.no(tunnel)
            yield nft.saddr(network), *elsewhere, nft.goto("outwards")
        for from_outside, to_mesh, address in self._exposures():
            # These are the host's own packets. `into_tunnel` has translated the others.
            yield from_outside, to_mesh, tunnel, nft.snat(address)
            if self.without_default_route:
                to_pod = nft.is_in(nft.DADDR[address.version], f"without_default_route{address.version}")
                yield from_outside, to_pod, nft.snat(address)

    def _outwards(self) -> Iterator[Rule]:
        """Yield the rules that masquerade. UDP keeps its port, which NAT traversal needs (RFC 4787, section 4.1).

        Random ports spare TCP and DNS, whose many short connections would race for the same one. They also keep a pod
        from taking over the flows of the host's own tunnels.
        """
        yield nft.match("udp dport", DNS_PORT), nft.MASQUERADE_FULLY_RANDOM
        for ports in (self.control_port, DEVICES_PORT, RELAY_PORTS):
            yield nft.match("udp sport", ports), nft.MASQUERADE_FULLY_RANDOM
        yield nft.l4proto("udp"), nft.MASQUERADE
        yield (nft.MASQUERADE_FULLY_RANDOM,)


def _address_sets(name: str, pods: tuple[PodAddress, ...]) -> Iterator[nft.Map]:
    """Yield a set of the pods' addresses for each address family, whose version is appended to `name`."""
    for version, kind in nft.ADDRESS_TYPES.items():
        yield nft.set_of(f"{name}{version}", kind, (ip for pod in pods for ip in pod.all() if ip.version == version))


def _without_route(network: IPNetwork) -> Rule:
    """Match the packets of this network's address family that the host can neither route nor receive."""
    # For IPv6, the first lookup also fails at a `throw` route, as VPN clients add for the LAN.
    is_not_local = nft.no(nft.FIB_DADDR_TYPE_LOCAL) if network.version == 4 else nft.FIB_DADDR_TYPE_UNREACHABLE
    return nft.FIB_DADDR_OIF_MISSING, is_not_local
