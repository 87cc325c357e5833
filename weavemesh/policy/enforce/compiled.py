"""Defines the snapshot of policies and pods from which the unicast firewall rules were compiled.

The multicast rules are built from the same snapshot, so that both reach the same decisions.
"""

from collections.abc import Mapping
from ipaddress import IPv4Address
from typing import Any

from msgspec import Struct

from weavemesh.base.types import IPNetwork
from weavemesh.linux.nftables.elements import Group
from weavemesh.mesh.directory.model import Entry
from weavemesh.policy.enforce.members import Members
from weavemesh.policy.model import Policies


class CompiledPolicies(Struct, frozen=True):
    """An immutable snapshot of the policies and pods from which the rules were last compiled."""

    policies: Policies = Policies()
    networks: tuple[IPNetwork, ...] = ()
    own: Mapping[IPv4Address, Entry | None] = {}
    """The local pods by address. None marks a pod that is isolated because nothing is known about it."""
    numbers: Mapping[Members, int] = {}
    """Maps each pod selector or named port to the number of its nftables set. Packed set elements contain this number.
    """
    groups: Mapping[Any, Group] = {}
    """Maps each host to the packed elements that its pods contribute to the nftables sets of pod addresses."""
