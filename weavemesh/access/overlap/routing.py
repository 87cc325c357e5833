"""Builds the rules and routes that route some packets as the host would without the mesh. This module does no I/O.

The mesh's routes are in the main table, and no rule can look past them. So a table of ours has a copy of the host's own
routes. Without an overlap, the selected packets look there after all rules of other programs, just before `main`.

With an overlap, those rules may lead to the main table themselves, as wg-quick's do. So the first rules send the
selected packets to a block after all others, which repeats the host's rules with our table in place of `main`. Where
the host has its own routes into the range, the next ones prefer the mesh for all other packets. Only such hosts get the
block, because a VPN client that knows its rule only by the table takes the copy for its own, and then adds none.

Routed networks have a table of their own, in which no route of another program competes. One of the first rules sends
all packets there, except for the selected ones.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from msgspec import Struct
from msgspec.structs import replace
from pyroute2.netlink.rtnl.fibmsg import FR_ACT_BLACKHOLE, FR_ACT_NOP, FR_ACT_PROHIBIT, FR_ACT_UNREACHABLE

from weavemesh.access.overlap.surroundings import Surroundings
from weavemesh.base.types import IPNetwork, overlap, within
from weavemesh.linux import claims
from weavemesh.linux.netlink.routing_rules import RoutingRule, Selector, disguised, selectors, with_mark
from weavemesh.linux.netlink.rtnetlink import LOCAL_TABLE, MAIN_TABLE, PROTOCOL, KernelRoute

_BLOCK: Final = claims.COPIED_RULES.value
_BLOCK_END: Final = _BLOCK + claims.COPIED_RULES.count - 1


class Selection(Struct, frozen=True):
    """Packets that are routed as without the mesh."""

    source: IPNetwork
    destination: IPNetwork
    selectors: frozenset[Selector]


def routes(
    selections: Collection[Selection], host: Surroundings, *, colliding: Collection[IPNetwork]
) -> list[KernelRoute]:
    """Return the content of both tables."""
    destinations = {selection.destination for selection in selections}
    in_main = (route for route in (*host.routes, *host.defaults) if route.table == MAIN_TABLE)
    own = (route for route in in_main if any(overlap(route.destination, network) for network in destinations))
    to_containers = (route for route in host.to_containers if route.destination not in colliding)
    copies = (claims.OWN_TABLE, own), (claims.CONTAINER_TABLE, to_containers)
    return [
        replace(route, table=table.value, protocol=PROTOCOL, is_multipath=False)
        for table, originals in copies
        for route in originals
    ]


def rules(
    selections: Collection[Selection],
    host: Surroundings,
    *,
    ranges: Collection[IPNetwork],
    routed: Collection[IPNetwork],
    has_overlap: bool,
) -> Iterator[RoutingRule]:
    """Yield the rules for both address families. `routed` has the networks that the host reaches through gateways."""
    for version in (4, 6):
        others = [rule for rule in host.rules if rule.version == version and rule.priority > 0]
        first = _first_priority(version, host)
        selected = [selection for selection in selections if selection.source.version == version]
        yield from _to_containers(selected, priority=first)
        yield from _past_source_routing(selected, others, priority=first + 4)
        for selection in selected:
            yield _select(selection, first=first, has_overlap=has_overlap)
        if selected and has_overlap:
            yield from _block(version, [rule for rule in others if _may_match(rule, selected)])
        for mesh in ranges:
            if mesh.version == version:
                yield from _prefer_mesh(mesh, host, priority=first + 2)
        networks = [network for network in routed if network.version == version]
        if networks and not any(_blocks(rule, networks) for rule in others):
            yield from _prefer_gateways(networks, others, priority=first + 2)
            if not has_overlap:
                yield from _past_gateways([it for it in selected if it.destination in networks], first=first)


def to_nodes(versions: Collection[int], host: Surroundings, *, ranges: Collection[IPNetwork]) -> Iterator[RoutingRule]:
    """Yield the rules for the packets that `access.nodes` has marked, and for those of pods while its table is gone."""
    is_no_reply = selectors(without_mark=claims.NODE_REPLY_MARK.mask)
    for version in versions:
        rule = RoutingRule(version=version, priority=_first_priority(version, host), table=claims.NODE_TABLE.value)
        yield replace(rule, selectors=with_mark(claims.NODE_MARK.mask))
        for mesh in ranges:
            # From an address of the host, the rule would catch the tunnel's own packets.
            if mesh.version == version and not any(own in mesh for own in host.addresses):
                yield replace(rule, source=mesh, selectors=is_no_reply)


def _first_priority(version: int, host: Surroundings) -> int:
    """A rule that another program adds without a priority goes before all others, so no fixed one would stay first."""
    taken = (rule.priority for rule in host.rules if rule.version == version and rule.priority > 0)
    return max(min((priority - claims.FIRST_RULES.count for priority in taken), default=claims.FIRST_RULES.value), 1)


def _past_source_routing(
    selections: Collection[Selection], others: Collection[RoutingRule], *, priority: int
) -> Iterator[RoutingRule]:
    """Keep the host's rules for its own addresses from taking the replies that belong in the mesh."""
    is_marked = with_mark(claims.MESH_MARK.mask)
    for own in {selection.source for selection in selections}:
        if any(rule.source and overlap(rule.source, own) for rule in others):
            yield RoutingRule(version=own.version, priority=priority, table=MAIN_TABLE, source=own, selectors=is_marked)


