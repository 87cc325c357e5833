"""A small model of the documentation: what the operator has configured, what is broken, and which packets arrive.

The model imports nothing from the product. The steps keep it up to date, and the laws compare it with the real mesh.
"""

from dataclasses import dataclass, field
from ipaddress import ip_address, ip_network

PORT = 7000
"""All ends answer TCP and UDP at this port."""
OFFICE = (ip_network("172.20.0.0/24"), ip_network("fd20::/64"))
WIDE_OFFICE = (ip_network("172.20.0.0/16"), ip_network("fd20::/48"))
PARTNER = ip_network("203.0.113.10/32")
WIDE_PARTNER = ip_network("203.0.113.0/24")
GATEWAYS = ("host2", "host3")
"""The hosts that have a link into the office."""
OVERLAPS = {
    "longer": (ip_network("172.20.200.0/24"), ip_network("fd20:0:0:200::/64")),
    "equal": (ip_network("172.20.0.0/24"),),
    "shorter": (ip_network("172.20.0.0/16"),),
}
"""Local networks of host1 that are not the office. The first is on a wire, and the others are Docker networks."""
DOCKER_BRIDGE_ADDRESSES = ("172.20.0.1", "172.20.0.2")
"""The addresses of host1 and of the container on such a Docker network."""

SIGNED_NAME, OFFICE_NAME = "wiki.example.com", "nas.office.lan"
RESOLVER = ip_address("192.0.2.254")
"""The public resolver of all hosts."""

MESH_KINDS = ("host", "pod", "docker", "device")


@dataclass(frozen=True)
class End:
    """Something that sends or receives packets."""

    name: str
    kind: str
    """One of MESH_KINDS, or one of these:

    - `office`, `outside`: a machine in the office or on the internet
    - `gateway`: a host's address in the office
    - `neighbor`, `bridged`: a machine or a Docker container in one of the OVERLAPS
    - `on-link`: a neighbour on the hosts' wire, which uses host1 as its router
    - `private`: what host1 must hide from that neighbour, such as a container's bridge address
    - `vpn`: a machine behind an interface that its host got while the agent ran
    - `unattached`: a container on Docker's default bridge
    - `removed`: a device that was removed, but keeps sending
    """
    addresses: tuple = field(hash=False)
    host: str | None = None
    """The host that carries it."""
    label: str | None = None
    container: "End | None" = None
    """For a bridge address: the container that has it."""

    @property
    def in_mesh(self):
        return self.kind in MESH_KINDS


@dataclass(frozen=True)
class Policy:
    """Each direction is None if it is unrestricted, and otherwise lists the allowed labels, hosts and networks."""

    subject: str
    """A label, or `host:NAME` or `host:*`."""
    ingress: tuple | None = None
    egress: tuple | None = None
    protocol: str | None = None
    """Limits the rules to PORT of this protocol."""


@dataclass(frozen=True)
class MeshFile:
    policies: tuple = ()
    routes: dict = field(default_factory=dict)
    """The gateways of each network."""
    has_dns: bool = False
    """Whether the office resolves its own domain, and SIGNED_NAME leads to db."""


@dataclass
class Host:
    config: MeshFile = field(default_factory=MeshFile)
    """The last revision that the host has received."""
    is_running: bool = True
    is_down: bool = False
    """Whether `down` has also removed its tunnels."""
    is_flushed: bool = False
    """Whether a flush has removed its tables, and no agent has restored them yet."""
    was_flushed: bool = False
    """Whether that has happened since its boot."""
    is_exposed: bool = False
    has_vpn: bool = False
    pushed: dict = field(default_factory=dict)
    """The networks for which it has got a route through the wire's router, under the name of their kind."""
    is_cut_off: bool = False
    is_expired: bool = False
    """Whether it is ephemeral, and its lease has ended."""
    is_udp_blocked: bool = False
    is_disk_full: bool = False
    has_lan: bool = False
    """Whether it has a working link into the office."""
    files: tuple = ()
    """The names of its state files that have a copy."""
    overlap: str | None = None
    firewalls: dict = field(default_factory=dict)
    """For each hook with a chain that drops by default: whether the remedy of `status` was applied to it."""
    last_gateways: dict = field(default_factory=dict)
    """For each network: the gateways that worked when the agent last ran."""


