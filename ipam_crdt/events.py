"""The inputs and the outputs of the allocator.

An *ident* names what gets an address: the id of a container with its interface, for example. Deadlines are in seconds
on the caller's monotonic clock, the same as `now`.
"""

from ipaddress import IPv4Address, IPv4Network

from msgspec import Struct

from ipam_crdt.reason import Reason
from ipam_crdt.types import Owner
from ipam_crdt.votes import Electorate


class Allocate(Struct, frozen=True):
    """Ask for any address. The answer is `Allocated` or `Refused`, at the latest at the deadline.

    An ident that has an address gets the same one again. If a request of the ident waits already, the new deadline
    replaces the old one.
    """

    ident: str
    deadline: float


class Claim(Struct, frozen=True):
    """Ask for this address. The answer is as for `Allocate`. It is refused at once if another ident here has the
    address.
    """

    ident: str
    address: IPv4Address
    deadline: float


class Release(Struct, frozen=True):
    """The ident no longer needs its address. A pending request is refused. An unknown ident is ignored."""

    ident: str


class RingReceived(Struct, frozen=True):
    """A peer has sent its ring: its `state()`, or the payload of its `Announce`. Only a peer without a ring uses it."""

    source: Owner
    payload: bytes


class StatementReceived(Struct, frozen=True):
    """The newest signed record of a peer contains this statement: the payload of its `Publish`.

    As soon as there is a ring (`ready`), also after a restart, the caller passes all known statements. Then it passes
    each new one. One of them can be our own, from an earlier run: our disk may have been restored from a backup.
    """

    source: Owner
    """The peer that signed the record."""
    payload: bytes
    is_member: bool = True
    """Whether the peer can prove that it is a member now. If not, no other statement of it will follow."""


class MessageReceived(Struct, frozen=True):
    """A peer has sent us the payload of a `Send`."""

    source: Owner
    payload: bytes


class PeersReachable(Struct, frozen=True):
    """Exactly these peers can get a message now."""

    owners: tuple[Owner, ...]


class PeersProven(Struct, frozen=True):
    """Which peers have shown that they exist. Before the first of these inputs, all count as proven."""

    proven: frozenset[Owner]
    """Their tunnels have answered, or they have a link with us. They come first where a limit is reached."""
    unheard: frozenset[Owner] = frozenset()
    """Owners whose statements the caller has no room for. They do not count as silent."""


class Gone(Struct, frozen=True):
    """A person or the cluster declares a peer gone for ever. Our statement spreads this.

    It has no effect while the peer is running. If the peer is silent for longer than its lease, others reclaim its
    addresses.
    """

    owner: Owner | None
    """None: all peers that do not prove that they are members."""


class Leave(Struct, frozen=True):
    """Give up all our addresses for good. This is done when `has_handed_over` is true."""


class Yield(Struct, frozen=True):
    """Transfer what we own of this range to another peer. A person decides this if two peers claim the same range.

    If `to` is ourselves, we start to use blocks that we did not ask for.
    """

    network: IPv4Network
    to: Owner


class ClockChanged(Struct, frozen=True):
    """The clock was set, or the host was suspended. `now` plus `unix_offset` is the wall clock, since 1970."""

    unix_offset: float


class ElectorateChanged(Struct, frozen=True):
    """The names that we were given have more or fewer addresses now. This acts like a restart with another list."""

    electorate: Electorate


class InitialPeers(Struct, frozen=True):
    """The peers at the addresses that we were given to create or join a mesh, as far as they are known.

    A person or the cluster named these addresses, so these peers are trusted more than others. A new peer copies their
    ring, and asks them first for a block. They can become our successors.
    """

    owners: tuple[Owner, ...]


Input = (
    Allocate
    | Claim
    | Release
    | RingReceived
    | StatementReceived
    | MessageReceived
    | PeersReachable
    | PeersProven
    | InitialPeers
    | ElectorateChanged
    | Gone
    | Leave
    | Yield
    | ClockChanged
)


class Persist(Struct, frozen=True):
    """Write this snapshot to disk before the outputs after it are performed. It is always the first output."""

    snapshot: bytes


class Publish(Struct, frozen=True):
    """Sign this statement and spread it in our record, in place of the one before."""

    payload: bytes


class Announce(Struct, frozen=True):
    """Send this to all peers. It is used only while a mesh is created."""

    payload: bytes


class Send(Struct, frozen=True):
    """Send a message to one peer. It may be lost or arrive twice."""

    destination: Owner
    payload: bytes


class Allocated(Struct, frozen=True):
    """The ident has this address until it is released."""

    ident: str
    address: IPv4Address


class Refused(Struct, frozen=True):
    """The ident gets no address. The caller may ask again."""

    ident: str
    reason: Reason


class OwnershipChanged(Struct, frozen=True):
    """The owner of some block has changed. `owned()` returns the present state."""


Output = Persist | Publish | Announce | Send | Allocated | Refused | OwnershipChanged
