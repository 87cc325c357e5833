"""Writes nftables tables to the kernel in transactions, and reports when another process changes them.

Tables are described with `weavemesh.linux.nftables.rules`. Third-party tables are never modified. All functions operate
in the network namespace of the calling thread.
"""

import asyncio
import errno
import os
import socket
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final

from msgspec.structs import replace
from pyroute2.netlink import NETLINK_NETFILTER
from pyroute2.netlink.nfnetlink import NFNL_SUBSYS_NFTABLES, NFNLGRP_NFTABLES
from pyroute2.netlink.nfnetlink import nftsocket as nft

from weavemesh.base.errors import UserError, permission_remedy
from weavemesh.linux import codes
from weavemesh.linux.claims import PREFIX, Family, Stage
from weavemesh.linux.netlink import sockets as netlink
from weavemesh.linux.netlink.sockets import NFGENMSG_BYTES
from weavemesh.linux.nftables import messages as nft_messages
from weavemesh.linux.nftables import rules as nft_rules
from weavemesh.linux.nftables.messages import Message, additions, delete_table, flush_table, map_key, removals
from weavemesh.linux.nftables.rules import Count, Table

_REMEDY: Final = "check that the kernel is Linux 5.3 or newer, with the module nf_tables and the modules nft_*"

_SOL_NETLINK, _ADD_MEMBERSHIP = 270, 1  # linux/netlink.h
_ERROR_MESSAGE: Final = struct.Struct("=IHHIIi")
"""Layout of a netlink error message: the header, followed by the error number."""
_SO_SNDBUFFORCE, _SO_RCVBUFFORCE = 32, 33  # asm-generic/socket.h
_RECEIVE_BYTES = 1 << 18
_TABLE_NAME: Final = 1
"""Type of the attribute that holds the table name, which is the same in all nftables messages."""
_OBJECT_NAME, _OBJECT_TYPE, _OBJECT_DATA, _COUNTER_BYTES, _COUNTER_PACKETS = 2, 3, 4, 1, 2  # nf_tables.h
_EVENT_BUFFER_BYTES = 1 << 23
"""Receive buffer size for change notifications, enough for another process to replace 100,000 set elements."""


committing: Final[set[socket.socket]] = set()
"""The sockets on which this process is committing a transaction. A new transaction would have to wait for them."""


class NftablesError(UserError):
    """The kernel rejected an nftables request. A rejected transaction changes nothing."""

    def __init__(self, sentence: str, *, remedy: str) -> None:
        super().__init__(sentence, remedy=remedy, code=codes.NFTABLES_FAILED)


async def apply(table: Table, before: Table | None = None) -> None:
    """Create a table, or update it incrementally from `before`. Raises NftablesError if the kernel rejects it.

    Without `before`, any table of the same name is replaced in one transaction. Packets in flight may then see only
    some of the old rules and none of the new rules. With `before`, a first transaction adds everything new and a second
    removes everything obsolete, so that every packet sees a complete ruleset.
    """
    await asyncio.to_thread(_apply, table, before)


def _apply(table: Table, before: Table | None) -> None:
    if before is None:
        _commit([*delete_table(table.name), *additions(Table(table.name), table)], table.family)
        return
    before = _without_old_hooks(before, table)
    for messages in (additions(before, table), removals(before, table)):
        if transaction := list(messages):
            _commit(transaction, table.family)


async def create(table: Table) -> None:
    """Create a table that does not exist. Unlike `apply`, this deletes nothing, so no other transaction has to wait."""
    await apply(table, Table(table.name))


async def take_over(table: Table) -> None:
    """Replace the content of an existing table in place, so that every packet sees a complete ruleset.

    Base chains and sets are kept, so settings that other processes made on the table or its chains, such as chain
    policies, are not reset. Falls back to `apply` if the table is missing or incompatible. Raises NftablesError if the
    kernel rejects the table.
    """
    try:
        await asyncio.to_thread(_take_over, table)
    # Updating in place fails if the kernel has no such table, or has a chain or set of the same name but another type.
    except NftablesError:
        await apply(table)


