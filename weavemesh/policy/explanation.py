"""Explains for `weavemesh why` whether policies allow a connection to a pod, an address, a domain or a node."""

import asyncio
import shlex
from contextlib import suppress
from ipaddress import IPv4Address, ip_address
from typing import Final

from msgspec.structs import replace

from gossip import PeerName
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged
from weavemesh.base.host_port import DNS_OVER_TLS_PORT, DNS_PORT
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.public_networks import NOT_PUBLIC
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.linux import name_lookup
from weavemesh.linux.firewalls.iptables import DNS_SERVER
from weavemesh.linux.host_view import HostViewer
from weavemesh.linux.internet import non_public_networks
from weavemesh.linux.netlink import conntrack
from weavemesh.linux.resolv_conf import has_route
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.directory.model import INTERNET_LABEL, Entry
from weavemesh.mesh.directory.names import is_dns_name
from weavemesh.mesh.directory.search import AmbiguousName, address_of, entries_called
from weavemesh.mesh.directory.service import Directory
from weavemesh.policy.advice import advised, node_at
from weavemesh.policy.domain_check import DomainCheck, bypass
from weavemesh.policy.domains import learned
from weavemesh.policy.domains.patterns import plain_name
from weavemesh.policy.domains.service import DomainService
from weavemesh.policy.endpoints import Endpoint, Endpoints
from weavemesh.policy.enforce.enforcer import Enforcer
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.host_access import HostAccess
from weavemesh.policy.model import Direction, Domains, Policies
from weavemesh.policy.requests import ConnectionRequest, Decision, Evaluation
from weavemesh.policy.sources import PolicySources

LOOKUP_S: Final = 8.5
"""Timeout for resolving a name. glibc tries the third resolver after 8 s, and API clients wait 10 s for the agent."""
ADDRESSES_MAX: Final = 4
"""Maximum number of a name's addresses that are shown."""
_NO_ADDRESS: Final = IPv4Address(0)
"""Placeholder for a name that resolves to no address. Only rules for all addresses match it."""

_OF_NODE: Final = Decision(None, (), "the node's own firewall decides, because no policy protects a node")


