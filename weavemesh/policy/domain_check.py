"""Finds pods for which egress rules cannot work as intended.

Rules that allow domain names have no effect if the pod's DNS queries fail, and no rule applies to packets that bypass
the mesh.
"""

import asyncio
import json
import shlex
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from ipaddress import IPv4Address, ip_address, ip_network
from itertools import filterfalse
from math import inf
from typing import Final

from msgspec.structs import replace

from weavemesh.base.formatting import abridged
from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress
from weavemesh.linux.netlink import conntrack
from weavemesh.mesh.directory.model import Entry, NamedPort
from weavemesh.mesh.directory.service import Directory
from weavemesh.policy import codes, model
from weavemesh.policy.domains.node_dns_cache import cache_addresses
from weavemesh.policy.domains.service import DomainService
from weavemesh.policy.endpoints import Endpoint, Endpoints
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.requests import Decision
from weavemesh.policy.sources import PolicySources
from weavemesh.policy.stable_labels import stable_labels

SEARCH_INTERVAL_S: Final = 60.0
"""Minimum interval between searches for the cluster's DNS pods. With 1,000 nodes, a search can take a second."""
BYPASSES_MAX: Final = 3
"""Maximum number of containers to report for bypassing their egress rules."""
UNANSWERED_S: Final = 1.0
"""Age at which a DNS query without a response is considered unanswered."""
_WITHOUT_DEFAULT_ROUTE: Final = "attached/"
"""Ident prefix of containers that were attached manually without `--default-route`."""
DNS_NAMESPACES: Final = ("kube-system", "openshift-dns")
"""The namespaces in which Kubernetes distributions run the cluster's DNS."""
_USUAL_LABELS: Final = {"k8s-app": "kube-dns"}

Nameservers = tuple[IPAddress, ...] | None
"""The DNS servers that a pod uses, limited to those whose responses the agent trusts when it enforces policies.

None means the cluster's DNS or, outside Kubernetes, any server that the agent trusts.
"""