@dataclass
class Device:
    host: str
    has_internet: bool = False
    is_away: bool = False


@dataclass(frozen=True)
class Obstacle:
    """The reason why packets do not arrive."""

    cause: str
    codes: tuple = ()
    """If the packets should arrive: the problems of which `status` must report one, on one of `hosts`."""
    hosts: tuple = ()
    excuse: str | None = None
    """The words with which `why` may admit that it cannot see this obstacle."""
    stops_only_replies: bool = False


UNSPECIFIED = Obstacle("the documentation leaves the outcome open")
_NO_SERVER = Obstacle("the packets go to another machine, or to none", excuse="is outside the mesh")
_UNREACHABLE = ("peer-unreachable", "no-tunnel", "no-gateway", "target-unreachable")


def _is_partner(network):
    """Whether gateways reach the network through their default route."""
    return network.network_address in WIDE_PARTNER


def _admits(policies, direction, peer, address, protocol):
    """Rules see mesh ends by their labels, and all other servers by their addresses."""
    labels = ("host:*", f"host:{peer.name}") if peer.kind == "host" else (peer.label,)
    return any(
        entry in labels if isinstance(entry, str) else direction == "egress" and address in entry
        for policy in policies
        if policy.protocol in (None, protocol)
        for entry in getattr(policy, direction)
    )


def entrance_of(end):
    """Return the host to which an end sends its packets for the mesh."""
    return end.host or {"outside": "host1", "on-link": "host1", "office": "host2"}.get(end.kind)


