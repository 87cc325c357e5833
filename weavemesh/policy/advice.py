"""Suggests a remedy for a denied connection. This module does no I/O."""

import json
import re
from collections.abc import Iterable
from ipaddress import ip_network
from typing import Final

from msgspec.structs import replace

from weavemesh.base.formatting import protocol_and_port
from weavemesh.base.host_port import DNS_OVER_TLS_PORT, DNS_PORT
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.mesh.directory.model import CLUSTER_LABEL, Entry
from weavemesh.mesh.directory.names import host_names
from weavemesh.policy import model
from weavemesh.policy.cluster_scope import PLAIN_HOSTS
from weavemesh.policy.endpoint import Endpoint
from weavemesh.policy.formats.fields import DOMAIN_NAME
from weavemesh.policy.formats.short_form import HOST_NAME
from weavemesh.policy.requests import Decision
from weavemesh.policy.stable_labels import stable_labels

_NAME: Final = r"[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?"
_KUBERNETES_LABEL: Final = re.compile(rf"([a-z0-9.-]+/)?{_NAME}={_NAME}")
_SELECTABLE_LABEL: Final = re.compile(r"[\w./-]+=\w([\w./@+ -]*[\w.-])?")
"""Matches labels that the short form can express without quotes."""


def rule_to_add(
    peer: Endpoint,
    *,
    subject: Endpoint,
    policy: model.Policy,
    direction: model.Direction,
    port: tuple[str, int | None],
    is_signed: bool = False,
) -> str:
    """Return the advice on how `policy` can allow a connection between its subject and `peer`.

    The rule outlasts a new deployment or node. Where only an address can select the peer, the advice says what such a
    rule misses. `is_signed` means that the policy comes from the mesh file.
    """
    if peer.entry is not None and peer.is_unknown:
        return f"no selector can match {peer.display_name} until its labels are known"
    if peer.node and subject.entry and subject.entry.namespace and (peer.is_mesh or direction == "egress"):
        nodes = "nodes like " + peer.node if peer.node_labels else "all nodes"
        return f"add this {direction} rule for {nodes} to {policy.name}: `{_node_rule(peer, direction, port)}`"
    ports = ", without ports," if port[1] is None else f" and {port[0]}/{port[1]}"
    if (host := _host(peer)) and subject.entry and not subject.entry.namespace:
        if is_signed and isinstance(policy, model.ShortFormPolicy):
            return f"add an {direction} rule for {host}{ports} to {policy.name}"
        return f"add an {direction} rule for {host}{ports} to a short-form policy in the mesh file"
    first, selected = _selection(peer, subject=subject, policy=policy)
    advice = f"{first}add an {direction} rule for {selected}{ports} to {policy.name}"
    if peer.entry is None and peer.is_mesh:
        return f"if a {WORKLOAD} has the address {peer.address}, wait until its labels are known; otherwise {advice}"
    if peer.entry is not None and peer.entry.kind == "host":
        return f"{advice}; it covers only {peer.display_name}, and only while that host keeps this address"
    if peer.entry is None and direction == "ingress" and port[1] is not None:
        anybody = "`from: any`" if isinstance(policy, model.ShortFormPolicy) else "a rule without `from`"
        return f"{advice}; to admit all visitors of a published port, use {anybody} instead"
    return advice


def host_policy_to_add(device: Endpoint, *, host: Endpoint, port: tuple[str, int | None]) -> str:
    """Return the advice on how a device can reach a host that no policy selects yet."""
    assert device.entry is not None
    first, labels = _labels(device.entry, valid=_SELECTABLE_LABEL)
    ports = "" if port[1] is None else f", ports: {port[0]}/{port[1]}"
    policy = f'{{for: "{_host(host)}", in: [{{from: "{labels}"{ports}}}]}}'
    return f"{first}add the policy `{policy}` to the mesh file, which also closes the host's other ports to the mesh"


def _host(end: Endpoint) -> model.Hosts | None:
    """Return how the mesh file can name the endpoint, or None if it is not a host."""
    if end.entry is None or end.entry.kind != "host" or end.owner is None:
        return None
    name = end.entry.name.lower()
    return model.Hosts(name if end.has_unique_name and HOST_NAME.fullmatch(name) else end.owner)


def for_namesake(peer: Endpoint, policies: Iterable[model.Policy]) -> str | None:
    """Return advice if `peer` is a host whose name a policy has with another ID, so that a new rule would not help."""
    if peer.entry is None or peer.entry.kind != "host" or peer.owner is None:
        return None
    names = host_names("", peer.entry.name)
    for policy in policies:
        for host in policy.host_peers:
            if host.name in names and host.peer not in (peer.owner, host.name):
                return (
                    f"{host} in {policy.name} was signed for {host.peer}, but this host is {peer.owner}; if it has "
                    "replaced the other one, apply the mesh file again"
                )
    return None


def _node_rule(node: Endpoint, direction: model.Direction, port: tuple[str, int | None]) -> str:
    """Return a NetworkPolicy rule for the nodes that have `node.node_labels`, as one line of YAML."""
    peer: dict[str, object] = {"namespaceSelector": {"matchLabels": {model.NAMESPACE_NAME: model.CLUSTER_NODES}}}
    if node.node_labels:
        peer["podSelector"] = {"matchLabels": dict(node.node_labels)}
    rule: dict[str, object] = {"from" if direction == "ingress" else "to": [peer]}
    protocol, number = port
    if number is not None:
        rule["ports"] = [{"protocol": protocol.upper(), "port": number}]
    return json.dumps(rule)


