"""Encodes nftables tables, and the differences between two tables, as netlink messages. This module does no I/O."""

import re
import struct
import sys
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cache, lru_cache
from itertools import islice, repeat
from typing import Any, Final, TypeVar, cast

from msgspec import Struct
from pyroute2.netlink import NLM_F_APPEND, NLM_F_CREATE, NLM_F_REQUEST, nlmsg_atoms
from pyroute2.netlink.nfnetlink import NFNL_SUBSYS_NFTABLES, nfgen_msg
from pyroute2.netlink.nfnetlink import nftsocket as nft

from weavemesh.linux.claims import Family
from weavemesh.linux.netlink.sockets import pack_attribute, pack_message
from weavemesh.linux.nftables import elements as nft_elements
from weavemesh.linux.nftables import rules as nft_rules
from weavemesh.linux.nftables.expressions import Expression

_BATCH: Final = (0x10, 0x11)
"""The message types NFNL_MSG_BATCH_BEGIN and NFNL_MSG_BATCH_END (linux/netfilter/nfnetlink.h)."""
_COMMENT_BYTES_MAX: Final = 127
_ELEMENTS_MAX: Final = 200
"""Maximum number of set elements per message. A netlink attribute is limited to 64 KiB, and a name to 256 bytes."""
_DYNAMIC_ELEMENTS_MAX: Final = 1 << 19
"""Maximum size of a dynamic set, which rules add elements to. Each element uses about 100 bytes of kernel memory."""
_ELEMENT_DATA, _ELEMENT_OBJECT = 2, 9  # linux/netfilter/nf_tables.h
_Named = TypeVar("_Named", nft_rules.Chain, nft_rules.Set, nft_rules.Map)


class ObjectMessage(nfgen_msg):  # type: ignore[misc]
    """The attributes of a stateful object such as a counter, for which pyroute2 has no class."""

    prefix = "NFTA_OBJ_"
    nla_map = (
        ("NFTA_OBJ_UNSPEC", "none"),
        ("NFTA_OBJ_TABLE", "asciiz"),
        ("NFTA_OBJ_NAME", "asciiz"),
        ("NFTA_OBJ_TYPE", "be32"),
        ("NFTA_OBJ_DATA", "hex"),
    )


class Message(Struct):
    """An nftables netlink message without its headers, which `encode` adds."""

    of: Any
    """The pyroute2 class that describes this message's attributes."""
    kind: int
    content: bytes = b""

    def encode(self, number: int, family: Family) -> bytes:
        kind, flags = NFNL_SUBSYS_NFTABLES << 8 | self.kind, NLM_F_REQUEST | NLM_F_CREATE | NLM_F_APPEND
        return pack_message(kind, flags, number, bytes([nft_rules.FAMILIES[family], 0, 0, 0]) + self.content)


def transaction(messages: Iterable[Message], family: Family, *, is_dry_run: bool = False) -> bytes:
    """Encode messages as one datagram, of which the kernel applies all or nothing."""
    header = bytes(2) + NFNL_SUBSYS_NFTABLES.to_bytes(2)
    begin, end = (pack_message(kind, NLM_F_REQUEST, 0, header) for kind in _BATCH)
    content = begin + b"".join(message.encode(number, family) for number, message in enumerate(messages))
    # Without the end-of-batch marker, the kernel rolls back the batch.
    return content if is_dry_run else content + end


def _message(of: Any, kind: int, **attributes: Any) -> Message:
    return Message(of, kind, _attributes(of, ((of.prefix + name, value) for name, value in attributes.items())))


def _attributes(of: Any, values: Iterable[tuple[str, Any]]) -> bytes:
    """Encode attributes according to the pyroute2 message class `of`.

    This takes 20 µs per rule, whereas pyroute2's own encoder takes 1 ms.
    """
    types = _types(of)
    return b"".join(pack_attribute(types[name][0], _content(types[name][1], value)) for name, value in values)


@cache
def _types(of: Any) -> dict[str, tuple[int, Any]]:
    """Return the number and type of each attribute of a pyroute2 message class, by attribute name."""
    attributes = ((number, name, kind.lstrip("*")) for number, (name, kind) in enumerate(of.nla_map))
    return {
        name: (number, getattr(of, kind, None) or getattr(nlmsg_atoms, kind, None)) for number, name, kind in attributes
    }


