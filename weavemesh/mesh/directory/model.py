"""Defines directory entries, each of which describes what uses one address. This module does no I/O."""

import hashlib
from collections.abc import Collection, Iterable, Mapping
from ipaddress import IPv4Address, ip_interface
from typing import Annotated, Final, Literal, Self, get_args

from msgspec import Meta, Struct

from weavemesh.base.types import IPInterface

Kind = Literal["host", "container", "pod", "custom"]
KINDS: Final = frozenset(get_args(Kind))

NAME_CHARACTERS_MAX: Final = 253
"""Maximum length of an entry's name, which is that of the longest valid DNS name."""
Name = Annotated[str, Meta(max_length=NAME_CHARACTERS_MAX, pattern=r"^\S+$")]
"""The name of an entry. Whitespace is forbidden, so that a peer cannot use a name to inject misleading instructions
into a message that quotes it.
"""
Namespace = Annotated[str, Meta(max_length=NAME_CHARACTERS_MAX, pattern=r"^\S*$")]
NO_NAMESPACE: Final = "(containers)"
"""Stands in metrics for the namespace of containers and devices, which have none."""
KEY_CHARACTERS_MAX: Final = 317
"""Maximum length of a label key. In Kubernetes, a key is a DNS name, a slash, and up to 63 more characters."""
VALUE_CHARACTERS_MAX: Final = 253
LabelKey = Annotated[str, Meta(min_length=1, max_length=KEY_CHARACTERS_MAX)]
LabelValue = Annotated[str, Meta(max_length=VALUE_CHARACTERS_MAX)]
Labels = dict[LabelKey, LabelValue]

DEVICE_LABEL: Final = "weavemesh.io/device"
"""Label that marks devices such as laptops and phones. Their entries have the kind `container`, in documents and in
stored state.
"""

INTERNET_LABEL: Final = "weavemesh.io/internet"
"""Label that marks the devices that were added with `--internet`."""
PROJECT_LABEL, SERVICE_LABEL = "com.docker.compose.project", "com.docker.compose.service"
SERVICES_LABEL: Final = "weavemesh.io/services"
"""Label that lists the service names of a container's Compose project, separated by commas. The list includes services
that run on other hosts.
"""
OWN_RESOLVERS_LABEL: Final = "weavemesh.io/own-resolvers"
"""Label that marks a container that is configured with DNS servers of its own.

The agent refuses such a container's queries for names outside the mesh, so that its engine asks those servers.
"""
CLUSTER_LABEL: Final = "weavemesh.io/cluster"
"""Label that holds the name of a pod's cluster. If a cluster has a name, its agents add this label to the pods that
they know of.
"""

FIRST_MAX: Final = 64
"""Maximum number of labels, and of ports, in the fields `labels` and `ports` of a document or a state file.

Any further labels and ports go into separate fields. Peers reject a document that has more in the first ones.
"""


def abbreviated(text: str, *, characters_max: int) -> str:
    """Shorten a text that exceeds `characters_max` to "PREFIX...HASH", and return any other text unchanged.

    The hash keeps different texts distinct.
    """
    if len(text) <= characters_max:
        return text
    return f"{text[:32]}...{hashlib.sha256(text.encode(errors='surrogatepass')).hexdigest()[:32]}"


def usable_labels(labels: Mapping[str, str]) -> Labels:
    """Return the labels with overlong keys and values abbreviated, and without empty keys.

    Container engines allow labels of any length. Selectors are abbreviated in the same way, so they still match.
    """
    return {
        abbreviated(key, characters_max=KEY_CHARACTERS_MAX): abbreviated(value, characters_max=VALUE_CHARACTERS_MAX)
        for key, value in sorted(labels.items())
        if key
    }


def split_labels(labels: Mapping[str, str]) -> tuple[Mapping[str, str], Mapping[str, str]]:
    """Split the labels into the first FIRST_MAX, taken in key order, and the rest."""
    if len(labels) <= FIRST_MAX:
        return labels, {}
    pairs = sorted(labels.items())
    return dict(pairs[:FIRST_MAX]), dict(pairs[FIRST_MAX:])


class NamedPort(Struct, frozen=True, array_like=True):
    """A named port of a pod."""

    name: Annotated[str, Meta(max_length=63)]
    protocol: Annotated[str, Meta(max_length=16)]
    """The protocol of the port: `TCP`, `UDP` or `SCTP`, as in Kubernetes."""
    number: Annotated[int, Meta(ge=1, le=65535)]