def _take_over(table: Table) -> None:
    family = nft_rules.FAMILIES[table.family]
    sets = dump(nft.nft_set_msg, nft.NFT_MSG_GETSET, {"TABLE": table.name}, family=family)
    chains = dump(
        nft.nft_chain_msg, nft.NFT_MSG_GETCHAIN, family=family, wanted=lambda raw: _belongs_to(raw, table.name)
    )
    hooks = {chain.get_attr("NFTA_CHAIN_NAME"): _hook_of(chain) for chain in chains}
    wanted = {chain.name: chain.hook and (nft_rules.HOOKS[chain.hook], chain.priority) for chain in table.chains}
    # The kernel cannot change a chain's hook and does not always reject the attempt, so recreate the table.
    if any(hooks[name] != wanted[name] for name in hooks.keys() & wanted.keys()):
        _apply(table, None)
        return
    set_names = [nft_set.get_attr("NFTA_SET_NAME") for nft_set in sets]
    _commit(list(nft_messages.in_place(table, chains=hooks, sets=set_names)), table.family)


def _hook_of(chain: Any) -> tuple[int, int] | None:
    """Return the hook number and priority of a base chain, or None for a regular chain."""
    hook = chain.get_attr("NFTA_CHAIN_HOOK")
    return None if hook is None else (hook.get_attr("NFTA_HOOK_HOOKNUM"), hook.get_attr("NFTA_HOOK_PRIORITY"))


def _belongs_to(content: memoryview, table: str) -> bool:
    return netlink.raw_attribute(content, NFGENMSG_BYTES, _TABLE_NAME) == table.encode() + b"\0"


def _without_old_hooks(before: Table, after: Table) -> Table:
    """Delete from the kernel the per-interface chains that the old table `before` has and the new table `after` lacks.

    Return `before` without those chains. Each chain gets its own transaction, because the kernel may already have
    deleted it along with its interface.
    """
    if before.family != "netdev":
        return before
    wanted = {chain.name for chain in after.chains}
    obsolete = {chain.name for chain in before.chains if chain.device and chain.name not in wanted}
    for name in obsolete:
        with suppress(NftablesError):
            _commit(list(nft_messages.delete_chain(before.name, name)), before.family)
    return replace(before, chains=tuple(chain for chain in before.chains if chain.name not in obsolete))


async def remove(*names: str, family: Family = "inet") -> None:
    """Remove the named tables. Raises NftablesError on failure, including if one of them does not exist."""
    # Flush the rules first, so that no packet is evaluated against sets that are being emptied.
    await asyncio.to_thread(_commit, [flush_table(name) for name in names], family)
    await asyncio.to_thread(_commit, [message for name in names for message in delete_table(name)], family)


async def silence(stage: Stage) -> None:
    """Delete the rules of a stage. Failures are ignored, because the kernel may not have that stage."""
    with suppress(NftablesError):
        await asyncio.to_thread(_commit, [nft_messages.flush_chain(stage.table.name, stage.chain)], stage.table.family)


async def remove_all(*, keep: Callable[[Family, str], bool] = lambda _family, _name: False) -> list[str]:
    """Remove our tables in all families, except those that `keep` selects, and return their names.

    Raises NftablesError if the tables cannot be listed or removed.
    """
    if not is_available():
        return []
    removed: list[str] = []
    for family in nft_rules.FAMILIES:
        names = [name for name in tables(family) if name.startswith(PREFIX) and not keep(family, name)]
        if names:
            await remove(*names, family=family)
        removed += names
    return removed


def check(*chains: nft_rules.Chain, family: Family = "inet", counters: Iterable[str] = ()) -> None:
    """Test chains in a dry run, like `nft --check`, and raise NftablesError if the kernel would reject them.

    This call blocks.
    """
    table = Table(f"{PREFIX}dry-run", chains, family=family, counters=dict.fromkeys(counters, Count()))
    with open_socket() as kernel:
        commit_on(kernel, list(additions(Table(table.name), table)), family, is_dry_run=True)


async def has_egress() -> bool:
    """Return whether the kernel supports the `egress` hook of the `netdev` family, added in Linux 5.16."""
    try:
        await asyncio.to_thread(check, nft_rules.Chain("egress", (), "egress", device="lo"), family="netdev")
    except NftablesError:
        return False
    return True


def is_available() -> bool:
    """Return whether the kernel supports nftables. The check makes the kernel load the module if necessary."""
    try:
        tables()
    except NftablesError as error:
        return isinstance(error.__cause__, OSError) and error.__cause__.errno == errno.EPERM
    return True


