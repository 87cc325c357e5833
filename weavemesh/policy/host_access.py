"""Explains for `weavemesh why` whether the policies for hosts allow a connection, or why they do not apply to it."""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from ipaddress import IPv4Address

from msgspec.structs import replace

from gossip import PeerName
from weavemesh.base.formatting import abridged
from weavemesh.base.types import IPAddress
from weavemesh.linux.firewalls.iptables import DNS_SERVER
from weavemesh.linux.netlink.rtnetlink import LOOPBACK_INDEX, RouteSocket
from weavemesh.mesh.directory.model import DEVICE_LABEL, Entry, PublishedPort
from weavemesh.mesh.directory.service import Directory
from weavemesh.policy.endpoints import Endpoint, Endpoints
from weavemesh.policy.enforce.enforcer import Enforcer
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.model import HostPolicy, Policies
from weavemesh.policy.requests import Decision
from weavemesh.policy.sources import PolicySources


class HostAccess:
    """Decides connections to one port of a host."""

    def __init__(
        self,
        port: tuple[str, int | None],
        *,
        directory: Directory,
        sources: PolicySources,
        endpoints: Endpoints,
        enforcer: Enforcer,
    ) -> None:
        self._port, self._directory, self._own_name = port, directory, directory.own_name
        self._sources, self._policies = sources, sources.policies
        self._endpoints, self._enforcer = endpoints, enforcer

    async def ingress(self, client: Endpoint, server: Endpoint) -> Decision | None:
        """Return the verdict of the server's host, or None unless the server is, or may be, a host."""
        if server.is_host:
            return self._at_host(client, server)
        if server.entry is not None:
            return None
        is_protected = bool(self._protecting(self._own_name))
        if is_protected and await asyncio.to_thread(_is_local, server.address):
            host = self._endpoints.own_host_at(server.address)
            return self._at_own_address(client, host) if host.is_host else None
        return self._at_possible_host(client, server)

    def may_be_published(self, client: Endpoint, server: Endpoint, ingress: Decision) -> bool:
        """Return whether a verdict may not hold, because only the server's host knows its published ports."""
        if not (server.is_host and server.owner != self._own_name and client.is_mesh and self._port[1] is not None):
            return False
        if ingress.allowed:
            return server.owner is not None and self._may_restrict_container(server.owner)
        return ingress.allowed is False and not client.is_device

    def _may_restrict_container(self, peer: PeerName) -> bool:
        """Return whether ingress rules may apply to a container of another host."""
        users = self._directory.users(peer)
        containers = [entry for entry in users if entry.kind == "container" and DEVICE_LABEL not in entry.labels]
        policies = self._sources.enforced_on(peer)
        if isinstance(policies, str):
            return bool(containers)
        return any(policy.ingress is not None for entry in containers for policy in policies.selecting(entry))

    def _at_own_address(self, client: Endpoint, host: Endpoint) -> Decision:
        """Decide for an address of this host other than its mesh address."""
        if host.is_mesh or client.owner in (None, self._own_name):
            return self._at_host(client, host)
        if not self._endpoints.is_gateway_for(host.address):
            return self._exempt(host, "packets for this address come from outside the mesh")
        decision = self._at_host(client, host)
        is_container = client.entry is not None and client.entry.kind == "container" and not client.is_device
        as_host = self._at_host(self._as_host(client), host) if is_container else decision
        if as_host.allowed == decision.allowed:
            return decision
        sentence = f"{decision.sentence}, unless it is a Docker container, which has its host's address here"
        return Decision(None, (), sentence, f"connect to the mesh name or address of {host.display_name}")

    def _as_host(self, container: Endpoint) -> Endpoint:
        """Return a container as a routed network sees it if Docker masquerades it."""
        name = self._directory.display_name(container.owner or self._own_name)
        return replace(container, entry=Entry(IPv4Address(0), name, "host"))

    def _at_possible_host(self, client: Endpoint, server: Endpoint) -> Decision | None:
        """Another host does not publish its exposed address, or its addresses in the networks that it routes."""
        if server.is_mesh:
            peer = self._directory.owner(IPv4Address(server.address.packed[-4:]))
        else:
            peer = self._endpoints.gateway_peer(server.address) if client.owner == self._own_name else None
        if peer is None or peer == self._own_name or not (protecting := self._protecting(peer)):
            return None
        name = self._directory.display_name(peer)
        host = replace(server, entry=Entry(IPv4Address(0), name, "host"), owner=peer)
        bridged = client.entry.bridged if client.entry and not server.is_mesh else ()
        if any(interface.version == server.address.version for interface in bridged):
            client = self._as_host(client)
        if evaluate(self._policies, client, host, *self._port, "ingress").allowed:
            return None
        sentence = f"if {server.address} is an address of {name} itself, no rule of {_names(protecting)} allows it"
        return Decision(
            None, (), sentence, f"run the same command on {name}" + ", or with `--on all`" * (not server.is_mesh)
        )

    def _at_host(self, client: Endpoint, host: Endpoint) -> Decision:
        assert host.owner is not None, "it has an entry"
        if host.is_node and not client.is_device and self._policies.protecting(host.owner):
            return Decision(True, (), f"policies for hosts do not apply to the Kubernetes node {host.display_name}")
        if self._protecting(host.owner):
            if decision := self._published(client, host):
                return decision
            if not client.is_mesh:
                return self._from_outside(client, host)
        # A device's own host lets its packets pass only if a rule admits them, whatever the other host enforces.
        first = self._by_policies_of(client.owner, client, host) if client.is_device and client.owner else None
        if first is not None and (first.allowed is False or host.is_node):
            return first
        pod, port = self._publisher(host)
        if pod is not None and _is_forwarded_by_agent(pod) and self._policies.selecting(pod):
            return self._left_to(pod, client, port)
        config = self._sources.config_of(host.owner)
        if host.owner == self._own_name or (config is not None and config.hosts_fingerprint):
            last = self._by_policies_of(host.owner, client, host)
            return first if first is not None and last.allowed else last
        return first or self._unprotected(client, host, has_stated=config is not None)

    def _unprotected(self, client: Endpoint, host: Endpoint, *, has_stated: bool) -> Decision:
        """Decide for another host that states no policies for hosts."""
        assert host.owner is not None
        if not (protecting := self._protecting(host.owner)):
            return evaluate(Policies(), client, host, *self._port, "ingress")
        if not has_stated:
            return self._unknown(host.owner, "has not stated its policies")
        config = self._sources.config_of(host.owner)
        # While 0.7.0 is adjacent, a host may run it.
        if config is not None and config.hosts_fingerprint is None:
            sentence = f"{host.display_name} runs an older release, which ignores {_names(protecting)}"
            return Decision(True, (), sentence, "upgrade it")
        sentence = f"{host.display_name} does not apply {_names(protecting)}, because it lacks this mesh file"
        return Decision(True, (), sentence, "see `weavemesh status` there")

    def _by_policies_of(self, peer: PeerName, client: Endpoint, host: Endpoint) -> Decision:
        """Decide by the policies for hosts that `peer` enforces."""
        policies, is_enforced = self._policies, self._enforcer.is_enforced
        if peer == self._own_name:
            if self._enforcer.is_failing and host.owner == peer and self._protecting(peer):
                return Decision(None, (), "this host cannot apply its policies", "see `weavemesh status`")
        elif (config := self._sources.config_of(peer)) is None:
            return self._unknown(peer, "has not stated its policies")
        elif config.hosts_fingerprint is None and client.is_device and not client.is_node:
            # While 0.7.0 is adjacent, a device's host may run it.
            sentence = f"{self._directory.display_name(peer)} runs an older release, whose devices reach no host"
            return Decision(False, (), sentence, "upgrade it")
        elif config.hosts_fingerprint and config.hosts_fingerprint != self._sources.without_twins.hosts_fingerprint:
            return self._unknown(peer, "does not apply the same mesh file")
        elif config.fingerprint == "":
            return self._unknown(peer, "cannot apply its policies")
        else:
            policies, is_enforced = policies if config.hosts_fingerprint else Policies(), not config.only_observes
        decision = evaluate(policies, client, host, *self._port, "ingress")
        if decision.allowed or is_enforced or (client.is_device and client.owner == peer):
            return decision
        return replace(decision, sentence=f"{decision.sentence}, but with `--policy observe` nothing is dropped")

    def _from_outside(self, client: Endpoint, host: Endpoint) -> Decision:
        """An outsider enters a tunnel only on an exposed host, which gives it the exposed address."""
        assert host.owner is not None
        exposed = self._endpoints.exposed_address(host.address.version)
        if host.owner == self._own_name:
            if not host.is_mesh:
                return self._exempt(host, f"{client.address} is outside the mesh")
            if not self._endpoints.is_tunnelled(client.address):
                return self._exempt(host, f"{client.address} is outside the mesh, unless it enters on another host")
        if exposed is None or host.owner == self._own_name:
            sentence = f"{host.display_name} sees {client.address} at the address of the host on which it enters"
            return Decision(None, (), sentence, "run the same command on the exposed host")
        decision = self._at_host(self._endpoints.at(exposed), host)
        remedy = decision.remedy
        if decision.policies and not decision.allowed:
            ports = ", without ports," if self._port[1] is None else f" and {self._port[0]}/{self._port[1]}"
            network = f"{self._endpoints.exposed_address(4)}/32"
            remedy = f"add an ingress rule for the network {network}{ports} to {decision.policies[0]}"
            remedy += "; it admits all that enter through this host"
        return replace(decision, sentence=f"it has the exposed address {exposed}; {decision.sentence}", remedy=remedy)

    def _published(self, client: Endpoint, host: Endpoint) -> Decision | None:
        """Decide for a port of this host that leads to a container."""
        # Another host's device needs a rule for the port, because its own host cannot know that it is published.
        if host.owner != self._own_name or (client.is_device and client.owner != self._own_name and host.is_mesh):
            return None
        pod, port = self._publisher(host)
        if pod is None and not self._target_port(self._enforcer.proxied, host.address):
            return None
        if pod is not None and _is_forwarded_by_agent(pod):
            return self._left_to(pod, client, port)
        reason = f"{pod.display_name if pod else 'a container'} publishes this port"
        if not (client.is_device and host.is_mesh):
            return self._exempt(host, reason)
        # Over IPv6, Docker's proxy is a process of the host, so a rule can admit the device.
        sentence = f"{reason}, and a device cannot connect to its own host's published ports over IPv4"
        return Decision(False, (), sentence, "connect to the container itself") if host.address.version == 4 else None

    def _publisher(self, host: Endpoint) -> tuple[Entry | None, int]:
        """Return the local container that publishes the port at this address, if any, and its own port."""
        for pod in self._directory.pods().values() if host.owner == self._own_name else ():
            if pod.description and (port := self._target_port(pod.description.published, host.address)):
                return pod, port
        return None, 0

    def _left_to(self, pod: Entry, client: Endpoint, port: int) -> Decision:
        sentence = f"{pod.display_name} publishes this port, so its own policies apply instead"
        question = f"`weavemesh why {client.address} {pod.address} {self._port[0]}/{port}`"
        return Decision(None, (), sentence, f"see {question}")

    def _target_port(self, ports: Iterable[PublishedPort], address: IPAddress) -> int | None:
        """Return the container's port to which one of these published ports leads the connection, if any."""
        (protocol, number), addresses = self._port, (str(address), "0.0.0.0" if address.version == 4 else "::")
        for published in ports:
            offset = (number or 0) - published.host_port
            if published.protocol == protocol and 0 <= offset < published.count and published.host_address in addresses:
                return published.port + offset
        return None

    def _exempt(self, host: Endpoint, reason: str) -> Decision:
        return Decision(True, (), f"the policies for {host.display_name} do not apply, because {reason}")

    def _protecting(self, peer: PeerName) -> Sequence[HostPolicy]:
        return () if self._directory.clusters.of(peer) else self._policies.protecting(peer)

    def _unknown(self, peer: PeerName, reason: str) -> Decision:
        name = self._directory.display_name(peer)
        everywhere = ", or with `--on all`" * (not self._sources.is_node)
        return Decision(None, (), f"{name} {reason}", f"run the same command on {name}{everywhere}")


def _is_forwarded_by_agent(pod: Entry) -> bool:
    """Return whether a container's published ports lead to its mesh address, where its ingress rules apply."""
    return pod.description is not None and not pod.description.engine_forwards_ports


def _names(policies: Sequence[HostPolicy]) -> str:
    return abridged(sorted(policy.name for policy in policies), at_most=3)


def _is_local(address: IPAddress) -> bool:
    """Return whether this host itself receives a container's packets for an address."""
    if str(address) == DNS_SERVER:
        return True
    with suppress(OSError), RouteSocket() as netlink:
        return not address.is_loopback and netlink.index_towards(address) == LOOPBACK_INDEX
    return False
