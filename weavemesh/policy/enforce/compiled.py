"""What the rules for connections are made of, for the rules of multicast groups, which must decide alike."""

from collections.abc import Mapping
from ipaddress import IPv4Address
from typing import TYPE_CHECKING, Any, Protocol

from msgspec import Struct

from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.directory.model import Entry
from weavemesh.linux.nftables.elements import Group
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.model import Direction, Policies

if TYPE_CHECKING:
    from weavemesh.policy.enforce.members import Members


class CompiledPolicies(Struct, frozen=True):
    """The policies as they were compiled last. No part changes later."""

    policies: Policies = Policies()
    networks: tuple[IPNetwork, ...] = ()
    own: Mapping[IPv4Address, Entry | None] = {}
    """The pods of this host. None: closed, because its labels are not known."""
    numbers: "Mapping[Members, int]" = {}
    """Of the sets."""
    groups: Mapping[Any, Group] = {}
    """The elements of the sets."""


class GroupRules(Protocol):
    """What applies the policies to multicast groups."""

    async def in_force(self) -> None:
        """Return when the kernel has rules for the present policies. Raises UserError if it refuses them."""

    async def denied(self, direction: Direction) -> int:
        """The packets that were denied since all rules were last replaced."""

    def members(self, group: IPAddress) -> list[Endpoint]:
        """Some members of a group, on any host."""