def tables(family: Family = "inet") -> list[str]:
    """Return the names of all tables in a family. Raises NftablesError if they cannot be listed."""
    messages = dump(nft.nft_table_msg, nft.NFT_MSG_GETTABLE, family=nft_rules.FAMILIES[family])
    return [message.get_attr("NFTA_TABLE_NAME") for message in messages]


def dump(
    of: Any,
    kind: int,
    attributes: Mapping[str, str] = {},
    *,
    family: int = nft.NFPROTO_INET,
    wanted: Callable[[memoryview], bool] = lambda _: True,
) -> list[Any]:
    """Return the nftables objects that match `attributes`, decoded with the pyroute2 message class `of`.

    `wanted` filters messages by their raw payload before decoding. Raises NftablesError if the dump fails.
    """
    message = of()
    message["nfgen_family"] = family
    message["attrs"] = [(of.prefix + name, value) for name, value in attributes.items()]
    try:
        with netlink.NetlinkSocket(NETLINK_NETFILTER) as kernel:
            return kernel.dump(netlink.request("list", message, NFNL_SUBSYS_NFTABLES << 8 | kind), wanted=wanted)
    except OSError as error:
        raise _error_for(of, error) from error


def dump_raw(of: Any, kind: int, attributes: Mapping[str, str], *, family: Family = "inet") -> list[bytes]:
    """Run a dump and return the raw attributes of each message. pyroute2 takes seconds to decode 10,000 elements."""
    messages: list[bytes] = []

    def keep(content: memoryview) -> bool:
        messages.append(bytes(content[NFGENMSG_BYTES:]))
        return False

    dump(of, kind, attributes, family=nft_rules.FAMILIES[family], wanted=keep)
    return messages


async def counters(table: Table, name: str) -> dict[tuple[nft_rules.Value, ...], tuple[int, int]]:
    """Return the packet and byte counts of each element of the map `name`. Raises NftablesError if the dump fails.

    All counts are 0 before Linux 5.7, which silently creates the map without counters.
    """
    wanted = next(nft_map for nft_map in table.maps if nft_map.name == name)
    by_key: dict[bytes, tuple[int, int]] = {}
    selector = {"TABLE": table.name, "SET": name}
    family = nft_rules.FAMILIES[table.family]
    for message in await asyncio.to_thread(
        dump, nft.nft_set_elem_list_msg, nft.NFT_MSG_GETSETELEM, selector, family=family
    ):
        for element in message.get_attr("NFTA_SET_ELEM_LIST_ELEMENTS") or ():
            counter = element.get_nested("NFTA_SET_ELEM_EXPR", "NFTA_EXPR_DATA")
            key = element.get_nested("NFTA_SET_ELEM_KEY", "NFTA_DATA_VALUE")
            if counter is not None:
                by_key[key] = (counter.get_attr("NFTA_COUNTER_PACKETS"), counter.get_attr("NFTA_COUNTER_BYTES"))
    return {key: by_key.get(map_key(wanted, key), (0, 0)) for key in wanted.elements}


def named_counters(table: str, family: Family) -> dict[str, Count]:
    """Return the counters of the tables whose name begins with `table`. Of two with one name, the greater one counts.

    This call blocks. Raises NftablesError if the dump fails.
    """
    counts: dict[str, Count] = {}
    for message in dump_raw(nft_messages.ObjectMessage, nft.NFT_MSG_GETOBJ, {}, family=family):
        attributes = dict(netlink.raw_attributes(message))
        is_counter = int.from_bytes(attributes[_OBJECT_TYPE]) == nft_rules.COUNTER_NAME.number
        if is_counter and attributes[_TABLE_NAME].startswith(table.encode()):
            name = attributes[_OBJECT_NAME].rstrip(b"\0").decode(errors="replace")
            value = dict(netlink.raw_attributes(attributes[_OBJECT_DATA]))
            count = Count(int.from_bytes(value[_COUNTER_PACKETS]), int.from_bytes(value[_COUNTER_BYTES]))
            counts[name] = max(count, counts.get(name, count))
    return counts


async def count_elements(table: str, name: str) -> int:
    """Return the number of elements in a set or map. Raises NftablesError if the dump fails."""
    selector = {"TABLE": table, "SET": name}
    messages = await asyncio.to_thread(dump, nft.nft_set_elem_list_msg, nft.NFT_MSG_GETSETELEM, selector)
    return sum(len(message.get_attr("NFTA_SET_ELEM_LIST_ELEMENTS") or ()) for message in messages)