class Explanation:
    """Answers one `weavemesh why` request: whether network policies allow a connection, and why."""

    def __init__(
        self,
        request: ConnectionRequest,
        *,
        own_name: PeerName,
        directory: Directory,
        pool: AddressPool,
        sources: PolicySources,
        endpoints: Endpoints,
        domains: DomainService,
        domain_check: DomainCheck,
        enforcer: Enforcer,
    ) -> None:
        self._request, self._enforcer = request, enforcer
        self._own_name, self._directory, self._pool = own_name, directory, pool
        self._sources, self._policies, self._endpoints = sources, sources.policies, endpoints
        self._domains, self._domain_check = domains, domain_check
        self._hosts = HostAccess(
            (request.protocol, request.port),
            directory=directory,
            sources=sources,
            endpoints=endpoints,
            enforcer=enforcer,
        )
        self._closed: tuple[IPNetwork, ...] | None = None
        """The non-public networks, which a laptop or phone cannot reach even if it was added to the mesh with
        `--internet`.

        None unless the client is such a device.
        """

    async def evaluate(self) -> Evaluation:
        """Return the verdicts of the client's egress rules and the server's ingress rules, with explanations for the
        user.

        Raises UserError if the name of the client or server is unknown.
        """
        client = replace(await self._endpoint(self._request.client), node_labels=self._request.node_labels)
        if not client.is_mesh:
            client = self._endpoints.at(self._endpoints.in_mesh(client.address))
        if client.entry is not None and client.is_device and INTERNET_LABEL in client.entry.labels:
            with suppress(OSError):
                self._closed = await HostViewer(None).ask(non_public_networks, routes=())
        if (name := await self._domain()) is not None:
            return await self._explain_domain(client, name)
        server = replace(await self._endpoint(self._request.server), node_labels=self._request.node_labels)
        client, server = _in_one_family(client, server)
        neighbour = self._directory.bridged().get(server.address)
        if neighbour and server.address in _on_shared_bridges(client.entry, neighbour):
            is_open = Decision(True, (), "policies do not apply between the containers of one bridge")
            return Evaluation(egress=is_open, ingress=is_open, in_mesh=False, notes=())
        name = None if server.is_mesh else self._endpoints.name_asked(client.address, server.address)
        looked_up = self._request.name and plain_name(self._request.name)
        server = replace(server, names=(looked_up, *server.names)) if looked_up else server
        egress = self._decide(client, server, "egress", name=looked_up or name)
        notes = (
            [f"{client.display_name} has got {server.address} for {name}"]
            if name
            else self._node_notes(client, server, egress)
        )
        may_be_service = self._sources.is_node and server.address.is_private and not (server.is_mesh or notes)
        may_be_service &= self._endpoints.gateway(server.address) is None
        if may_be_service:
            service = "if this is the address of a Service, ask about one of its pods instead"
            egress = replace(egress, remedy="; ".join(filter(None, (egress.remedy, service))))
        if egress.allowed is False and not server.is_mesh and self._names_domain(client):
            notes += await self._resolver_notes(client)
        notes += self._bypass_notes(client, server, egress)
        at_host = await self._hosts.ingress(client, server)
        is_own_address = at_host is not None and at_host.allowed is not None and not server.is_mesh
        if not (
            may_be_service or is_own_address or (client.is_device and (self._closed is None or not egress.allowed))
        ):
            notes += self._outside_notes(client, server)
        outside = _OF_NODE if server.node else _outside(server.display_name)
        ingress = at_host or (self._decide(client, server, "ingress") if server.is_mesh else outside)
        notes += self._unconfirmed_notes(client, server) if False in (egress.allowed, ingress.allowed) else ()
        notes += self._remote_notes(client, server, egress, ingress)
        notes += _detour_notes(client, server, egress=egress, ingress=ingress)
        egress = egress if client.is_mesh else _outside(client.display_name)
        return Evaluation(
            egress=egress,
            ingress=ingress,
            in_mesh=client.is_mesh and server.is_mesh,
            notes=tuple(notes),
            may_be_published=self._hosts.may_be_published(client, server, ingress),
        )

    async def ingress_on(self, host: PeerName) -> Decision:
        """Return whether the ingress rules of the requested connection's server allow the connection.

        If the local policies do not apply to that server, use the policies published by the remote host `host`.
        """
        client, server = await self._endpoint(self._request.client), await self._endpoint(self._request.server)
        if (decision := self._decide(client, server, "ingress")).allowed is not None:
            return decision
        policies = await self._sources.published(host)
        return evaluate(policies, client, server, self._request.protocol, self._request.port, "ingress")

    async def _endpoint(self, text: str) -> Endpoint:
        with suppress(ValueError):
            return self._endpoints.at(ip_address(text))
        node = next((node for node in self._policies.nodes if node.name == text and node.addresses), None)
        if node is not None and not await entries_called(self._directory, text):
            return self._endpoints.at(ip_address(node.addresses[0]))
        try:
            return self._endpoints.at(await address_of(self._directory, self._pool, text))
        except AmbiguousName as error:
            error.extend_remedy(f", as in `{await self._unambiguous_command()}`")
            raise

    async def _unambiguous_command(self) -> str:
        """Return the request as a command in which each ambiguous name is replaced by the first of its addresses."""
        request = self._request
        words = ["weavemesh", "why"]
        for text in (request.client, request.server):
            entries = await entries_called(self._directory, text)
            addresses = [str(entry.address) for _, entry in entries]
            words.append(addresses[0] if len(set(addresses)) > 1 else text)
        words.append(f"{request.protocol}/{request.port}" if request.port else request.protocol)
        return shlex.join(words)

    def _decide(self, client: Endpoint, server: Endpoint, direction: Direction, *, name: str | None = None) -> Decision:
        subject = client if direction == "egress" else server
        if direction == "ingress" and self._is_host_of(client, server):
            return Decision(True, (), f"a host can always connect to its own {WORKLOAD}s")
        host = self._deciding_host(subject)
        policies = self._policies if host is None else self._sources.enforced_on(host)
        if isinstance(policies, str):
            return self._unknown(subject, policies)
        if self._enforcer.is_failing and subject.entry in self._directory.pods().values():
            return Decision(None, (), "this host cannot apply its policies", "see `weavemesh status`")
        if direction == "egress" and client.is_device:
            if self._request.port == DNS_PORT and server.address.version == 4 and self._is_host_of(server, client):
                server = Endpoint(ip_address(DNS_SERVER), is_resolver=True)
            elif host and not server.is_mesh:
                if not self._endpoints.is_routed_on(host, server.address):
                    return self._unknown(client, "decides by its own routes where devices may connect")
            elif not self._is_open_to_devices(server, is_local=host is None):
                return self._closed_to_device(client, server)
        return self._by_rules(policies, client, server, direction, name=name)

    def _by_rules(
        self, policies: Policies, client: Endpoint, server: Endpoint, direction: Direction, *, name: str | None
    ) -> Decision:
        host = self._deciding_host(client if direction == "egress" else server)
        port = self._request.protocol, self._request.port
        if host:
            # This host's resolvers, and the responses that its pods got, allow nothing on another host.
            server = replace(server, names=(name,) if name else (), is_resolver=False)
        decision = evaluate(policies, client, server, *port, direction)
        if host and not decision.allowed:
            domains = tuple(domain for policy in policies.policies for domain in policy.domains)
            resolved = replace(server, names=domains, is_resolver=True)
            if evaluate(policies, client, resolved, *port, direction).allowed:
                return self._unknown(client, "alone knows the addresses that its domain rules allow")
        if direction == "egress":
            decision = advised(decision, policies, (client, server), port, name=name)
        config = self._sources.config_of(host) if host else None
        if not decision.allowed and (config.only_observes if config else not self._enforcer.is_enforced):
            decision = replace(
                decision, sentence=f"{decision.sentence}, but with `--policy observe` nothing is dropped"
            )
        return decision

    def _closed_to_device(self, client: Endpoint, server: Endpoint) -> Decision:
        """Say why a device cannot reach this server."""
        device = client.display_name
        to_container = "point the site's name to its container under `names` in the mesh file"
        if server.is_mesh:
            return Decision(
                False, (), f"{device} is a device, and no known {WORKLOAD} has the address {server.address}"
            )
        if self._endpoints.is_routed(server.address):
            sentence = f"this host does not use its route for {server.address}, so its devices cannot either"
            return Decision(False, (), sentence, "see `weavemesh route list`")
        if self._closed is None:
            sentence = f"{device} is a device without --internet, and no route of the mesh leads to {server.address}"
            return Decision(False, (), sentence)
        if any(server.address in network for network in NOT_PUBLIC):
            sentence = f"{server.address} is not a public address, so --internet does not open it"
            remedy = f"add a route to its network or, for a site on the device's host, {to_container}"
            return Decision(False, (), sentence, remedy)
        sentence = f"{server.address} belongs to the device's host or its LAN, which --internet does not open"
        return Decision(False, (), sentence, to_container)

    def _is_open_to_devices(self, server: Endpoint, *, is_local: bool) -> bool:
        if not server.is_mesh:
            is_public = self._closed is not None and not any(server.address in closed for closed in self._closed)
            is_routed = self._endpoints.is_routed(server.address)
            return self._endpoints.leads_to_network(server.address) if is_routed else is_public
        is_dns = is_local and server.is_resolver and self._request.port == DNS_PORT
        return is_dns or server.entry is not None

    def _is_host_of(self, host: Endpoint, pod: Endpoint) -> bool:
        if host.entry is None or pod.entry is None:
            return False
        return host.entry.kind == "host" != pod.entry.kind and self._host_of(host) == self._host_of(pod)

    def _deciding_host(self, subject: Endpoint) -> PeerName | None:
        """Return the other host whose policies apply to an end, or None if those of this host give the answer."""
        user = self._directory.user(subject.address)
        if user is None or user[1].kind == "host":
            return None
        host, entry = user
        clusters = self._directory.clusters
        if host == self._own_name or (entry.kind == "pod" and clusters.own and clusters.of(host) == clusters.own):
            # All nodes of a cluster have the same policies, so this host can decide.
            return None
        return host

    def _unknown(self, subject: Endpoint, reason: str) -> Decision:
        host = self._host_of(subject) or self._own_name
        name = self._display_name(host)
        everywhere = "`kubectl weavemesh`" if self._sources.is_node else "`--on all`"
        if self._directory.clusters.is_foreign(host):
            everywhere += " in its cluster"
        sentence = f"{subject.display_name} runs on {name}, which {reason}"
        is_alike = self._sources.is_node == bool(self._directory.clusters.of(host))
        return Decision(None, (), sentence, f"run the same command on {name}" + f", or with {everywhere}" * is_alike)

    def _display_name(self, host: PeerName) -> str:
        return self._directory.display_name(host)

    def _unconfirmed_notes(self, *ends: Endpoint) -> list[str]:
        hosts = filter(None, dict.fromkeys(map(self._host_of, ends)))
        return [
            f"no Node object confirms that {self._display_name(host)} belongs to this cluster, "
            "so no selector allows its pods"
            for host in filter(self._directory.clusters.is_unconfirmed, hosts)
        ]

    def _node_notes(self, client: Endpoint, server: Endpoint, egress: Decision) -> list[str]:
        """If the server is a Kubernetes node, return sentences for the user that say so.

        They also name each other address of the node for which the egress verdict would differ.
        """
        if (node := node_at(self._policies, server)) is None:
            is_outside = server.node and not server.is_mesh
            return [f"{server.address} is an address of the node {server.node}"] if is_outside else []
        notes = [f"{server.address} is an address of the node {node.name}"]
        for address in node.addresses:
            end = replace(self._endpoints.at(ip_address(address)), node_labels=server.node_labels)
            other = self._decide(client, end, "egress")
            if other.allowed != egress.allowed:
                notes.append(f"to its address {address}, {other.line('egress')}")
        return notes

    def _bypass_notes(self, client: Endpoint, server: Endpoint, egress: Decision) -> list[str]:
        """Return a note if the connection takes a route that bypasses the client's egress policies."""
        idents = (ident for ident, pod in self._directory.pods().items() if pod == client.entry)
        if server.is_mesh or server.address.is_link_local or not egress.policies or client.entry is None:
            return []
        problem = bypass(next(idents, ""), client.entry)
        return [f"but {problem}"] if problem else []

    def _remote_notes(self, client: Endpoint, server: Endpoint, *decisions: Decision) -> list[str]:
        """Return a note if a container on another host may have a way around a denial."""
        host = self._deciding_host(client)
        if host is None or client.is_device or all(decision.allowed is not False for decision in decisions):
            return []
        ways = f"a shared bridge or another network that takes {client.display_name} around the policies"
        is_near = not server.is_mesh or self._deciding_host(server) == host
        return [f"only `why` on {self._display_name(host)} can show {ways}"] if is_near else []

    def _outside_notes(self, client: Endpoint, server: Endpoint) -> list[str]:
        """If the client or server is outside the mesh, return sentences that tell the user how the packets would be
        routed.
        """
        if not client.is_mesh:
            return self._outside_client_notes(client, server)
        if notes := self._far_node_notes(client, server):
            return notes
        if server.is_mesh or self._endpoints.is_routed(server.address):
            # Nothing needs to be said about a server in the mesh or in a routed network, because
            # `weavemesh.operations.status.why` explains the path to it.
            return []
        no_tunnel = f"no tunnel carries packets to {server.address}, even if it is behind another host"
        if (host := self._host_of(client)) != self._own_name:
            no_tunnel = f"this host knows no gateway for packets to {server.address}"
            return [f"{no_tunnel}; they follow the routes of {self._display_name(host) if host else 'their host'}"]
        if has_route([str(server.address)]):
            return [f"{no_tunnel}; they follow the routes of this host"]
        return [f"{no_tunnel}, and this host has no route to it, so they do not arrive"]

    def _far_node_notes(self, client: Endpoint, server: Endpoint) -> list[str]:
        """Return a sentence if `--node-network` may carry the packets, which it does in spite of any route."""
        if server.is_mesh or (host := self._host_of(client)) is None:
            return []
        if host != self._own_name:
            if not (server.node and self._endpoints.has_node_routes()) or self._directory.clusters.is_foreign(host):
                return []
            name = self._display_name(host)
            return [f"only {name} knows whether it sends these packets through a tunnel; run the same command there"]
        if (to_node := self._endpoints.node_route(server.address)) is None:
            return []
        if client.node and self._endpoints.is_api_server(server.address, self._request.port):
            to_node += ", unless --api-server is this address or is not set"
        return [to_node]

    def _outside_client_notes(self, client: Endpoint, server: Endpoint) -> list[str]:
        notes = []
        ways = "a host that has run `weavemesh expose`"
        is_here = self._host_of(server) == self._own_name
        if (self._endpoints.is_tunnelled if is_here else self._endpoints.is_routed)(client.address):
            notes.append(
                f"{client.address} is in a routed network, so published ports do not answer it on the hosts that reach "
                "it through a gateway"
            )
        else:
            ways = f"a published port, a Kubernetes Service, or {ways}"
        if not server.is_mesh:
            return ["both ends are outside the mesh, so it does not carry their packets", *notes]
        return [f"packets from outside the mesh do not arrive, except through {ways}", *notes]

    def _host_of(self, end: Endpoint) -> PeerName | None:
        user = self._directory.user(end.address)
        return None if user is None else user[0]

    # Domains

    async def _domain(self) -> str | None:
        """Return the server's name if it is a DNS name outside the mesh, and None otherwise."""
        text, name = self._request.server, plain_name(self._request.server)
        is_of_mesh = name.endswith(f".{self._directory.domain}") or any(
            node.name == text for node in self._policies.nodes
        )
        if "." not in name or not is_dns_name(name) or name.rpartition(".")[2].isdigit() or is_of_mesh:
            return None
        return None if self._pool.address_of(text) or await entries_called(self._directory, text) else name

    def _unresolved(self, error: OSError) -> UserError:
        sentence = (
            f"nothing in the mesh is called {self._request.server!r}, and this host finds no address for it in DNS"
        )
        remedy = "check the name; `weavemesh ps --all` shows those of the mesh"
        if name_lookup.is_temporary(error):
            return UserError(f"{sentence}: no name server answers", remedy=f"try again, or {remedy}")
        return UserError(sentence, remedy=remedy)

    async def _explain_domain(self, client: Endpoint, name: str) -> Evaluation:
        known = await asyncio.to_thread(_addresses_of, self._domains.sets.learned.records(), name)
        names_domain = self._names_domain(client, name)
        try:
            addresses = known or await _look_up(name)
        except OSError as error:
            if not names_domain:
                raise self._unresolved(error) from None
            addresses = []
        ends = [self._endpoints.at(address) for address in addresses or [_NO_ADDRESS]]
        ends = [replace(end, names=(name, *end.names)) for end in ends]
        decisions = [self._decide(client, end, "egress", name=name) for end in ends]
        server, egress = min(zip(ends, decisions, strict=True), key=lambda pair: bool(pair[1].allowed))
        listed = abridged(addresses, at_most=ADDRESSES_MAX)
        notes = [f"{name} has {'the address' if len(addresses) == 1 else 'the addresses'} {listed}"]
        if not addresses:
            notes = [f"this host finds no address for {name}"]
        elif len({decision.allowed for decision in decisions}) > 1:
            allowed = [end.address for end, decision in zip(ends, decisions, strict=True) if decision.allowed]
            notes[0] += f"; the answer above is for {server.address}, and others of them are allowed"
            notes[0] += f": {abridged(allowed, at_most=ADDRESSES_MAX)}" if allowed else ""
        if names_domain and egress.allowed:
            notes = await self._lookup_notes(client, name, known=listed if known else None, notes=notes)
        notes += self._bypass_notes(client, server, egress)
        notes += self._remote_notes(client, server, egress)
        is_own = self._host_of(client) == self._own_name
        if is_own and (gateway := self._endpoints.gateway(server.address)):
            notes.append(f"packets to {server.address} go through the gateway {gateway}")
        elif addresses and is_own and not has_route([str(address) for address in addresses]):
            notes.append(f"this host has no route to {name}, so packets do not arrive")
        ingress = await self._hosts.ingress(client, server) or (
            self._decide(client, server, "ingress") if server.is_mesh else _outside(name)
        )
        address = str(server.address) if addresses else None
        egress = egress if client.is_mesh else _outside(client.display_name)
        return Evaluation(egress=egress, ingress=ingress, in_mesh=False, notes=tuple(notes), address=address)

    async def _lookup_notes(self, client: Endpoint, name: str, *, known: str | None, notes: list[str]) -> list[str]:
        """Return sentences that tell the user whether an allowed domain has been resolved yet, and what might prevent
        that.

        `known` lists the IP addresses that pods have already resolved for the domain, if there are any.
        """
        user = self._directory.user(client.address)
        if user is not None and user[0] != self._own_name:
            host = self._display_name(user[0])
            notes = [*notes, f"to see what {client.display_name} has looked up, run the same command on {host}"]
        elif known:
            notes = [f"{WORKLOAD}s here got {known} for {name}; other addresses are allowed once resolved"]
        else:
            waiting = f"no trusted resolver has answered {client.display_name} for this name yet"
            notes = [*notes, f"{waiting}; its addresses are allowed with the first answer"]
        return notes + await self._resolver_notes(client)

    def _names_domain(self, client: Endpoint, name: str | None = None) -> bool:
        """Return whether a policy that selects the client names this domain, or any domain if `name` is None."""
        selecting = [] if client.entry is None else self._policies.selecting(client.entry)
        return any(Domains(policy.domains).matches(name) if name else policy.domains for policy in selecting)

    async def _resolver_notes(self, client: Endpoint) -> list[str]:
        """Return the reasons why the agent might not learn the IP addresses of domains that the client looks up."""
        assert client.entry is not None, "a policy selects it"
        if self._deciding_host(client):
            return []
        notes = [str(problem) for problem in await self._domain_check.denied_queries([client.entry])]
        asked: set[IPAddress] = set()
        with suppress(OSError):
            asked = await asyncio.to_thread(_queried_resolvers, client.address)
        trusted = {*self._domains.resolvers, *map(ip_address, self._sources.resolvers)}
        if others := sorted(map(str, asked - trusted)):
            better = " or ".join(sorted(map(str, trusted))[:ADDRESSES_MAX]) or "one that the host names"
            notes.append(
                f"{client.display_name} has asked the resolver {others[0]}, "
                f"whose responses are ignored; let it ask {better}"
            )
        return notes