class DomainCheck:
    """Checks that domain rules and other egress rules can take effect for the pods of this host.

    In Kubernetes, policies apply after a Service address has been translated to a pod address. DNS queries are
    therefore evaluated as connections to a pod behind the DNS Service.
    """

    def __init__(
        self, directory: Directory, sources: PolicySources, endpoints: Endpoints, domains: DomainService
    ) -> None:
        self._directory, self._sources, self._endpoints, self._domains = directory, sources, endpoints, domains
        self._dns_pod: Entry | None = None
        self._searched_at = -inf

    async def problems(self) -> list[Problem]:
        """Return the problems that make egress rules ineffective for the pods of this host."""
        return self.bypasses() + await self.denied_queries(self._directory.pods().values())

    def bypasses(self) -> list[Problem]:
        """Return problems for the containers whose traffic can bypass their egress rules."""
        problems = []
        for ident, pod in self._directory.pods().items():
            if (problem := bypass(ident, pod)) is None:
                continue
            selecting = self._sources.policies.selecting(pod)
            # The agent knows for certain whether a container with a description has a route around the mesh. For other
            # containers, report a bypass only if their policies allow domain names.
            is_certain = pod.description is not None
            if any(policy.egress is not None if is_certain else policy.domains for policy in selecting):
                problems.append(problem)
        return problems[:BYPASSES_MAX]

    async def denied_queries(self, pods: Iterable[Entry]) -> list[Problem]:
        """Return the DNS problems that keep these pods from reaching the domain names that their policies allow.

        A policy may deny a pod's DNS queries, or the pod may use a resolver that is untrusted or does not respond.
        """
        policies, pods = self._sources.policies, list(pods)
        alike: dict[tuple[tuple[str, ...], Nameservers], list[Entry]] = {}
        for pod in pods:
            selecting = policies.selecting(pod)
            if any(policy.domains for policy in selecting) and not policies.undecided(pod):
                alike.setdefault((tuple(policy.name for policy in selecting), self._nameservers(pod)), []).append(pod)
        denied: dict[tuple[tuple[str, ...], Nameservers], list[Entry]] = {}
        ignored: list[str] = []
        for (_, nameservers), same in alike.items():
            if nameservers == ():
                ignored += [pod.display_name for pod in same]
            elif decision := await self._denial(policies, same[0], nameservers):
                denied.setdefault((decision.policies, nameservers), []).extend(same)
        problems = [self._problem(policies, *key, same) for key, same in denied.items()]
        problems += await self._silent_former_resolvers(pods)
        return [*problems, _ignored(ignored)] if ignored else problems

    async def _silent_former_resolvers(self, pods: Sequence[Entry]) -> list[Problem]:
        """Return a problem if the DNS queries of a pod in `pods` go unanswered because its resolver is out of date.

        A container keeps the resolvers that it started with, even after the host has switched to others.
        """
        addresses = {pod.address for pod in pods}
        former = {pod.address: (pod, servers) for pod, servers in self._domains.outdated if pod.address in addresses}
        queries: list[conntrack.Connection] = []
        with suppress(OSError):
            if former:
                queries = await asyncio.to_thread(conntrack.connections, lambda query: query.target_port == DNS_PORT)
        answered: set[IPAddress] = set()
        unanswered: dict[IPAddress, tuple[str, IPAddress]] = {}
        for query in queries:
            client = IPv4Address(self._endpoints.in_mesh(ip_address(query.client)).packed[-4:])
            if client not in former:
                continue
            pod, servers = former[client]
            if query.is_answered:
                answered.add(client)
            elif ip_address(query.target) in servers and time.time() - (query.started_at or 0) > UNANSWERED_S:
                unanswered[client] = pod.display_name, ip_address(query.target)
        failing = sorted((pair for client, pair in unanswered.items() if client not in answered), key=str)
        if not failing:
            return []
        who = abridged([display_name for display_name, _ in failing], at_most=1)
        return [
            codes.RESOLVER_OUTDATED(
                f"DNS queries of {who} get no response from {failing[0][1]}, which the host no longer uses",
                remedy=f"restart {who}: a container gets the host's resolvers only at its start",
            )
        ]

    async def problems_before_start(self) -> list[Problem]:
        """Return the problems that make egress rules ineffective, including those of containers that have yet to start.

        To predict such problems, each policy that allows domain names is tested on a hypothetical container.
        """
        running = await self.problems()
        address = IPv4Address(self._endpoints.networks()[0][-1])
        examples = (_example(policy, address) for policy in self._sources.policies.with_domains)
        subjects = {problem.subject for problem in running}
        return running + [problem for problem in await self.denied_queries(examples) if problem.subject not in subjects]

    def _nameservers(self, pod: Entry) -> Nameservers:
        details = self._directory.details(pod)
        if details is None:
            return None
        if details.dns_policy == "Default":
            return tuple(sorted(self._domains.host_resolvers, key=str)) or None
        if details.dns_policy != "None":
            return None
        direct = {str(address): address for address in (*self._domains.resolvers, *cache_addresses())}
        if any(server in self._sources.resolvers and server not in direct for server in details.nameservers):
            return None
        return tuple(direct[server] for server in details.nameservers if server in direct)

    async def _denial(self, policies: model.Policies, pod: Entry, nameservers: Nameservers) -> Decision | None:
        """Return the decision that denies the pod's DNS queries, or None if it may query at least one resolver."""

        def denial() -> Decision | None:
            client, servers = Endpoint(pod.address, pod, True), self._servers(nameservers)
            decisions = [evaluate(policies, client, server, "udp", port, "egress") for server, port in servers]
            return None if any(decision.allowed for decision in decisions) else next(iter(decisions), None)

        if self._sources.is_node and denial() and time.monotonic() >= self._searched_at + SEARCH_INTERVAL_S:
            self._searched_at = time.monotonic()
            self._dns_pod = await self._search()
        return denial()

    def _servers(self, nameservers: Nameservers) -> list[tuple[Endpoint, int]]:
        """Return the resolvers that a pod queries, each with its port, most likely first."""
        if nameservers is not None:
            return [(replace(self._endpoints.at(address), is_resolver=True), DNS_PORT) for address in nameservers]
        if not self._sources.is_node:
            addresses = self._domains.resolvers
            ends = sorted(
                map(self._endpoints.at, addresses), key=lambda end: (not end.address.is_link_local, end.is_mesh)
            )
            return [(replace(end, is_resolver=True), DNS_PORT) for end in ends]
        # If there is a node-local DNS cache, pods send all queries to the cache, so a rule that allows the DNS pods
        # does not help. Pods use the DNS Service's address if the cache listens there, and otherwise one of the cache's
        # link-local addresses. On AKS the cache has two link-local addresses: one for the node and one for pods.
        if caches := cache_addresses():
            of_service = [cache for cache in caches if not cache.is_link_local]
            for_pods = [cache for cache in caches if cache not in self._domains.host_resolvers]
            return [(Endpoint(cache), DNS_PORT) for cache in of_service or for_pods or caches]
        address = IPv4Address(self._endpoints.networks()[0][-1])
        usual = Entry(address, "coredns", "pod", DNS_NAMESPACES[0], _USUAL_LABELS, (NamedPort("dns", "UDP", DNS_PORT),))
        pod = self._dns_pod or usual
        return [(Endpoint(pod.address, pod, True), _dns_port(pod) or DNS_PORT)]

    async def _search(self) -> Entry | None:
        for host in filterfalse(self._directory.clusters.is_foreign, self._directory.hosts()):
            pods = (entry for entry in self._directory.users(host) if entry.namespace in DNS_NAMESPACES)
            if pod := next(filter(_dns_port, pods), None):
                return pod
            await asyncio.sleep(0)
        return None

    def _problem(
        self, policies: model.Policies, names: tuple[str, ...], nameservers: Nameservers, pods: Sequence[Entry]
    ) -> Problem:
        is_ordered = any(policy.name == names[0] and policy.tier != "namespace" for policy in policies.policies)
        place = f"first in the `egress` of {names[0]}" if is_ordered else "in a ClusterNetworkPolicy with `tier: Admin`"
        who = abridged([pod.display_name for pod in pods], at_most=1)
        return codes.DNS_DENIED(
            f"rules with domains have no effect for {who}, because the rules of {', '.join(names)} deny DNS queries",
            remedy=f"put this rule {place}: `{self._rule(nameservers)}`",
            subject=names[0],
        )

    def _rule(self, nameservers: Nameservers) -> str:
        """Return a ClusterNetworkPolicy rule that lets pods send DNS queries to `nameservers`, as one line of YAML."""
        server, port = self._servers(nameservers)[0]
        peer: dict[str, object] = {"networks": [str(ip_network(other)) for other in nameservers or [server.address]]}
        if server.entry is not None and server.entry.namespace:
            labels = server.entry.labels
            selector = _USUAL_LABELS if labels.items() >= _USUAL_LABELS.items() else stable_labels(labels)
            namespace = {"matchLabels": {model.NAMESPACE_NAME: server.entry.namespace}}
            peer = {"pods": {"namespaceSelector": namespace, "podSelector": {"matchLabels": selector}}}
        protocols = [{protocol: {"destinationPort": {"number": port}}} for protocol in ("udp", "tcp")]
        return json.dumps({"action": "Accept", "to": [peer], "protocols": protocols})