def _selection(peer: Endpoint, *, subject: Endpoint, policy: model.Policy) -> tuple[str, str]:
    """Return two phrases for the advice on how `policy` can allow a connection between its subject and `peer`.

    The first asks the user to label the peer, and is empty if no label is needed. The second is the selector or
    network that a new rule should allow.
    """
    entry, own = peer.entry, subject.entry
    if entry is None or own is None or entry.kind not in ("pod", "container"):
        return "", _networks(peer, policy)
    first, labels = _labels(entry, valid=_KUBERNETES_LABEL if own.namespace else _SELECTABLE_LABEL)
    cluster = entry.labels.get(CLUSTER_LABEL)
    if not entry.namespace:
        return first, f"{labels},{CLUSTER_LABEL}={PLAIN_HOSTS}" if own.namespace else labels
    if isinstance(policy, model.ShortFormPolicy):
        fields = {"namespace": entry.namespace, "cluster": cluster, "labels": labels}
        return first, "{" + ", ".join(f'{key}: "{value}"' for key, value in fields.items() if value) + "}"
    if cluster != (own.labels.get(CLUSTER_LABEL, cluster) if own.namespace else None):
        labels += f",{CLUSTER_LABEL}={cluster}" if cluster else f",!{CLUSTER_LABEL}"
    return first, labels if own.namespace == entry.namespace else f"{labels} in the namespace {entry.namespace}"


def _networks(peer: Endpoint, policy: model.Policy) -> str:
    """Return a phrase with the networks that select the peer in both address families."""
    # In the short form, an IPv4 address of the mesh also stands for its twin.
    if not peer.mesh_addresses or (isinstance(policy, model.ShortFormPolicy) and peer.address.version == 4):
        return f"the network {ip_network(peer.address)}"
    return "the networks " + ", ".join(str(ip_network(address)) for address in peer.mesh_addresses)


def _labels(entry: Entry, *, valid: re.Pattern[str]) -> tuple[str, str]:
    usable = {key: value for key, value in entry.labels.items() if valid.fullmatch(f"{key}={value}")}
    if labels := stable_labels(usable):
        return "", ",".join(f"{key}={value}" for key, value in labels.items())
    # Unlike a container's name, a pod's name changes with each deployment.
    label = f"app={entry.name}" if entry.kind == "container" and valid.fullmatch(f"app={entry.name}") else "app=NAME"
    return f"give {entry.display_name} a label that stays, such as {label}, and ", label


def advised(
    decision: Decision,
    policies: model.Policies,
    ends: tuple[Endpoint, Endpoint],
    port: tuple[str, int | None],
    *,
    name: str | None,
) -> Decision:
    """Return the egress decision, with better advice on how to allow a denied connection to a server outside the mesh.

    The advice considers that policies can allow a server by its domain name. `name` is the DNS name that the client
    resolved to the server's address, if known.
    """
    client, server = ends
    if decision.allowed is not False or client.entry is None or server.is_mesh:
        return decision
    selecting = policies.selecting(client.entry)
    denying = [policy for policy in selecting if policy.name in decision.policies and policy.egress is not None]
    if not denying or policies.undecided(client.entry) or server.node:
        return decision
    naming = [policy.name for policy in selecting if policy.domains]
    if name is not None:
        return replace(decision, remedy=_for_domain(name, protocol_and_port(*port), denying))
    if not naming or server.names or server.is_resolver or node_at(policies, server) is not None:
        return decision
    resolver = "the cluster's DNS" if client.entry.kind == "pod" else "the mesh's DNS or a resolver of the host"
    if port[1] in (DNS_PORT, DNS_OVER_TLS_PORT):
        return replace(decision, remedy=f"let it ask {resolver}: responses of other resolvers are ignored for domains")
    return replace(
        decision,
        remedy=f"if {server.address} belongs to a domain of {naming[0]}, let {client.display_name} look the name up at "
        f"{resolver}, the only source of allowed addresses; otherwise {decision.remedy}",
    )


def node_at(policies: model.Policies, end: Endpoint) -> model.Node | None:
    """Return the Kubernetes node that has the IP address of `end`, a client or server, or None if no node has it.

    The agent knows the cluster's nodes only while some network policy has a node selector.
    """
    return next((node for node in policies.nodes if str(end.address) in node.addresses), None)


def _for_domain(name: str, port: str, denying: list[model.Policy]) -> str:
    best = min(denying, key=lambda policy: (not policy.domains, not policy.egress, policy.name))
    if not DOMAIN_NAME.fullmatch(name):
        return f"allow the address of {name} and {port} in {best.name}, because a domain rule cannot have that name"
    if best.tier != "namespace":
        return f"accept `domainNames: [{name}]` and {port} in an earlier rule"
    if not isinstance(best, model.ShortFormPolicy):
        return f"accept `domainNames: [{name}]` and {port} in a ClusterNetworkPolicy with `tier: Admin`"
    return f"add an egress rule for domain:{name} and {port} to {best.name}"
