"""Determines whose votes are counted when several peers create a mesh, and explains why a quorum is missing.

The rule
--------
Peer x counts the vote of peer z only if both have the same electorate, that is, if both were given the initial peers in
the same way (as a count or as a list of addresses) and expect the same number N of them. In addition:

- **By count** (`--initial-peers N`): at most N peers have this electorate. If there are more, no vote is counted.
- **By addresses**: x has found z at one of the addresses in x's list, and z has found x at one of those in z's list. If
  x has found a peer with the same N, and the two together name more than N peers, x counts no votes, because one of the
  lists is wrong.

The two kinds do not mix. A peer that was given addresses does not vote with peers that were given a count. It is
probably a new peer that was given one address to join, and it will copy the ring from the others.

Why any two majorities intersect
--------------------------------
A quorum is N // 2 + 1 distinct peers whose votes are counted by some peer. *By count*, if at most N peers are given the
number, all quorums are majorities of these N peers. *By addresses*, a quorum of x is a subset of the list of x, so if
all lists name the same N peers, all quorums are majorities of them. Two majorities of the same N peers have at least
one peer in common.

Learning names late, forgetting them or restarting is safe, because it can only make a peer count fewer votes. A
reinstalled peer has forgotten its Paxos promises, but it also has a new name. Any peer that knows both names then sees
more than N initial peers, and counts no votes.

*Lists that differ*: x and z count each other's votes only if each names the other. Hosts whose lists form a chain, a
circle or a star therefore create no mesh, except among peers that name each other. The remaining peers join later.

Two disjoint quorums remain possible in one case: the command lines describe two groups, a majority in each group name
each other with the same N, and the two majorities do not hear of each other in time. No rule can prevent this if a
majority may start without the rest, because to each group the other looks like peers that are down. The result is two
meshes, which is what the command lines describe, and the status reports two rings.
"""

from collections.abc import Collection, Iterable

from ipam_crdt.reason import Kind, Reason, Title, and_more
from ipam_crdt.types import Owner
from ipam_crdt.votes import ElectorateKind, Vote

NAMES_SHOWN_MAX = 8
"""Maximum number of peers listed by name in one message, so that it fits in a terminal."""
SAME_LIST = "give each initial host the addresses of all the others"
SAME_COUNT = (
    "run the same `weavemesh set --initial-peers COUNT` on all initial hosts, then `weavemesh stop` and `weavemesh up`"
)
START_AGAIN = f"run `weavemesh reset` on the initial hosts that have no address ring, and start them again: {SAME_LIST}"


def voters(own: Vote, votes: Iterable[Vote]) -> list[Vote]:
    """Return the votes on creating the mesh that count towards a peer's quorum. `own` is that peer's vote, and is
    included.

    The list is empty if more peers are trying to create the mesh than that peer was told to expect.
    """
    equals = [vote for vote in votes if vote.electorate == own.electorate]
    expected = own.electorate.expected
    match own.electorate.kind:
        case ElectorateKind.COUNT:
            return equals if len(equals) <= expected else []
        case ElectorateKind.ADDRESSES:
            named = [vote for vote in equals if vote.name in own.known]
            if any(len({*own.known, *vote.known}) > expected for vote in named):
                return []
            return [vote for vote in named if own.name in vote.known]
        case _:
            return []


def explain(own: Vote | None, votes: Iterable[Vote], reachable: Collection[Owner], title: Title) -> Reason:
    """Explain why there is no ring yet."""
    if own is None or own.electorate.kind is ElectorateKind.JOIN:
        remedy = "wait for a host of the mesh, or name one with `weavemesh connect HOST`"
        return Reason(Kind.NO_RING, "this host joins a mesh and creates none", remedy)
    everyone = sorted(votes, key=lambda vote: vote.name)
    if surplus := _surplus(own, everyone, title):
        return surplus
    counting = voters(own, everyone)
    quorum = own.electorate.quorum
    if len(counting) < quorum:
        return _mismatch(own, everyone, title) or _missing(own, counting, title)
    unreachable = tuple(vote.name for vote in counting if vote.name != own.name and vote.name not in reachable)
    if len(counting) - len(unreachable) < quorum:
        sentence = (
            f"{quorum} of {own.electorate.expected} initial hosts must be reachable to create the mesh, but these are "
            f"not: {_list(unreachable, title)}"
        )
        return Reason(Kind.NO_RING, sentence, "`weavemesh status connections` shows why", unreachable)
    return Reason(Kind.NO_RING, "the initial hosts are creating the mesh", "wait a few seconds")