def _to_containers(selections: Collection[Selection], *, priority: int) -> Iterator[RoutingRule]:
    for source in {selection.source for selection in selections}:
        if source.version == 4 and not source[0].is_unspecified:
            yield RoutingRule(version=4, priority=priority, table=claims.CONTAINER_TABLE.value, source=source)


def _select(selection: Selection, *, first: int, has_overlap: bool) -> RoutingRule:
    return RoutingRule(
        version=selection.source.version,
        priority=first + 1 if has_overlap else claims.LAST_RULES.value,
        goto=_BLOCK + 1 if has_overlap else 0,
        table=0 if has_overlap else claims.OWN_TABLE.value,
        source=selection.source,
        destination=selection.destination,
        selectors=selection.selectors,
    )


def _may_match(rule: RoutingRule, selections: Collection[Selection]) -> bool:
    return rule.is_inverted or any(
        overlap(rule.source or selection.source, selection.source)
        and overlap(rule.destination or selection.destination, selection.destination)
        for selection in selections
    )


def _block(version: int, others: Sequence[RoutingRule]) -> Iterator[RoutingRule]:
    # A packet without any route gets here too.
    yield RoutingRule(version=version, priority=_BLOCK, goto=_BLOCK_END)
    copied = list(enumerate(others, start=_BLOCK + 1))
    for priority, rule in copied:
        targets = (later for later, target in copied if target.priority >= rule.goto)
        goto = next(targets, _BLOCK_END) if rule.goto else 0
        copy = replace(rule, table=claims.OWN_TABLE.value) if rule.table == MAIN_TABLE else disguised(rule)
        yield replace(copy, priority=priority, goto=goto, is_ours=True)
    # If a link has lost its copied routes while no agent runs, its own subnet still works.
    yield RoutingRule(version=version, priority=_BLOCK_END, table=MAIN_TABLE)


def _blocks(rule: RoutingRule, networks: Collection[IPNetwork]) -> bool:
    """Return whether a rule refuses unmarked packets for these networks, so that ours must not come before it."""
    may_match = rule.is_inverted or (not rule.mark[0] and any(overlap(rule.destination or it, it) for it in networks))
    return may_match and rule.action in (FR_ACT_BLACKHOLE, FR_ACT_UNREACHABLE, FR_ACT_PROHIBIT)


def _prefer_gateways(
    networks: Sequence[IPNetwork], others: Collection[RoutingRule], *, priority: int
) -> Iterator[RoutingRule]:
    version = networks[0].version
    # The rule for the local table may have been moved back, as for VRFs.
    if any(rule.table == LOCAL_TABLE for rule in others):
        for network in networks:
            yield RoutingRule(version=version, priority=priority, table=LOCAL_TABLE, destination=network)
    yield RoutingRule(version=version, priority=priority + 1, table=claims.ROUTED_TABLE.value)


def _past_gateways(selections: Collection[Selection], *, first: int) -> Iterator[RoutingRule]:
    """Let the host's replies skip the table of the routed networks, and go on with the rules of other programs."""
    for selection in selections:
        yield replace(_select(selection, first=first, has_overlap=True), goto=first + 4)
    for version in {selection.source.version for selection in selections}:
        yield RoutingRule(version=version, priority=first + 4, action=FR_ACT_NOP)


def _prefer_mesh(mesh: IPNetwork, host: Surroundings, *, priority: int) -> Iterator[RoutingRule]:
    overlapping = [route for route in host.routes if overlap(route.destination, mesh)]
    is_inside = any(within(route.destination, mesh) for route in overlapping)
    is_in_other_table = any(route.table != MAIN_TABLE for route in overlapping)
    tables = {
        # The rule for the local table may have been moved back, as for VRFs.
        LOCAL_TABLE: is_inside or is_in_other_table,
        claims.NODE_TABLE.value: is_inside,
        MAIN_TABLE: is_in_other_table,
    }
    for offset, (table, is_needed) in enumerate(tables.items()):
        if is_needed:
            yield RoutingRule(version=mesh.version, priority=priority + offset, table=table, destination=mesh)
