"""The multicast members of a host, and their encoding in the host's document. This module does no I/O."""

from bisect import bisect_left
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address
from typing import Annotated, Final

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from weavemesh.containers.multicast.addresses import Group, is_forwarded
from weavemesh.mesh.directory.document import fits_as_attachment

ATTACHMENT: Final = "groups"
"""Name under which a host's multicast memberships are attached to its document."""
SLOTS: Final = 256
"""Maximum number of pods per host that can join multicast groups. Each such pod gets a number below this limit, called
its slot. Senders use these numbers to say which pods may receive a frame.
"""
GROUPS_MAX: Final = 4096
"""Maximum number of groups joined on one host. Each group needs an nftables set element on every host that has pods."""
MEMBERSHIPS_MAX: Final = 16_384
"""Maximum number of group memberships on one host. Each membership needs an nftables set element on that host."""
MTU_MIN: Final = 1280


class Member(Struct, frozen=True):
    """A pod that has joined at least one multicast group."""

    address: IPv4Address
    slot: int
    groups: tuple[Group, ...]


class Members(Struct, frozen=True):
    """The pods on one host that have joined multicast groups."""

    members: tuple[Member, ...] = ()
    mtu: int = 0
    """The size in bytes of the largest packet that all of the members can receive."""

    @property
    def memberships(self) -> int:
        return sum(len(member.groups) for member in self.members)


class _Encoded(Struct, frozen=True, array_like=True):
    """The wire format of a host's multicast members. Later releases may append fields."""

    mtu: int
    addresses: Annotated[dict[Annotated[int, Meta(ge=0, lt=SLOTS)], bytes], Meta(max_length=SLOTS)]
    """Maps the slot of each pod that has joined a multicast group to its packed IPv4 address. A slot is a small number
    that identifies the pod on its host.
    """
    groups: Annotated[tuple[tuple[Group, bytes], ...], Meta(max_length=GROUPS_MAX)]
    """Pairs of a multicast group's address and the pods that have joined it. Each pod is one byte: its key in
    `addresses`.
    """


class _Stored(_Encoded, frozen=True, array_like=True):
    """The format in which a host saves its multicast memberships in the state directory.

    It extends the wire format, so `decode` can also read it.
    """

    resting: Annotated[dict[Annotated[int, Meta(ge=0, lt=SLOTS)], bytes], Meta(max_length=SLOTS)] = {}
    """Maps each recently freed slot (the number that identifies a multicast receiver on its host) to the packed address
    of the pod that last held it. These slots should not be reused yet.
    """


def encode(host: Members, quarantined: Mapping[int, IPv4Address] = {}) -> bytes:
    """Encode a host's multicast memberships.

    `quarantined` maps the recently freed receiver numbers (slots), which should not be reused yet, to the pods that
    last held them. Pass it when encoding for the state directory, but not for the host's document. The result is empty
    if there is nothing to encode.
    """
    if not host.members and not quarantined:
        return b""
    slots: dict[Group, list[int]] = {}
    for member in host.members:
        for group in member.groups:
            slots.setdefault(group, []).append(member.slot)
    addresses = {member.slot: member.address.packed for member in host.members}
    groups = tuple((group, bytes(slots[group])) for group in sorted(slots))
    if not quarantined:
        return msgspec.msgpack.encode(_Encoded(host.mtu, addresses, groups))
    last_members = {slot: address.packed for slot, address in quarantined.items()}
    return msgspec.msgpack.encode(_Stored(host.mtu, addresses, groups, last_members))


def decode_quarantined(content: bytes) -> dict[int, IPv4Address]:
    """Decode which receiver numbers (slots) were freed too recently to be reused, from the output of `encode`.

    Return a map from each such slot to the address of the pod that last held it. The map is empty if `content` is
    invalid.
    """
    try:
        quarantined = msgspec.msgpack.decode(content, type=_Stored).resting
        return {slot: IPv4Address(packed) for slot, packed in quarantined.items()}
    except (msgspec.DecodeError, ValueError, RecursionError):
        return {}


def decode(content: bytes) -> Members:
    """Decode a host's multicast memberships from untrusted bytes. Invalid content yields no memberships."""
    try:
        encoded = msgspec.msgpack.decode(content, type=_Encoded)
        addresses = {slot: IPv4Address(packed) for slot, packed in encoded.addresses.items()}
    except (msgspec.DecodeError, ValueError, RecursionError):
        return Members()
    if sum(len(slots) for _, slots in encoded.groups) > MEMBERSHIPS_MAX:
        return Members()
    joined: dict[int, list[Group]] = {}
    for group, slots in dict(encoded.groups).items():
        for slot in addresses.keys() & slots if is_forwarded(group) else ():
            joined.setdefault(slot, []).append(group)
    members = (Member(addresses[slot], slot, tuple(groups)) for slot, groups in sorted(joined.items()))
    return Members(tuple(members), min(max(MTU_MIN, encoded.mtu), 0xFFFF))


def within_limits(members: Iterable[Member], *, mtu: int) -> Members:
    """Return the members, truncated to fit the limits. If they exceed a limit, each member keeps only its first N
    groups, where N is the largest number that fits.
    """
    wanted = Members(tuple(members), mtu)
    if _fits(wanted):
        return wanted

    def cut(count: int) -> Members:
        return Members(tuple(replace(member, groups=member.groups[:count]) for member in wanted.members), mtu)

    return cut(bisect_left(range(1, GROUPS_MAX + 1), True, key=lambda count: not _fits(cut(count))))


def _fits(host: Members) -> bool:
    return (
        host.memberships <= MEMBERSHIPS_MAX
        and len({group for member in host.members for group in member.groups}) <= GROUPS_MAX
        and fits_as_attachment(encode(host))
    )