def _content(of: Any, value: Any) -> bytes:
    match value:
        case bytes():
            return value
        case str():
            return value.encode() + b"\0"
        case Expression():
            # Strip the 4-byte NFTA_LIST_ELEM header, because this expression is not part of a rule's expression list.
            return _expression(value)[4:]
        case dict():
            return _attributes(of, value["attrs"])
        # Convert a list of flag names to a bit mask.
        case [str(), *_]:
            value = sum(1 << of.ops.index(flag) for flag in value)
    return struct.pack(of.fields[0][1], value)


@lru_cache(maxsize=1 << 12)
def _part(part: nft_rules.Part) -> bytes:
    return b"".join(_expression(expression) for expression in part if expression.name != nft_rules.COMMENT)


def _expression(expression: Expression) -> bytes:
    """Encode an expression as an element of a rule's expression list."""
    of = getattr(nft.nft_rule_msg.nft_expr, f"nft_{expression.name}", None)
    prefix = f"NFTA_{expression.name.upper()}_"
    data = _attributes(of, ((prefix + name, value) for name, value in expression.attributes.items())) if of else b""
    name = pack_attribute(1, expression.name.encode() + b"\0")
    return pack_attribute(1, name + (pack_attribute(2, data) if data else b""))


def flush_table(name: str) -> Message:
    """Return the message that removes all rules from a table."""
    return _message(nft.nft_rule_msg, nft.NFT_MSG_DELRULE, TABLE=name)


def _new_table(name: str) -> Message:
    """Return the message that creates a table unless it exists.

    It names no flags, because the kernel would refuse to remove `persist`, which a table has if it comes from a
    ruleset that the operator has stored under 0.6.0.
    """
    return _message(nft.nft_table_msg, nft.NFT_MSG_NEWTABLE, NAME=name)


def delete_table(name: str) -> Iterator[Message]:
    """Yield the messages that delete a table if it exists."""
    # Deleting a missing table is an error, so create it first.
    yield _new_table(name)
    yield _message(nft.nft_table_msg, nft.NFT_MSG_DELTABLE, NAME=name)


def delete_chain(table: str, name: str) -> Iterator[Message]:
    """Yield the messages that flush and delete a chain. No rule may still jump to the chain."""
    yield flush_chain(table, name)
    yield _message(nft.nft_chain_msg, nft.NFT_MSG_DELCHAIN, TABLE=table, NAME=name)


def change_keys(table: str, name: str, added: Collection[bytes], removed: Collection[bytes]) -> Iterator[Message]:
    """Yield the messages that add and remove set elements. They succeed whether or not the elements exist."""
    # Deleting a missing element is an error, so add it first.
    yield from _elements(nft.NFT_MSG_NEWSETELEM, table, name, map(_element, (*added, *removed)))
    yield from _elements(nft.NFT_MSG_DELSETELEM, table, name, map(_element, removed))


def in_place(table: nft_rules.Table, *, chains: Iterable[str], sets: Collection[str]) -> Iterator[Message]:
    """Yield the messages that replace all rules and elements of an existing table without recreating it.

    `chains` and `sets` name what the table currently contains. Dynamic sets keep the elements that rules have added.
    """
    name, filled_by_rules = table.name, {nft_map.name for nft_map in table.maps if nft_map.timeout_s is not None}
    wanted_sets = {nft_set.name for nft_set in table.sets} | {nft_map.name for nft_map in table.maps}
    wanted_chains = {chain.name for chain in table.chains}
    yield flush_table(name)
    for set_name in sets:
        if set_name not in wanted_sets:
            yield _message(nft.nft_set_msg, nft.NFT_MSG_DELSET, TABLE=name, NAME=set_name)
        elif set_name not in filled_by_rules:
            yield _message(nft.nft_set_elem_list_msg, nft.NFT_MSG_DELSETELEM, TABLE=name, SET=set_name)
    for chain_name in chains:
        if chain_name not in wanted_chains:
            yield _message(nft.nft_chain_msg, nft.NFT_MSG_DELCHAIN, TABLE=name, NAME=chain_name)
    yield from additions(nft_rules.Table(name), table)