def bypass(ident: str, pod: Entry) -> Problem | None:
    """Return a problem if the container can bypass its egress rules by sending packets outside the mesh."""
    if (description := pod.description) and description.unfiltered:
        network = description.unfiltered[0]
        return codes.EGRESS_BYPASSED(
            f"policies do not apply to {pod.display_name} in its network {network}",
            remedy=f"run `{shlex.join([description.program, 'network', 'disconnect', network, pod.display_name])}`",
            subject=pod.display_name,
        )
    if pod.description is None and ident.startswith(_WITHOUT_DEFAULT_ROUTE):
        return codes.DOMAINS_BYPASSED(
            f"connections of {pod.display_name} to the outside do not use the mesh, "
            "so no policy restricts or allows them",
            remedy="start the container with `--network none`, and connect it with `weavemesh attach --default-route`",
            subject=pod.display_name,
        )
    return None


def _ignored(display_names: Sequence[str]) -> Problem:
    return codes.RESOLVER_IGNORED(
        f"rules with domains have no effect for {abridged(display_names, at_most=1)}, "
        "because answers of the resolvers in "
        "`dnsConfig` are ignored",
        remedy="remove `dnsPolicy: None`, or name the cluster's DNS in `dnsConfig`",
    )


def _dns_port(pod: Entry) -> int | None:
    ports = (port for port in pod.ports if port.protocol == "UDP" and (port.number == DNS_PORT or port.name == "dns"))
    return next((port.number for port in ports), None)


def _example(policy: model.Policy, address: IPv4Address) -> Entry:
    """Return a hypothetical container that the policy selects, to test the policy before any such container runs.

    The container has only the labels that the policy's selector requires.
    """
    needed = (term for term in policy.subject.pods.requirements if term.operator in ("In", "Exists"))
    labels = {term.key: next(iter(term.values), "") for term in needed}
    return Entry(address, f"the containers of {policy.name}", "container", labels=labels)