def _in_one_family(client: Endpoint, server: Endpoint) -> tuple[Endpoint, Endpoint]:
    """Return both ends with their IPv6 addresses if one was given by that. A name is resolved to IPv4."""
    if client.address.version == server.address.version or not (client.mesh_addresses and server.mesh_addresses):
        return client, server
    return replace(client, address=client.mesh_addresses[1]), replace(server, address=server.mesh_addresses[1])


def _on_shared_bridges(client: Entry | None, server: Entry) -> list[IPAddress]:
    """Return the server's addresses on the bridges over which the client can reach it."""
    subnets = {interface.network for interface in client.bridged} if client else set()
    isolated = server.description.isolated if server.description else ()
    return [
        interface.ip for interface in server.bridged if interface.network in subnets and str(interface) not in isolated
    ]


def _detour_notes(client: Endpoint, server: Endpoint, *, egress: Decision, ingress: Decision) -> list[str]:
    """Return warnings if policies deny a connection to a local container that can still be reached in another way."""
    if server.entry is None or server.entry.description is None or False not in (egress.allowed, ingress.allowed):
        return []
    name, description = server.display_name, server.entry.description
    notes = [
        f"but both are on one bridge, where policies do not apply: {name} has {address} there"
        for address in _on_shared_bridges(client.entry, server.entry)[:1]
    ]
    if ingress.allowed is False:
        if description.bridged:
            notes.append(f"if {name} has published ports, they stay open: ingress rules do not apply to them")
        notes += (
            f"{name} is also in the network {network}, where ingress rules do not apply"
            for network in description.unfiltered[:1]
        )
    return notes