async def counted(table: str, chain: str, *, family: Family = "inet") -> int:
    """Return the total packet count of the counters in a chain's rules. Raises NftablesError if the dump fails."""
    selector = {"TABLE": table, "CHAIN": chain}
    rules = await asyncio.to_thread(
        dump, nft.nft_rule_msg, nft.NFT_MSG_GETRULE, selector, family=nft_rules.FAMILIES[family]
    )
    return sum(
        expression.get_nested("NFTA_EXPR_DATA", "NFTA_COUNTER_PACKETS")
        for rule in rules
        for expression in rule.get_attr("NFTA_RULE_EXPRESSIONS")
        if expression.get_attr("NFTA_EXPR_NAME") == "counter"
    )


@contextmanager
def watch(name: str | None, changed: Callable[[], None]) -> Iterator[None]:
    """Call `changed` whenever another process changes a table with the name prefix `name`, or any table if None.

    `changed` is also called if the kernel dropped notifications because the receive buffer was full. Raises
    NftablesError if nftables is unavailable.
    """

    def receive() -> None:
        datagrams = list(netlink.pending_datagrams(kernel, size_bytes=_RECEIVE_BYTES))
        # One nftables transaction can cause thousands of notifications, so call `changed` only once for all of them.
        if any(name is None or datagram is None or _is_about(datagram, name.encode()) for datagram in datagrams):
            changed()

    loop = asyncio.get_running_loop()
    with open_socket() as kernel:
        kernel.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _EVENT_BUFFER_BYTES)
        netlink.ignore_ours(kernel)
        kernel.setsockopt(_SOL_NETLINK, _ADD_MEMBERSHIP, NFNLGRP_NFTABLES)
        loop.add_reader(kernel, receive)
        try:
            yield
        finally:
            loop.remove_reader(kernel)


def _is_about(datagram: bytes, name: bytes) -> bool:
    """Return whether any message in the datagram concerns a table with the name prefix `name`."""
    return name in datagram and any(
        (netlink.raw_attribute(message.content, NFGENMSG_BYTES, _TABLE_NAME) or b"").startswith(name)
        for message in netlink.raw_messages(datagram)
    )


def open_socket() -> socket.socket:
    """Open a netlink socket for nftables transactions and notifications. Raises NftablesError on failure."""
    try:
        return netlink.open_socket(NETLINK_NETFILTER)
    except OSError as error:
        raise NftablesError(f"nftables cannot be used ({error.strerror})", remedy=_REMEDY) from error


def _commit(messages: Sequence[Message], family: Family) -> None:
    # Closing the socket waits until no packet uses what the transaction has deleted.
    with open_socket() as kernel:
        commit_on(kernel, messages, family)


def commit_on(kernel: socket.socket, messages: Sequence[Message], family: Family, *, is_dry_run: bool = False) -> None:
    """Commit `messages` as one transaction on the socket `kernel`. Blocks.

    Raises NftablesError if the kernel rejects the transaction. The socket may then hold further errors, so close it.
    """
    content = nft_messages.transaction(messages, family, is_dry_run=is_dry_run)
    kernel.setsockopt(socket.SOL_SOCKET, _SO_SNDBUFFORCE, 2 * len(content))
    committing.add(kernel)
    try:
        kernel.send(content)
    finally:
        committing.discard(kernel)
    # The kernel responds before `send` returns, and only with errors, so no response means success.
    if first := _first_error(kernel):
        number, code = first
        error = OSError(code, os.strerror(code))
        raise _error_for(messages[number].of, error) from error


def _first_error(kernel: socket.socket) -> tuple[int, int] | None:
    """Return the message number and errno of the first queued error, if there is one."""
    overflow = None
    while True:
        try:
            _, _, _, number, _, code = _ERROR_MESSAGE.unpack(kernel.recv(_ERROR_MESSAGE.size, socket.MSG_DONTWAIT))
        except BlockingIOError:
            return overflow
        except OSError as error:
            # The kernel reports a full receive buffer before the errors that did fit into it.
            if error.errno != errno.ENOBUFS:
                raise
            overflow = 0, errno.ENOBUFS
        else:
            return number, -code


def _error_for(of: Any, error: OSError) -> NftablesError:
    what = of.prefix.split("_")[1].lower()
    remedy = permission_remedy() if error.errno == errno.EPERM else _REMEDY
    return NftablesError(f"nftables refuses a {what} ({error.strerror})", remedy=remedy)
