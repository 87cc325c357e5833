"""Resolves a name or address in a user's request to directory entries."""

import asyncio
from contextlib import suppress
from ipaddress import IPv4Address
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import and_more
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.directory.names import Named, called, is_id_of, relative
from weavemesh.mesh.directory.service import Directory, Found

NAMED_MAX: Final = 8
"""Maximum number of addresses that are listed in the error for an ambiguous name."""


class AmbiguousName(UserError):
    """Raised when a name refers to several addresses."""


async def entries_called(directory: Directory, text: str) -> list[Found]:
    """Return the directory entries for the hosts, pods and containers that `text` refers to.

    `text` may be their name, a "namespace/name", a service name or alias, or the ID of a container on this host.
    """

    def names(published: Found) -> Named:
        peer, entry = published
        clusters = directory.clusters
        cluster, is_foreign = clusters.shown(peer) or clusters.name_of(peer), clusters.is_foreign(peer)
        return Named(entry.name, entry.namespace, entry.kind, peer, directory.nickname(peer), cluster, is_foreign)

    entries: list[Found] = []
    for peer in directory.hosts_for(text):
        entries += called(text, directory.entries(peer), names, domain=directory.domain)
        # Yield to the event loop, because a thousand hosts may publish the name.
        await asyncio.sleep(0)
    return called(text, entries, names, domain=directory.domain) or _by_id_or_alias(directory, text)


def _by_id_or_alias(directory: Directory, text: str) -> list[Found]:
    with_id = [
        entry for entry in directory.pods().values() if entry.description and is_id_of(text, entry.description.id)
    ]
    entries = with_id or directory.resolve_service(relative(text, directory.domain))
    return [user for entry in entries if (user := directory.user(entry.address))]


async def address_of(directory: Directory, pool: AddressPool, text: str) -> IPv4Address:
    """Return the address that a local ident, an address or a name refers to.

    Raises UserError if the text matches no address, or more than one.
    """
    if (address := pool.address_of(text)) is not None:
        return address
    with suppress(ValueError):
        return IPv4Address(text)
    entries = await entries_called(directory, text)
    if not entries:
        raise UserError(
            f"nothing in the mesh is called {text!r}", remedy="`weavemesh ps --all` shows all names and addresses"
        )
    if len({entry.address for _, entry in entries}) > 1:
        candidates = ", ".join(
            f"{entry.address} ({entry.display_name} on {directory.display_name(peer)})"
            for peer, entry in entries[:NAMED_MAX]
        )
        raise AmbiguousName(
            f"{len(entries)} addresses are called {text!r}: {candidates}{and_more(len(entries) - NAMED_MAX)}",
            remedy="use one of the addresses",
        )
    return entries[0][1].address
