"""Local API requests that query or change the address ring. A change is on disk before the agent responds."""

from typing import Final

from msgspec import Struct

from weavemesh.base.request import Changed, Nothing, Request

ANSWER_S: Final = 30.0
"""Timeout of requests that change the ring. It is long because the agent may have to ask another host for addresses."""


class RemoveRequest(Struct, frozen=True, kw_only=True):
    """Declare a peer permanently gone, so that other peers can reclaim its addresses."""

    peer: str | None
    """The peer's name or nickname. None selects all peers that have not proven that they know a current cluster secret.
    """


class LookupRequest(Struct, frozen=True, kw_only=True):
    """Look up the holder of an address, or the address of an ident or name."""

    subject: str
    """An address, an ident, or the name of a host, pod or container."""


class AllocateRequest(Struct, frozen=True, kw_only=True):
    """Allocate any free address to an ident."""

    ident: str


class ClaimRequest(Struct, frozen=True, kw_only=True):
    """Allocate a specific address to an ident."""

    ident: str
    address: str


class ReleaseRequest(Struct, frozen=True, kw_only=True):
    """Release the address of an ident."""

    ident: str


class YieldRequest(Struct, frozen=True, kw_only=True):
    """Settle conflicting claims to a subnet by transferring this host's addresses in that subnet to the other host."""

    range: str
    peer: str | None = None
    """Name or nickname of the host that gets the addresses. It may be omitted if exactly one other host claims to own
    them.
    """


class Holder(Struct, frozen=True, kw_only=True):
    """The host that owns an address, and the pod, container or host that uses it."""

    address: str
    ipv6: str | None
    """The corresponding IPv6 address; None until there is an address ring."""
    ident: str | None
    """The ident that holds the address on this host, if any."""
    peer: str | None
    """The owner of the address's block, if known."""
    nickname: str
    name: str | None = None
    """What uses the address: the "namespace/name" of a pod, or the name of a container or host."""
    sentence: str
    """A human-readable summary of the other fields."""


REMOVE = Request("POST", "/v1/ring/remove", RemoveRequest, Changed, timeout_s=ANSWER_S)
LEAVE = Request("POST", "/v1/ring/leave", Nothing, Changed, timeout_s=ANSWER_S, ends_agent=True)
LOOKUP = Request("POST", "/v1/ring/lookup", LookupRequest, Holder)
ALLOCATE = Request("POST", "/v1/ring/allocate", AllocateRequest, Holder, timeout_s=ANSWER_S)
CLAIM = Request("POST", "/v1/ring/claim", ClaimRequest, Holder, timeout_s=ANSWER_S)
RELEASE = Request("POST", "/v1/ring/release", ReleaseRequest, Changed, timeout_s=ANSWER_S)
YIELD = Request("POST", "/v1/ring/yield", YieldRequest, Changed, timeout_s=ANSWER_S)