Ports = tuple[NamedPort, ...]


class Endpoint(Struct, frozen=True):
    """What the EndpointSlices of an exported Service say about one pod."""

    hostname: str | None = None
    """None unless the Service is headless. Empty if the pod has no hostname in this Service."""
    ports: Ports = ()
    """The names of the Service's ports, with the numbers at which the pod listens. A single port may have no name."""


class PublishedPort(Struct, frozen=True, array_like=True):
    """A range of consecutive ports of the host that lead to as many consecutive ports of a container."""

    protocol: str
    host_address: str
    """The address at which the host listens. 0.0.0.0 and :: stand for all of its addresses in that family."""
    host_port: int
    port: int
    count: int = 1
    passes_firewall: bool = False
    """True if the agent opens the ports in iptables, as Kubernetes expects. Otherwise the host's firewall decides."""


class Neighbors(Struct, frozen=True):
    """The names that a container's engine resolves for it, in its networks outside the mesh."""

    names: tuple[Collection[str], ...] = ()
    """One collection for its links, and one for each network, which the containers of that network share."""
    siblings: tuple[Collection[str], ...] = ()
    """For each network, the names that belong to the container's own Compose project, also as NAME.NETWORK."""


class Description(Struct, frozen=True):
    """What is known about a container on this host, whichever engine runs it. Its `Entry` has its name and labels."""

    id: str
    program: str = ""
    """The engine's command, for remedies. Only the adapter that has written the description may compare it."""
    project: str = ""
    """The container's Compose project, or empty if it has none."""
    aliases: tuple[str, ...] = ()
    """The container's service name, hostname and other aliases in the mesh, in lower case."""
    declared: tuple[str, ...] = ()
    """The services of its project that its own labels list, including its own. Other hosts cannot influence them."""
    is_ready: bool = True
    """False while the container's health check is starting or failing, and while it is paused or stopping."""
    label_sets: tuple[Mapping[str, str], ...] = ()
    """If several containers share the address: the labels of their pod, and then those of each on top of them."""
    joined_at: float = 0.0
    """Unix time at which the container joined the mesh, or 0 if unknown.

    Older connections from its bridge addresses, or to its published ports, belong to a previous container.
    """
    published: tuple[PublishedPort, ...] = ()
    engine_forwards_ports: bool = False
    """True if the engine forwards the `published` ports, to a bridge address. Otherwise the agent forwards them."""
    has_resolver: bool = False
    """True if the container's queries pass through a DNS server of its engine, which answers some of them itself."""
    neighbors: Neighbors | None = None
    """None until the engine has listed its other containers, and so the names of the project. This is not stored."""
    search: tuple[str, ...] = ()
    """The search domains that the container was given."""
    searches_dotted_names: bool = False
    """True if it was given `ndots:2` or more, so that it tries `web.host1` in its search domains first."""
    bridged: tuple[str, ...] = ()
    """The container's addresses on bridges where policies apply too, with prefix lengths."""
    isolated: tuple[str, ...] = ()
    """Those of `bridged` whose bridge blocks traffic between containers."""
    routed: tuple[str, ...] = ()
    """Those of `bridged` whose bridge publishes ports without NAT."""
    unfiltered: tuple[str, ...] = ()
    """The container's networks in which policies do not apply, such as macvlan networks."""


