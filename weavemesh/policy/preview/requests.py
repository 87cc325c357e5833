"""Defines the request for all that policies can select, and the results of a preview as `--json` prints them."""

from collections.abc import Mapping
from typing import Literal

from msgspec import Struct

from weavemesh.base.request import Nothing, Request
from weavemesh.mesh.directory.model import Ports


class Member(Struct, frozen=True, array_like=True, gc=False):
    """A host, pod, container or device as policies see it. A large mesh has 100,000, so this is compact."""

    address: int
    """The IPv4 address."""
    name: str
    kind: Literal["host", "container", "pod"]
    namespace: str = ""
    labels: Mapping[str, str] = {}
    ports: Ports = ()
    has_ipv6: bool = True
    label_sets: tuple[Mapping[str, str], ...] = ()
    """The labels of each container of a Podman pod. Only the pod's host knows them."""


class HostInventory(Struct, frozen=True, kw_only=True):
    """What runs on one host."""

    peer: str
    members: tuple[Member, ...]
    policies: str | None = None
    """The host's local policies as a JSON array, or None if it has none or they are not known."""


class Inventory(Struct, frozen=True, kw_only=True):
    """What runs on all hosts."""

    hosts: tuple[HostInventory, ...]
    ssh_sessions: tuple[str, ...] = ()
    """The values of SSH_CONNECTION with which commands run on this host."""


class Ends(Struct, frozen=True, kw_only=True):
    """The clients or the servers of some connections."""

    names: tuple[str, ...]
    """Containers, devices and pods; `host:NAME`; `domain:NAME`; `DNS`; networks; `the internet`; `private networks`.

    The prefix `the rest of` excludes the parts that a policy or a route names.
    """
    omitted: int
    """The number of names that were left out of a long list."""


class AccessChange(Struct, frozen=True, kw_only=True):
    """Connections that a change opens or closes: those from each of the clients to each of the servers.

    A connection to the client itself, or from a host to its own container, is always open and never meant.
    Neither is one to a port that Docker publishes.
    """

    effect: Literal["opens", "closes"]
    servers: Ends
    ports: tuple[str, ...]
    """Such as `tcp/5432`, `udp/5000-5999` or `tcp`. `other` stands for ICMP and all other protocols."""
    family: Literal["IPv4", "IPv6"] | None
    """The only address family that is affected, or None for all that both ends have."""
    clients: Ends


class UnmatchedSelector(Struct, frozen=True, kw_only=True):
    """A selector, or one of its values, that matches nothing that runs."""

    policy: str
    selector: str
    nearest: str | None
    """The most similar label that exists. None if none is similar, or if too many selectors match nothing."""


class Preview(Struct, frozen=True, kw_only=True):
    """What a change of the policies means for the containers, devices and hosts that run."""

    connections: tuple[AccessChange, ...] = ()
    omitted: int = 0
    """The number of items that were left out of a long list of `connections`."""
    uncompared: int = 0
    """The number of servers that were not compared, because the policies tell too many of them apart."""
    unknown_local_policies: tuple[str, ...] = ()
    """The IDs of the hosts whose local policies are not known, and were left out."""
    unmatched: tuple[UnmatchedSelector, ...] = ()


INVENTORY = Request("GET", "/v1/policies/inventory", Nothing, Inventory)