def _outside(name: str) -> Decision:
    """Return a decision that neither allows nor denies, for a client or server outside the mesh, whose firewall is
    unknown.
    """
    return Decision(None, (), f"{name} is outside the mesh")


def _addresses_of(records: learned.Records, name: str) -> list[IPAddress]:
    """Return the IP addresses that local pods have resolved for an allowed domain name, most recent first."""
    named = (pair for of_pod in records.values() for pair in of_pod.items() if name in pair[1].names)
    latest = sorted(named, key=lambda pair: -pair[1].asked_at)
    return [ip_address(packed) for packed in dict.fromkeys(packed for packed, _ in latest)]


async def _look_up(name: str) -> list[IPAddress]:
    """Resolve a name with the host's resolvers. Raises OSError if that fails.

    Unlike a lookup by a pod, this does not add the resulting IP addresses to the firewall.
    """
    return [ip_address(sockaddr[0]) for _, sockaddr in await name_lookup.addresses(f"{name}.", timeout_s=LOOKUP_S)]


def _queried_resolvers(pod: IPAddress) -> set[IPAddress]:
    """Return the DNS servers that the pod has recently queried over IPv4 or IPv6, according to conntrack.

    Raises OSError if the conntrack table cannot be read.
    """
    dns_ports = (DNS_PORT, DNS_OVER_TLS_PORT)
    questions = conntrack.connections(
        lambda connection: connection.client[-4:] == pod.packed[-4:] and connection.target_port in dns_ports
    )
    return {ip_address(connection.target) for connection in questions}