class Entry(Struct, frozen=True):
    """A host, pod, container or user-added name, together with its address."""

    address: IPv4Address
    """The IPv4 address. Inside the mesh, the IPv6 address is derived from it (`weavemesh.mesh.peers.ipv6`)."""
    name: str
    """The name of the host, or the name that the container runtime has given to the pod or container."""
    kind: Kind
    """The kind of entry. `custom` is a name that a user has added, the only kind that can point outside the mesh."""
    namespace: str = ""
    """The Kubernetes namespace of a pod. Empty for other entries."""
    labels: Mapping[str, str] = {}
    ports: tuple[NamedPort, ...] = ()
    uid: str = ""
    """The pod's Kubernetes UID, if the runtime has sent it. Set only for pods on this host."""
    is_described: bool = True
    """False for a pod or container whose labels are unknown."""
    is_recovered: bool = False
    """True if the name is published even though the labels are unknown.

    That holds for a container that was missing from the state directory, or whose engine has yet to describe it.
    """
    has_ipv6: bool = True
    """False if the host, pod or container lacks the IPv6 address that is derived from `address`."""
    link_index: int = 0
    """Index of the host-side interface of a container that was attached manually on this host, or 0 if unknown."""
    description: Description | None = None
    """None unless the entry is a container on this host whose engine is known."""
    exports: Mapping[str, bool] = {}
    """The Kubernetes Services that are exported to the mesh and have this pod as a ready endpoint.

    Maps each Service's name to whether the Service has IPv6. Set only for pods on this host.
    """
    endpoints: Mapping[str, Endpoint] = {}
    """More about each of the `exports`. The field is separate, because the format of the state file is fixed."""

    @property
    def bridged(self) -> tuple[IPInterface, ...]:
        """The container's addresses on its engine's bridges. Empty unless the entry is a container on this host."""
        return tuple(map(ip_interface, self.description.bridged)) if self.description else ()

    @property
    def display_name(self) -> str:
        """The display name of the entry, which is "namespace/name" for a Kubernetes pod."""
        return f"{self.namespace}/{self.name}" if self.namespace else self.name


def container_entry(
    address: IPv4Address, display_name: str, labels: Mapping[str, str], *, is_node: bool = False
) -> Entry:
    """Return the entry for a pod or container whose display name is "name" or "namespace/name".

    `is_node` is True if this host is a Kubernetes node.

    >>> container_entry(IPv4Address("10.32.0.7"), "shop/web", {}).kind
    'pod'
    """
    # A container runtime can send any text, but names must not contain whitespace.
    display_name = "-".join(display_name.split())
    namespace, _, name = (part[:NAME_CHARACTERS_MAX] for part in display_name.partition("/"))
    if not namespace or not name:
        return Entry(address, display_name[:NAME_CHARACTERS_MAX], "container", labels=labels)
    # Podman has no Kubernetes namespaces, so it sends the container's name as both the pod namespace and the pod name.
    if namespace == name and not is_node:
        return Entry(address, name, "container", labels=labels)
    return Entry(address, name, "pod", namespace, labels)


class UsersChange(Struct, frozen=True):
    """How the result of `Directory.users` has changed for one host.

    Drop the entries at the addresses of `removed`, and then add `added`. A pod whose labels have changed is in both.
    """

    added: tuple[Entry, ...]
    removed: tuple[Entry, ...]

    @classmethod
    def between(cls, before: Iterable[Entry], after: Iterable[Entry]) -> Self:
        """Compare two sets of entries, neither of which has an address twice."""
        old = {entry.address: entry for entry in before}
        new = {entry.address: entry for entry in after}
        return cls(
            added=tuple(entry for address, entry in new.items() if old.get(address) != entry),
            removed=tuple(entry for address, entry in old.items() if new.get(address) != entry),
        )


class NodeAddresses(Struct, frozen=True, kw_only=True):
    """The peer name and IP addresses in a Node object. The node itself writes all of these values."""

    peer: str
    """The peer name from the node's annotation, or empty if the annotation is not set yet."""
    internal: tuple[str, ...]
    """The node's InternalIP addresses, in the order in which the Node object lists them."""
    addresses: tuple[str, ...]
    """All IP addresses in the status of the Node object."""


class PodDetails(Struct, frozen=True):
    """The details that the Kubernetes API server reports for a pod."""

    namespace: str
    name: str
    labels: Labels
    ports: Ports
    uid: str = ""
    """The pod's UID, which changes if the pod is deleted and recreated under the same name."""
    is_finished: bool = False
    """True if the pod's containers have terminated permanently, as in a completed Job, but its object still exists."""
    dns_policy: str = ""
    """The pod's `dnsPolicy`.

    "Default" selects the node's resolvers, "None" only `nameservers`, and any other value the cluster's DNS server.
    """
    nameservers: tuple[str, ...] = ()
    """The name server addresses from the pod's `dnsConfig`."""
    exports: Mapping[str, bool] | None = None
    """The Kubernetes Services that are exported to the mesh and have this pod as a ready endpoint.

    Maps each Service's name to whether the Service has IPv6. None means that the Services are not known yet, in which
    case the pod's directory entry keeps the Services that it already lists.
    """
    endpoints: Mapping[str, Endpoint] = {}
    """The pod's hostname and ports in each of the `exports`."""