def additions(before: nft_rules.Table, after: nft_rules.Table) -> Iterator[Message]:
    """Yield the first of the two transactions that turn the nftables table `before` into `after`.

    It creates chains and sets, adds set elements, replaces changed rules, and makes all changes to map elements.
    """
    name = after.name
    chains = _changed(before.chains, after.chains)
    maps, sets = _changed(before.maps, after.maps), _changed(before.sets, after.sets)
    yield _new_table(name)
    for counter, count in after.counters.items():
        if counter not in before.counters:
            value = pack_attribute(1, count.octets.to_bytes(8)) + pack_attribute(2, count.packets.to_bytes(8))
            yield _counter_message(nft.NFT_MSG_NEWOBJ, name, counter, DATA=value)
    yield from (_set_message(name, new) for old, new in sets if old is None)
    yield from (_set_message(name, new) for old, new in maps if old is None)
    yield from (_chain_message(name, new) for old, new in chains if old is None)
    new_sets = [new for old, new in sets if old is None]
    keys = nft_elements.keys_of(after.groups, {nft_set.number for nft_set in new_sets})
    for nft_set in new_sets:
        yield from _set_elements(nft.NFT_MSG_NEWSETELEM, name, nft_set, keys[nft_set.number])
    yield from _missing(nft.NFT_MSG_NEWSETELEM, name, after, before)
    replaced = [(old, new) for old, new in chains if old is None or (not new.changes_last and old.rules != new.rules)]
    # Linux 6.1 looks for loops within a transaction too, and new jumps can form one with the old rules of another
    # chain. So all old rules go before any jump is added.
    yield from (flush_chain(name, new.name) for old, new in replaced if old is not None)
    for old_map, new_map in maps:
        # Delete obsolete map elements now, rather than in the later transaction that deletes everything else. An
        # obsolete verdict map element would still send packets to old rules, which may jump to chains that have already
        # changed.
        if old_map is not None and old_map.elements == new_map.elements:
            continue
        if old_map is not None:
            removed = [key for key, value in old_map.elements.items() if new_map.elements.get(key, ()) != value]
            yield from _map_elements(nft.NFT_MSG_DELSETELEM, name, old_map, removed)
        present = {} if old_map is None else old_map.elements
        added = [key for key, value in new_map.elements.items() if present.get(key, ()) != value]
        yield from _map_elements(nft.NFT_MSG_NEWSETELEM, name, new_map, added)
    for _, new_chain in replaced:
        yield from _rules(name, new_chain)


def removals(before: nft_rules.Table, after: nft_rules.Table) -> Iterator[Message]:
    """Yield the second of the two transactions that turn the nftables table `before` into `after`.

    It deletes obsolete chains, sets and elements, and updates the chains whose rules must change after all others.
    """
    name = after.name
    chains = _changed(after.chains, before.chains)
    obsolete = [old.name for new, old in chains if new is None]
    for new_chain, old_chain in chains:
        if new_chain is not None and new_chain.changes_last and new_chain.rules != old_chain.rules:
            yield flush_chain(name, new_chain.name)
            yield from _rules(name, new_chain)
    yield from (flush_chain(name, chain_name) for chain_name in obsolete)
    for new_map, old_map in _changed(after.maps, before.maps):
        if new_map is None:
            yield _message(nft.nft_set_msg, nft.NFT_MSG_DELSET, TABLE=name, NAME=old_map.name)
    for new_set, old_set in _changed(after.sets, before.sets):
        if new_set is None:
            yield _message(nft.nft_set_msg, nft.NFT_MSG_DELSET, TABLE=name, NAME=old_set.name)
    yield from _missing(nft.NFT_MSG_DELSETELEM, name, before, after)
    yield from (
        _message(nft.nft_chain_msg, nft.NFT_MSG_DELCHAIN, TABLE=name, NAME=chain_name) for chain_name in obsolete
    )
    for counter in before.counters.keys() - after.counters.keys():
        yield _counter_message(nft.NFT_MSG_DELOBJ, name, counter)


def _counter_message(kind: int, table: str, name: str, **attributes: bytes) -> Message:
    """Creating a counter that exists leaves its value as it is."""
    return _message(ObjectMessage, kind, TABLE=table, NAME=name, TYPE=nft_rules.COUNTER_NAME.number, **attributes)


def _changed(before: Sequence[_Named], after: Sequence[_Named]) -> list[tuple[_Named | None, _Named]]:
    """Return an (old, new) pair for each item of `after` that is new or has changed since `before`.

    Items are matched by name and compared by identity. `old` is None if `before` has no item of that name.
    """
    if [part.name for part in before] == [part.name for part in after]:
        return [(old, new) for old, new in zip(before, after, strict=True) if old is not new]
    named = {part.name: part for part in before}
    return [(named.get(part.name), part) for part in after if named.get(part.name) is not part]