def _surplus(own: Vote, votes: list[Vote], title: Title) -> Reason | None:
    """Explain that the mesh cannot be created because more peers are trying to create it than we were told to expect.
    Return None if that is not the case.
    """
    expected = own.electorate.expected
    too_many = f"more than {expected} initial hosts"
    equals = [vote for vote in votes if vote.electorate == own.electorate]
    if own.electorate.kind is ElectorateKind.COUNT:
        if len(equals) <= expected:
            return None
        names = tuple(vote.name for vote in equals)
        sentence = f"{too_many}: {_list(names, title)} were all started with --initial-peers {expected}"
        return Reason(
            Kind.INITIAL_PEERS_DIFFER,
            sentence,
            f"on all but {expected} of them, run `weavemesh set --observer --unset initial-peers`, then `weavemesh "
            "stop` and `weavemesh up`",
            names,
        )
    if len(own.known) > expected:
        sentence = f"{too_many} are at the addresses given: {_list(own.known, title)}"
        return Reason(Kind.INITIAL_PEERS_DIFFER, sentence, START_AGAIN, own.known)
    for vote in equals:
        together = {*own.known, *vote.known}
        if vote.name in own.known and len(together) > expected:
            sentence = f"{too_many}: {title(vote.name)} and this host together name {_list(together, title)}"
            return Reason(Kind.INITIAL_PEERS_DIFFER, sentence, START_AGAIN, (vote.name,))
    return None


def _mismatch(own: Vote, votes: list[Vote], title: Title) -> Reason | None:
    """Explain that the mesh cannot be created because one of the peers creating it was started with options that do not
    match ours. Return None if there is no such peer.
    """
    is_counted = own.electorate.kind is ElectorateKind.COUNT
    for vote in votes:
        is_initial = vote.electorate.kind is ElectorateKind.COUNT if is_counted else vote.name in own.known
        if vote.name == own.name or not is_initial:
            continue
        if vote.electorate != own.electorate:
            sentence = (
                f"{title(vote.name)} was started {_describe_options(vote)} and this host {_describe_options(own)}"
            )
            remedy = SAME_COUNT if is_counted else SAME_LIST
            return Reason(Kind.INITIAL_PEERS_DIFFER, sentence, remedy, (vote.name,))
        if not is_counted and own.name not in vote.known:
            sentence = f"{title(vote.name)} has not found this host at any of the addresses that it was given"
            remedy = f"{SAME_LIST}, or wait until the initial hosts have created the mesh"
            return Reason(Kind.NO_RING, sentence, remedy, (vote.name,))
    return None


def _missing(own: Vote, counting: list[Vote], title: Title) -> Reason:
    expected, quorum = own.electorate.expected, own.electorate.quorum
    heard = {vote.name for vote in counting}
    silent = tuple(name for name in own.known if name not in heard)
    unheard = f", not of {_list(silent, title)}" if silent else ""
    return Reason(
        Kind.NO_RING,
        f"waiting for {quorum - len(heard)} more of {expected} initial hosts: heard of {_list(heard, title)}{unheard}",
        "start the others, or wait if they run; `weavemesh status targets` shows why a host does not answer",
        silent,
    )


def _describe_options(vote: Vote) -> str:
    match vote.electorate.kind:
        case ElectorateKind.COUNT:
            return f"with --initial-peers {vote.electorate.expected}"
        case ElectorateKind.ADDRESSES:
            number = vote.electorate.expected - 1
            return f"with {number} address{'' if number == 1 else 'es'} of initial hosts"
        case _:
            return "to join"


def _list(names: Iterable[Owner], title: Title) -> str:
    in_order = sorted(names)
    return ", ".join(map(title, in_order[:NAMES_SHOWN_MAX])) + and_more(len(in_order) - NAMES_SHOWN_MAX) or "none"
