"""Reads the content of an nftables table from the kernel, as messages that create it again under any name.

A snapshot has what no declaration knows: counters, the elements of dynamic sets, and the rules of an earlier agent.
"""

from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final

from pyroute2.netlink.nfnetlink import nftsocket as nft

from weavemesh.linux.netlink.sockets import DUMP_ATTEMPTS, pack_attribute, raw_attributes
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.nftables.messages import Message
from weavemesh.linux.nftables.rules import Family
from weavemesh.linux.nftables.ruleset import NftablesError

_Attributes = dict[int, bytes]

# These are attribute types from linux/netfilter/nf_tables.h. A dump also has handles and statistics, which are dropped.
_TABLE, _SET_NAME, _SET_ID, _ELEMENTS, _EXPRESSIONS = 1, 2, 10, 3, 4
_LIST_ELEMENT, _EXPRESSION_NAME, _EXPRESSION_DATA, _EXTHDR_FLAGS = 1, 1, 2, 5
_OF_CHAIN: Final = {3, 4, 5, 7, 12}
"""Name, hook, policy, type and user data."""
_OF_SET: Final = {2, 3, 4, 5, 6, 7, 8, 9, 11, 12, 13, 17, 18}
"""Name, flags, key and data types, policy, size, timeouts, user data and expressions."""
_OF_ELEMENTS: Final = {2, 3}
"""Set and elements."""
_OF_RULE: Final = {2, 4, 7}
"""Chain, expressions and user data."""


def take(table: str, family: Family) -> Iterator[Message]:
    """Yield messages that lack only their table's name. Blocks, and raises NftablesError if a dump fails."""
    for chain in _dump(nft.nft_chain_msg, nft.NFT_MSG_GETCHAIN, table, family):
        yield Message(nft.nft_chain_msg, nft.NFT_MSG_NEWCHAIN, _pack(chain, _OF_CHAIN))
    for number, nft_set in enumerate(_dump(nft.nft_set_msg, nft.NFT_MSG_GETSET, table, family)):
        content = _pack(nft_set, _OF_SET) + pack_attribute(_SET_ID, number.to_bytes(4))
        yield Message(nft.nft_set_msg, nft.NFT_MSG_NEWSET, content)
        for elements in _dump_elements(table, family, _text(nft_set[_SET_NAME])):
            yield Message(nft.nft_set_elem_list_msg, nft.NFT_MSG_NEWSETELEM, _pack(elements, _OF_ELEMENTS))
    for rule in _dump(nft.nft_rule_msg, nft.NFT_MSG_GETRULE, table, family):
        expressions = (_acceptable(expression) for _, expression in raw_attributes(rule[_EXPRESSIONS]))
        rule[_EXPRESSIONS] = b"".join(pack_attribute(_LIST_ELEMENT, expression) for expression in expressions)
        yield Message(nft.nft_rule_msg, nft.NFT_MSG_NEWRULE, _pack(rule, _OF_RULE))


def into(table: str, snapshot: Iterable[Message]) -> Iterator[Message]:
    """Yield the messages that fill the empty table of this name."""
    name = pack_attribute(_TABLE, table.encode() + b"\0")
    return (Message(message.of, message.kind, name + message.content) for message in snapshot)


def _dump(of: Any, kind: int, table: str, family: Family, **selector: str) -> list[_Attributes]:
    messages = ruleset.dump_raw(of, kind, {"TABLE": table, **selector}, family=family)
    # The kernel dumps the chains of all tables.
    decoded = (dict(raw_attributes(message)) for message in messages)
    return [attributes for attributes in decoded if _text(attributes[_TABLE]) == table]


def _dump_elements(table: str, family: Family, name: str) -> list[_Attributes]:
    """Dump all elements of a set.

    The kernel resumes a long dump by position. If it resizes the set meanwhile, as it does soon after a large change,
    it repeats some elements in place of others, and reports no error.
    """
    for _ in range(DUMP_ATTEMPTS):
        messages = _dump(nft.nft_set_elem_list_msg, nft.NFT_MSG_GETSETELEM, table, family, SET=name)
        elements = [element for message in messages for _, element in raw_attributes(message[_ELEMENTS])]
        if len(set(elements)) == len(elements):
            return messages
    raise NftablesError(f"the set {name} changes faster than it can be read", remedy="try again")


def _acceptable(expression: bytes) -> bytes:
    """Return an expression as the kernel accepts it. It dumps empty flags for `exthdr`, but refuses them in a write."""
    attributes = dict(raw_attributes(expression))
    if attributes[_EXPRESSION_NAME] != b"exthdr\0":
        return expression
    data = dict(raw_attributes(attributes[_EXPRESSION_DATA]))
    if data.get(_EXTHDR_FLAGS) == bytes(4):
        del data[_EXTHDR_FLAGS]
    attributes[_EXPRESSION_DATA] = _pack(data, data)
    return _pack(attributes, attributes)


def _pack(attributes: _Attributes, kinds: Collection[int]) -> bytes:
    return b"".join(pack_attribute(kind, value) for kind, value in attributes.items() if kind in kinds)


def _text(attribute: bytes) -> str:
    return attribute.rstrip(b"\0").decode(errors="replace")