@dataclass
class Model:
    hosts: dict = field(default_factory=dict)
    devices: dict = field(default_factory=dict)
    mesh_file: MeshFile = field(default_factory=MeshFile)
    names: dict = field(default_factory=dict)
    """The IPv4 address for each name that was added."""
    lost: set = field(default_factory=set)
    """The names of the containers and devices whose addresses other hosts have taken over."""

    def settle(self):
        """Let each host learn what it can."""
        for host in self.hosts.values():
            if host.is_running and not host.is_cut_off:
                host.config = self.mesh_file
        for name, host in self.hosts.items():
            if host.is_running:
                host.last_gateways = {network: self._working(name, network) for network in host.config.routes}

    @property
    def is_whole(self):
        """Whether all agents run and reach each other."""
        return all(host.is_running and not host.is_cut_off for host in self.hosts.values())

    @property
    def is_healthy(self):
        """Whether nothing is wrong that `status` could report."""
        return self.is_whole and not any(
            host.is_disk_full
            or host.is_udp_blocked
            or "mesh" in host.pushed
            or False in host.firewalls.values()
            or host.overlap in ("equal", "shorter")
            or (name in GATEWAYS and not host.has_lan)
            for name, host in self.hosts.items()
        )

    def obstacle(self, client, server, address, protocol):
        """Return why the packets of `client` do not reach this address of `server`, or None if they do."""
        if self._needs_tables(client, server):
            return UNSPECIFIED
        if obstacle := self._from_outside(client, server):
            return obstacle
        if not client.in_mesh and server.in_mesh:
            return next(self._policies(client, server, address, protocol), None) or self._exposed(client, server)
        if obstacle := self._down(client, server):
            return obstacle
        if self._may_pause(client, server, address):
            return self.prohibition(client, server, address, protocol) or UNSPECIFIED
        found = [
            obstacle
            for rule in (self._policies, self._leases, self._devices, self._path, self._firewalls)
            for obstacle in rule(client, server, address, protocol)
        ]
        # What the operator intends needs no report, whatever else is broken.
        return min(found, key=lambda obstacle: (obstacle is UNSPECIFIED, bool(obstacle.codes)), default=None)

    def prohibition(self, client, server, address, protocol):
        """Return the obstacle that the operator intends, if any. Unlike a failure, it must hold at every moment."""
        if self._needs_tables(client, server):
            return None
        intended = (
            *self._policies(client, server, address, protocol),
            *self._device_reach(client, server, address, protocol),
        )
        return self._from_outside(client, server) or next(
            (found for found in intended if found is not UNSPECIFIED), None
        )

    def _needs_tables(self, client, server):
        """Whether only a table could stop these packets, and a flush has removed it. These are known limits.

        They never include a device, or a container of the flushed host that has rules for this direction.
        """
        name = server.host if server.kind == "vpn" else entrance_of(client)
        if client.in_mesh or client.kind == "removed" or not self.hosts[name].is_flushed:
            return False
        sides = [(client, "egress")]
        # The policies for hosts never govern outsiders.
        if server.kind not in ("host", "gateway"):
            sides.append((server.container or server, "ingress"))
        if any(end.host == name and self._rules(end, direction) for end, direction in sides):
            return False
        # Docker's rules give its containers the host's address. Other hosts accept no other outsider's packets.
        return client.kind == "unattached" or (client.kind != "bridged" and (server.host == name or not server.in_mesh))

    def _from_outside(self, client, server):
        if client.kind == "removed":
            return Obstacle(f"{client.name} was removed")
        if client.kind in ("on-link", "vpn") and not server.in_mesh:
            return Obstacle(f"{client.host or server.host} is not a router for its neighbours")
        if not client.in_mesh and server.in_mesh and not self.hosts[entrance_of(client)].is_exposed:
            return Obstacle("the mesh accepts no connections from outside")
        return None

    def _exposed(self, client, server):
        """The model follows an outsider's packets only to hosts and containers, and only while nothing is broken."""
        # A Docker container replies through its own bridge, which Docker separates from the default one.
        if server.kind == "device" or (client.kind, server.kind) == ("unattached", "docker"):
            return UNSPECIFIED
        # An outsider's flow that began during a flush lacks the NAT that brings such a container's replies back.
        if server.kind == "docker" and self.hosts[server.host].was_flushed:
            return UNSPECIFIED
        return None if self.is_healthy and not any(host.firewalls for host in self.hosts.values()) else UNSPECIFIED

    def _may_pause(self, client, server, address):
        """Whether a flush or a pushed route may stop the packets, although they are allowed."""
        if not server.in_mesh:
            gateways = self.hosts[client.host].config.routes.get(self.route(client.host, address), ())
            if any(self.hosts[name].is_flushed for name in (client.host, *gateways)):
                return True
        for end, other in ((client, (address,)), (server, client.addresses)):
            if end.host is None:
                continue
            is_gated = end.kind == "device" or self._rules(end, "ingress") or self._rules(end, "egress")
            if self.hosts[end.host].is_flushed and is_gated:
                return True
            # Only a running agent overrides a route into the mesh's range.
            pushed = () if self.hosts[end.host].is_running else self.hosts[end.host].pushed.get("mesh", ())
            if any(own in network for own in other for network in pushed):
                return True
        return False

    def _down(self, client, server):
        if not self.hosts[client.host].is_down:
            return None
        if client.kind in ("host", "bridged") and not server.in_mesh:
            return UNSPECIFIED
        return Obstacle(f"{client.host} is down")

    def _leases(self, client, server, address, _protocol):
        for end in (client, server):
            if not end.in_mesh:
                continue
            is_expired = self.hosts[end.host].is_expired
            # Outside the mesh, a host needs no mesh address, and a Docker container uses its bridge for IPv4.
            if not server.in_mesh and (end.kind, address.version) in (("host", 4), ("host", 6), ("docker", 4)):
                continue
            if is_expired or end.name in self.lost:
                codes = ("lease-expired",) if is_expired else ("address-reclaimed", "device-blocked")
                yield Obstacle(f"{end.name} may not use its address", codes, (end.host,))

    def may_query(self, client):
        """Whether the end gets responses from its host's DNS server."""
        if client.name in self.lost:
            return False
        if client.kind == "device":
            return not any(self._device_link(client))
        return not self._rules(client, "egress")

    def is_confidential(self, host, address, *, is_own=False):
        """Whether packets from this host to an address outside the mesh must be encrypted on the wire."""
        network = self.route(host, address)
        if network is None:
            return False
        if _is_partner(network):
            return host not in self.hosts[host].config.routes[network]
        if any(address in office for office in OFFICE):
            # A host in the office answers its neighbours there by its own routes. Its containers have no such excuse.
            return not (is_own and self.hosts[host].has_lan)
        # A gateway follows its own routes to the rest of a wide network.
        return not self._is_inside(host, network)

    def route(self, host, address):
        return next((network for network in self.hosts[host].config.routes if address in network), None)

    def _rules(self, end, direction):
        return self._selecting(end, direction, known_to=end.host)

    def _selecting(self, end, direction, *, known_to):
        subjects = ("host:*", f"host:{end.host}") if end.kind in ("host", "gateway") else (end.label,)
        policies = self.hosts[known_to].config.policies if known_to else ()
        return [policy for policy in policies if policy.subject in subjects and getattr(policy, direction) is not None]

    def _policies(self, client, server, address, protocol):
        for direction, subject, peer in (("egress", client, server), ("ingress", server, client)):
            policies = self._rules(subject, direction)
            is_own_host = direction == "ingress" and client.kind == "host" and client.host == server.host
            # A gateway cannot tell a host from its Docker containers, whose IPv4 packets leave by their bridge.
            is_masqueraded = client.kind == "host" or (client.kind, address.version) == ("docker", 4)
            is_anonymous = subject.kind == "gateway" and client.host != server.host and is_masqueraded
            if (
                not policies
                or is_own_host
                or (not is_anonymous and _admits(policies, direction, peer, address, protocol))
            ):
                continue
            is_governed = subject.kind not in ("host", "gateway") or self._comes_from_mesh(client, server, address)
            if is_governed is None:
                yield UNSPECIFIED
            elif is_governed:
                excuse = "unless it is a Docker container" if is_anonymous else None
                yield Obstacle(f"the {direction} rules of {subject.name} deny it", excuse=excuse)

    def _comes_from_mesh(self, client, server, address):
        """Whether the policies of a host govern these packets, or None if that depends on the choice of a gateway."""
        if not client.in_mesh:
            return entrance_of(client) != server.host
        if server.kind == "host" or client.host == server.host:
            return True
        network = self.route(client.host, address)
        if network is None or self._local(client.host, address):
            return False
        if server.host not in self.hosts[client.host].config.routes[network]:
            return False
        return True if len(self.hosts[client.host].config.routes[network]) == 1 else None

    def _devices(self, client, server, address, protocol):
        for end in (client, server):
            if end.kind == "device":
                yield from self._device_link(end, is_server=end is server)
        yield from self._device_reach(client, server, address, protocol)

    def _device_reach(self, client, server, address, protocol):
        if client.kind != "device":
            return
        if server.kind == "host":
            if not _admits(
                self._selecting(server, "ingress", known_to=client.host), "ingress", client, address, protocol
            ):
                yield Obstacle("a device reaches a host only through a rule")
        elif not server.in_mesh:
            network, local = self.route(client.host, address), self._local(client.host, address)
            is_inside = network is not None and self._is_inside(client.host, network)
            if network is None and server.kind == "outside" and self.devices[client.name].has_internet:
                return
            if network is None or (local and not (is_inside and local == "office")):
                yield Obstacle("a device reaches routed networks, but not its host's own networks")

    def _device_link(self, end, *, is_server=False):
        if self.devices[end.name].is_away:
            yield Obstacle(f"{end.name} is away", excuse="only while it is connected")
        if self.hosts[end.host].firewalls.get("input") is False:
            yield Obstacle(
                f"{end.host} drops the devices' port", ("firewall-drops",), (end.host,), stops_only_replies=is_server
            )

    def _is_inside(self, name, network):
        """Whether the host serves the network, or has all of it on its own link."""
        host = self.hosts[name]
        return host.has_lan and (network in OFFICE or name in host.config.routes[network])

    def _local(self, name, address):
        """Return `office` or `overlap` if the host uses its own link for the address, by the longest prefix."""
        host, network = self.hosts[name], self.route(name, address)
        if host.overlap in ("equal", "shorter") and str(address) in DOCKER_BRIDGE_ADDRESSES:
            return "overlap"
        for kind, prefixes in (("office", OFFICE * host.has_lan), ("overlap", OVERLAPS.get(host.overlap, ()))):
            if any(address in own and (network is None or own.prefixlen >= network.prefixlen) for own in prefixes):
                return kind
        return None

    def _path(self, client, server, address, _protocol):
        if server.in_mesh:
            yield from self._tunnel(client.host, server.host)
            return
        host, network = self.hosts[client.host], self.route(client.host, address)
        local = self._local(client.host, address)
        if local == "overlap":
            if server.kind in ("office", "gateway"):
                is_reported = (
                    network in (OFFICE[0], WIDE_OFFICE[0]) and OVERLAPS[host.overlap][0].prefixlen <= network.prefixlen
                )
                codes = ("route-overlap",) * is_reported
                yield Obstacle("a local network has the address", codes, (client.host,), _NO_SERVER.excuse)
        elif server.kind in ("neighbor", "bridged"):
            yield _NO_SERVER
        elif local is None and network is None:
            if server.kind != "outside" or (client.kind in ("docker", "bridged") and address.version == 6):
                yield Obstacle("no route leads there")
        elif local is None and not (_is_partner(network) and client.host in host.config.routes[network]):
            yield from self._gateways(client.host, network, server)
        if client.kind == "docker" and address.version == 6 and network is None:
            yield Obstacle("Docker containers have only IPv4 outside the mesh and its routes")

    def _tunnel(self, one, other):
        if self.hosts[other].is_down:
            yield Obstacle(f"{other} is down", _UNREACHABLE, (one,))
        elif expired := tuple(name for name in (one, other) if one != other and self.hosts[name].is_expired):
            yield Obstacle(f"the lease of {expired[0]} has ended", ("lease-expired",), expired)
        elif one != other and (self.hosts[one].is_cut_off or self.hosts[other].is_cut_off):
            yield Obstacle(f"{one} and {other} are partitioned", _UNREACHABLE, (one, other))
        elif (
            one != other
            and self.uses_tcp(one, other)
            and not (self.hosts[one].is_running and self.hosts[other].is_running)
        ):
            yield Obstacle(f"the stream between {one} and {other} needs both agents", _UNREACHABLE, (one, other))

    def uses_tcp(self, one, other):
        return self.hosts[one].is_udp_blocked or self.hosts[other].is_udp_blocked

    def _working(self, client, network):
        """Return the gateways through which the client can reach the network."""
        return [
            name
            for name in self.hosts[client].config.routes[network]
            if name != client
            and name in self.hosts[name].config.routes.get(network, ())
            and (_is_partner(network) or self.hosts[name].has_lan)
            and self.hosts[name].firewalls.get("forward") is not False
            and not any(self._tunnel(client, name))
        ]

    def _gateways(self, client, network, server):
        host, working = self.hosts[client], self._working(client, network)
        before = host.last_gateways[network]
        if not host.is_running and host.config.routes != self.mesh_file.routes:
            # Its last gateway may now serve another prefix with the same address.
            yield UNSPECIFIED
        elif not working and server.kind == "gateway" and self.hosts[server.host].firewalls.get("forward") is False:
            # The client keeps its last gateway, which needs no forwarding to answer at its own address.
            yield UNSPECIFIED
        elif not working:
            yield Obstacle("no gateway works", ("no-gateway", "gateway-withdrawn", "lease-expired"), (client,))
        elif not host.is_running and not (before and set(before) <= set(working)):
            yield UNSPECIFIED

    def _firewalls(self, client, server, address, _protocol):
        is_to_host = server.kind in ("host", "gateway")
        is_local = is_to_host and server.host == client.host
        if is_to_host and "input" in self.hosts[server.host].firewalls and not (is_local and client.kind == "host"):
            is_hidden = server.kind == "gateway" and not is_local
            yield Obstacle(f"{server.host} closes its own ports", excuse=_NO_SERVER.excuse if is_hidden else None)
        forwarding = set()
        if client.kind != "host" and not is_local:
            forwarding.add(client.host)
        if server.in_mesh and not is_to_host and not (client.kind == "host" and client.host == server.host):
            forwarding.add(server.host)
        for name in sorted(forwarding):
            is_remedied = self.hosts[name].firewalls.get("forward")
            if is_remedied is False:
                yield Obstacle(f"{name} drops forwarded packets", ("firewall-drops",), (name,))
            elif is_remedied and name == client.host and self._stays_off_the_mesh(client, server, address):
                yield Obstacle(f"{name} forwards only the packets of the mesh")

    def _stays_off_the_mesh(self, client, server, address):
        """Whether the packets pass none of the mesh's interfaces, because they use Docker's own bridge."""
        if client.kind not in ("docker", "bridged") or server.in_mesh or address.version == 6:
            return False
        return self.route(client.host, address) is None or self._local(client.host, address) is not None
