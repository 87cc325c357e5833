"""Makes this process the owner of its nftables tables, so that no other process can change or flush them.

A table with the flag `owner` accepts changes only from the netlink socket that set the flag. With `persist`, it
outlives that socket as an *orphan*, which the next socket can adopt. Without `persist`, it would vanish in a crash.

An existing table can neither gain nor lose these flags, so it has to be created again. If one transaction did that, a
packet in flight could miss both the old and the new rules. An interim copy therefore filters meanwhile. That suits only
tables that a packet can pass twice.

All functions block.
"""

import socket
from collections.abc import Callable
from contextlib import suppress
from logging import WARNING
from typing import Final

from msgspec import Struct
from pyroute2.netlink.nfnetlink import nftsocket as nft

from weavemesh.base.logs import Event, log
from weavemesh.linux.netlink.sockets import raw_attributes
from weavemesh.linux.nftables import ruleset, snapshot
from weavemesh.linux.nftables.messages import OWNED, PERSIST, Message, delete_table, flush_table, new_table
from weavemesh.linux.nftables.rules import FAMILIES, PREFIX, Family
from weavemesh.linux.nftables.ruleset import NftablesError, writer

INTERIM: Final = "-interim"
"""The suffix of an interim copy's name. If a crash leaves one behind, the next agent removes it as an unknown table."""

_NAME, _FLAGS, _OWNER = 1, 2, 7  # linux/netfilter/nf_tables.h


class _Table(Struct, frozen=True):
    """A table in the kernel."""

    family: Family
    name: str
    flags: int
    owner: int | None
    """The netlink port ID of the owning socket."""

    @property
    def is_orphan(self) -> bool:
        return self.flags & OWNED == PERSIST


def is_supported() -> bool:
    """Return whether the kernel has both flags, as Linux 6.9 and later do."""
    try:
        ruleset.dry_run([new_table(f"{PREFIX}dry-run", OWNED)], "inet")
    except NftablesError:
        return False
    return True


def claim(is_kept: Callable[[str], bool]) -> None:
    """Own the present and future tables that `is_kept` selects by name. Raises NftablesError if they cannot be listed.

    A table that cannot be copied gets the flags when its declared content is written.
    """
    with writer.lock:
        tables = _tables(is_kept)
        # Like all our sockets, this one is closed on exec. A child process with a copy would lock out the next agent.
        kernel = writer.owning_socket = writer.owning_socket or ruleset.open_socket()
        writer.is_kept = is_kept
        for table in tables:
            if table.is_orphan:
                with suppress(NftablesError):
                    ruleset.send_batch(kernel, [new_table(table.name, OWNED)], table.family)
        _recreate(kernel, tables, wanted=lambda table: not table.flags & OWNED, flags=OWNED)


def release(is_kept: Callable[[str], bool]) -> None:
    """Turn our tables, and the orphans of a crashed agent, into tables without flags.

    Closing the socket is not enough: nft before 1.1.0 lists an orphan in a form that it cannot load again.
    Raises NftablesError if the tables cannot be listed.
    """
    with writer.lock:
        kernel = writer.owning_socket or ruleset.open_socket()
        writer.owning_socket = None
        with kernel:
            port, _ = kernel.getsockname()
            _recreate(kernel, _tables(is_kept), wanted=lambda table: table.is_orphan or table.owner == port, flags=0)


def _tables(is_kept: Callable[[str], bool]) -> list[_Table]:
    tables = []
    for family in FAMILIES:
        for message in ruleset.dump_raw(nft.nft_table_msg, nft.NFT_MSG_GETTABLE, {}, family=family):
            attributes = dict(raw_attributes(message))
            owner = int.from_bytes(attributes[_OWNER]) if _OWNER in attributes else None
            name = attributes[_NAME].rstrip(b"\0").decode(errors="replace")
            tables.append(_Table(family, name, int.from_bytes(attributes[_FLAGS]), owner))
    return [table for table in tables if is_kept(table.name)]


def _recreate(kernel: socket.socket, tables: list[_Table], *, wanted: Callable[[_Table], bool], flags: int) -> None:
    """Create the `wanted` tables again with these flags and the same content. A failure affects only its own table."""
    contents: dict[_Table, list[Message]] = {}
    names = {table.name for table in tables}
    for table in filter(wanted, tables):
        # After a crash in this function, the interim copy may be the only one with rules, so it must not be replaced.
        if not table.name.endswith(INTERIM) and table.name + INTERIM not in names:
            # Another process may have removed the table.
            with suppress(NftablesError):
                contents[table] = list(snapshot.take(table.name, table.family))

    def create(table: _Table, name: str) -> list[Message]:
        return [*delete_table(name), new_table(name, flags), *snapshot.into(name, contents[table])]

    # Rules are flushed before their table is deleted, so that no packet meets sets that are being emptied.
    steps: tuple[Callable[[_Table], list[Message]], ...] = (
        lambda table: create(table, table.name + INTERIM),
        lambda table: [new_table(table.name), flush_table(table.name)],
        lambda table: create(table, table.name),
        lambda table: [new_table(table.name + INTERIM), flush_table(table.name + INTERIM)],
        lambda table: list(delete_table(table.name + INTERIM)),
    )
    for step in steps:
        for table in list(contents):
            try:
                ruleset.send_batch(kernel, step(table), table.family)
            except NftablesError as error:
                log(WARNING, Event.KERNEL_FAILED, reason=f"the flags of the table {table.name} stay: {error}")
                del contents[table]
        if contents and step is not steps[-1]:
            _wait_for_packets_in_flight()


def _wait_for_packets_in_flight() -> None:
    """Wait for an RCU grace period, as the kernel does when it rolls back a transaction."""
    ruleset.dry_run([new_table(f"{PREFIX}dry-run")], "inet")
