"""Local API requests and status structures for multicast."""

from msgspec import Struct

from weavemesh.base.problem import Problem
from weavemesh.base.request import Nothing, Request


class MulticastStatus(Struct, frozen=True, kw_only=True):
    """A summary of the mesh's multicast groups. A host without pods does not track groups and reports zero."""

    groups: int = 0
    members: int = 0
    """The number of pods and containers that have joined at least one group."""


class MemberStatus(Struct, frozen=True, kw_only=True):
    """A pod or container that has joined a multicast group."""

    name: str | None
    """The "namespace/name" of a pod, or the name of a container. None if its host has not published the name."""
    address: str
    """The member's address, in the same address family as the group."""
    host: str
    """The nickname of the member's host."""
    peer: str
    """The peer name of the member's host."""


class GroupStatus(Struct, frozen=True, kw_only=True):
    """A multicast group that has members on hosts that are up."""

    group: str
    members: tuple[MemberStatus, ...]
    sent: int
    """The number of packets and fragments that this host's pods have sent to the group, even if denied."""
    received: int
    """The number of packets that have arrived for the group's members on this host."""


class Dropped(Struct, frozen=True, kw_only=True):
    """The multicast packets that this host has dropped, by reason, excluding those denied by network policies."""

    no_members: int = 0
    """The number of packets sent to a group that had no members."""
    foreign_source: int = 0
    """The number of packets whose source was not one of the sender's mesh addresses."""
    too_large: int = 0
    """The number of packets that exceeded a member's MTU."""
    too_fast: int = 0
    """The number of packets that exceeded the sending host's rate limit."""


class Groups(Struct, frozen=True, kw_only=True):
    """All multicast groups in the mesh. Packets are counted since the agent's start."""

    groups: tuple[GroupStatus, ...]
    dropped: Dropped
    problems: tuple[Problem, ...]
    """All multicast problems, including those that `weavemesh status` omits while the mesh has no groups."""


GROUPS = Request("GET", "/v1/multicast", Nothing, Groups, timeout_s=30.0)
