"""Gives our rules in iptables-nft the kind of comment that survives `nft list ruleset`. All calls block.

iptables stores a comment as an xtables match. Older versions of `nft` omit that from the listing, so after a boot the
agent would not recognise its rules. Newer ones print it where they cannot parse it, and then refuse the whole file. A
comment in the rule's user data works with all of them, and iptables shows both kinds alike.
"""

import socket
from collections.abc import Iterator
from typing import Final

from pyroute2.netlink.nfnetlink import nftsocket as nft

from weavemesh.linux.claims import Family
from weavemesh.linux.firewalls.iptables import COMMENT, Version
from weavemesh.linux.netlink.sockets import NFGENMSG_BYTES, pack_attribute, raw_attributes
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.nftables.messages import Message
from weavemesh.linux.nftables.rules import FAMILIES

_TEXT: Final = COMMENT.encode() + b"\0"
USERDATA: Final = bytes([0, len(_TEXT)]) + _TEXT

# These are attribute types from linux/netfilter/nf_tables.h and nf_tables_compat.h.
_TABLE, _CHAIN, _HANDLE, _EXPRESSIONS, _COMPAT, _POSITION, _USERDATA = range(1, 8)
_NAME, _DATA, _INFO = 1, 2, 3
_PROTOCOL, _FLAGS = 1, 2
_PROTOCOLS: Final = {b"tcp\0": socket.IPPROTO_TCP, b"udp\0": socket.IPPROTO_UDP}


def convert(version: Version) -> None:
    """Replace our rules in the table `filter`, in one transaction. Raises NftablesError if they have just changed."""
    family: Family = "ip" if version == 4 else "ip6"
    messages: list[Message] = []

    def collect(content: memoryview) -> bool:
        if _TEXT in (rule := bytes(content[NFGENMSG_BYTES:])):
            messages.extend(_replacement(dict(raw_attributes(rule))))
        return False

    ruleset.dump(nft.nft_rule_msg, nft.NFT_MSG_GETRULE, {"TABLE": "filter"}, family=FAMILIES[family], wanted=collect)
    if messages:
        with ruleset.open_socket() as kernel:
            ruleset.commit_on(kernel, messages, family)


def _replacement(rule: dict[int, bytes]) -> Iterator[Message]:
    """Yield the messages that put a converted copy in the place of a rule, or none if it has no such match."""
    kept, protocol, is_ours = b"", 0, False
    for kind, expression in raw_attributes(rule[_EXPRESSIONS]):
        attributes = dict(raw_attributes(expression))
        match = dict(raw_attributes(attributes[_DATA])) if attributes[_NAME] == b"match\0" else {}
        if match.get(_NAME) == b"comment\0" and match[_INFO].startswith(_TEXT):
            is_ours = True
        else:
            kept += pack_attribute(kind, expression)
            protocol = _PROTOCOLS.get(match.get(_NAME, b""), protocol)
    if not is_ours:
        return
    # Before iptables 1.8.9, ports are xtables matches too. The kernel needs their protocol, but does not list it.
    compat = pack_attribute(_PROTOCOL, protocol.to_bytes(4)) + pack_attribute(_FLAGS, bytes(4))
    chain = pack_attribute(_TABLE, rule[_TABLE]) + pack_attribute(_CHAIN, rule[_CHAIN])
    copy = {_POSITION: rule[_HANDLE], _EXPRESSIONS: kept, _COMPAT: compat, _USERDATA: USERDATA}
    yield Message(nft.nft_rule_msg, nft.NFT_MSG_NEWRULE, chain + b"".join(map(pack_attribute, copy, copy.values())))
    yield Message(nft.nft_rule_msg, nft.NFT_MSG_DELRULE, chain + pack_attribute(_HANDLE, rule[_HANDLE]))