def _missing(kind: int, table: str, wanted: nft_rules.Table, present: nft_rules.Table) -> Iterator[Message]:
    """Yield messages that add or delete, depending on `kind`, the set elements that `wanted` has and `present` lacks.

    Only sets that exist in both tables are compared.
    """
    numbers = {nft_set.name: nft_set.number for nft_set in present.sets}
    both = [nft_set for nft_set in wanted.sets if nft_set.name in numbers]
    keys = nft_elements.missing(
        wanted.groups, present.groups, {numbers[nft_set.name]: nft_set.number for nft_set in both}
    )
    for nft_set in both:
        if nft_set.number in keys:
            yield from _set_elements(kind, table, nft_set, keys[nft_set.number])


def flush_chain(table: str, chain: str) -> Message:
    return _message(nft.nft_rule_msg, nft.NFT_MSG_DELRULE, TABLE=table, CHAIN=chain)


def _rules(table: str, chain: nft_rules.Chain) -> Iterator[Message]:
    """Yield the messages that append all rules of a chain."""
    for rule in chain.rules:
        attributes: dict[str, Any] = {"EXPRESSIONS": b"".join(map(_part, rule))}
        if rule[-1][0].name == nft_rules.COMMENT:
            attributes["USERDATA"] = _userdata({0: _comment(rule[-1][0].attributes["TEXT"])})
        yield _message(nft.nft_rule_msg, nft.NFT_MSG_NEWRULE, TABLE=table, CHAIN=chain.name, **attributes)


def _chain_message(table: str, chain: nft_rules.Chain) -> Message:
    attributes: dict[str, Any] = {}
    if chain.hook is not None:
        hook: list[tuple[str, int | str]] = [
            ("NFTA_HOOK_HOOKNUM", nft_rules.HOOKS[chain.hook]),
            ("NFTA_HOOK_PRIORITY", chain.priority),
        ]
        if chain.device is not None:
            hook.append(("NFTA_HOOK_DEV", chain.device))
        attributes = {"HOOK": {"attrs": hook}, "TYPE": chain.type}
    return _message(nft.nft_chain_msg, nft.NFT_MSG_NEWCHAIN, TABLE=table, NAME=chain.name, **attributes)


def _set_message(table: str, nft_set: nft_rules.Set | nft_rules.Map) -> Message:
    kind = 0
    for part in nft_set.key:
        kind = kind << 6 | part.number
    attributes: dict[str, Any] = {}
    userdata = {0: _byte_order(nft_set.key[0])}
    if isinstance(nft_set, nft_rules.Map):
        if nft_set.value is nft_rules.COUNTER_NAME:
            attributes = {"FLAGS": ["NFT_SET_OBJECT"], "OBJ_TYPE": nft_set.value.number}
        elif nft_set.value is not None:
            userdata[1] = _byte_order(nft_set.value)
            attributes = {"FLAGS": ["NFT_SET_MAP"], "DATA_TYPE": nft_set.value.number, "DATA_LEN": nft_set.value.size}
        if nft_set.timeout_s is not None:
            attributes = {
                "FLAGS": ["NFT_SET_TIMEOUT", "NFT_SET_EVAL"],
                "TIMEOUT": 1000 * nft_set.timeout_s,
                "DESC": {"attrs": [("NFTA_SET_DESC_SIZE", _DYNAMIC_ELEMENTS_MAX)]},
            }
        if nft_set.capacity is not None:
            attributes["DESC"] = {"attrs": [("NFTA_SET_DESC_SIZE", nft_set.capacity)]}
        if nft_set.has_counters:
            attributes["EXPR"] = nft_rules.COUNTER[0]
    elif nft_set.comment:
        userdata[7] = _comment(nft_set.comment)
    return _message(
        nft.nft_set_msg,
        nft.NFT_MSG_NEWSET,
        TABLE=table,
        NAME=nft_set.name,
        KEY_TYPE=kind,
        KEY_LEN=sum(_padded(part.size) for part in nft_set.key) if len(nft_set.key) > 1 else nft_set.key[0].size,
        # The kernel requires a set ID, but all our messages refer to sets by name.
        ID=1,
        USERDATA=_userdata(userdata),
        **attributes,
    )


def _userdata(values: Mapping[int, bytes]) -> bytes:
    """Encode user data, which the kernel stores for the `nft` tool: comments, and hints on how to display values."""
    return b"".join(bytes([kind, len(value)]) + value for kind, value in values.items())


def _comment(text: str) -> bytes:
    """Encode a comment, replacing quotes and anything but printable ASCII.

    `nft list` prints comments verbatim, so an unfiltered comment could inject rules when the listing is loaded again.
    """
    return re.sub(r'[^ -~]|"', "?", text).encode()[:_COMMENT_BYTES_MAX] + b"\0"


def _byte_order(of: nft_rules.DataType) -> bytes:
    return (2 if of.order == "big" else 1).to_bytes(4, sys.byteorder)


def _map_elements(
    kind: int, table: str, nft_map: nft_rules.Map, keys: Sequence[tuple[nft_rules.Value, ...]]
) -> Iterator[Message]:
    if keys and len(nft_map.key) > 1 and nft_map.value in nft_rules.ADDRESS_AND_PORT_TYPES.values():
        return _elements(kind, table, nft_map.name, _port_elements(nft_map, keys))
    return _elements(
        kind,
        table,
        nft_map.name,
        (_element(map_key(nft_map, key), _data(nft_map, nft_map.elements[key])) for key in keys),
    )


def _port_elements(nft_map: nft_rules.Map, keys: Sequence[tuple[nft_rules.Value, ...]]) -> Iterator[bytes]:
    """Encode the elements of a map of ports field by field, with the headers of the first one, which all share.

    For a range of 10,000 ports this takes 10 ms, compared to 80 ms with `_element`.
    """
    assert nft_map.value is not None
    key, data = map_key(nft_map, keys[0]), _data(nft_map, nft_map.elements[keys[0]])
    columns: list[Iterable[bytes]] = [repeat(_element(key, data)[: -len(key + data)])]
    for column, part in zip(zip(*keys, strict=True), nft_map.key, strict=True):
        size = _padded(part.size)
        packed = {value: _packed(value, part).ljust(size, b"\0") for value in set(column)}
        columns.append(map(packed.__getitem__, column))
    values = cast("Iterable[bytes]", map(nft_map.elements.__getitem__, keys))
    return map(b"".join, zip(*columns, repeat(data[: -nft_map.value.size]), values, strict=False))


def _elements(kind: int, table: str, name: str, elements: Iterable[bytes]) -> Iterator[Message]:
    remaining = iter(elements)
    while batch := b"".join(islice(remaining, _ELEMENTS_MAX)):
        yield _message(nft.nft_set_elem_list_msg, kind, TABLE=table, SET=name, ELEMENTS=batch)


def _element(key: bytes, attributes: bytes = b"") -> bytes:
    return pack_attribute(1, pack_attribute(1, pack_attribute(1, key)) + attributes)


def _set_elements(kind: int, table: str, nft_set: nft_rules.Set, keys: Iterable[int]) -> Iterator[Message]:
    """Yield the messages that add or delete elements of a set.

    All elements share one precomputed header. For 50,000 elements this takes 10 ms, compared to 50 ms with `_element`.
    """
    size = sum(_padded(part.size) for part in nft_set.key)
    header = _element(bytes(size))[:-size] + nft_set.prefix
    return _elements(
        kind, table, nft_set.name, map(header.__add__, nft_elements.packed(keys, has_port=len(nft_set.key) > 1))
    )


def _data(of: nft_rules.Map, value: nft_rules.Value | None) -> bytes:
    if value is None or of.value is None:
        return b""
    if isinstance(value, str):
        return pack_attribute(_ELEMENT_OBJECT, value.encode() + b"\0")
    # If the map's value is a tuple, it holds a single expression with a verdict, such as `accept` or `jump`.
    if isinstance(value, tuple):
        return pack_attribute(_ELEMENT_DATA, _attributes(nft.nft_data.nfta_data, value[0].attributes["DATA"]["attrs"]))
    return pack_attribute(_ELEMENT_DATA, pack_attribute(1, _packed(value, of.value)))


def _padded(size: int) -> int:
    return size + -size % 4


def _packed(value: nft_rules.Value, of: nft_rules.DataType) -> bytes:
    assert not isinstance(value, tuple | str), "this is no plain value"
    if isinstance(value, int):
        return value.to_bytes(of.size, of.order)
    return value if isinstance(value, bytes) else value.packed


def map_key(of: nft_rules.Map, key: tuple[nft_rules.Value, ...]) -> bytes:
    # Only the fields of a concatenated key are padded.
    if len(key) == 1:
        return _packed(key[0], of.key[0])
    return b"".join(
        _packed(value, part).ljust(_padded(part.size), b"\0") for value, part in zip(key, of.key, strict=True)
    )
