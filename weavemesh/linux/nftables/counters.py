"""Keeps the named counters of an nftables table, which are the time series of a metric.

A counter's name holds its labels, so the kernel has all the state, and counts on while no agent runs. Unlike the
counter in a rule, a named one survives a change of the rules. A table that is written from scratch starts with the
values of its predecessor.
"""

import asyncio
import hashlib
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from msgspec.structs import replace

from weavemesh.linux.claims import OwnTable
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.nftables.rules import Count, Table
from weavemesh.linux.nftables.ruleset import NftablesError

COUNTERS_MAX: Final = 4000
"""Maximum number of counters in a table, besides those for the overflow. It suffices for the bytes of 110 namespaces
with all places.
"""
OVERFLOW: Final = "(other)"
"""The namespace and the subject of what is counted beyond COUNTERS_MAX."""
UNUSED_S: Final = 300.0
"""How long a counter stays after its last rule has gone, so that its final value is scraped."""
_NAMESPACE_CHARACTERS_MAX, _SUBJECT_CHARACTERS_MAX = 70, 170
"""The kernel's limit for the whole name is 255 characters."""


class Labels(NamedTuple):
    """What a counter counts."""

    direction: str
    namespace: str
    subject: str
    """A place, or policies."""


@lru_cache(maxsize=2 * COUNTERS_MAX)
def name_of(labels: Labels) -> str:
    """Return a name that `nft` can read. Labels that do not fit are cut, and end in a hash.

    >>> name_of(Labels("sent", "shop", "behind NAT"))
    'sent/shop/behind_20NAT'
    """
    namespace = _escaped(labels.namespace, safe="", characters_max=_NAMESPACE_CHARACTERS_MAX)
    subject = _escaped(labels.subject, safe="/", characters_max=_SUBJECT_CHARACTERS_MAX)
    return f"{labels.direction}/{namespace}/{subject}"


@lru_cache(maxsize=2 * COUNTERS_MAX)
def labels_of(name: str) -> Labels:
    """Return the labels in a name from `name_of`."""
    return Labels(*(unquote(part.replace("_", "%")) for part in name.split("/", 2)))


def _escaped(text: str, *, safe: str, characters_max: int) -> str:
    content = text.encode(errors="replace")
    escaped = quote(content, safe).replace("_", "%5F").replace("~", "%7E").replace("%", "_")
    if len(escaped) <= characters_max:
        return escaped
    end = f"...{hashlib.sha256(content).hexdigest()[:8]}"
    cut = characters_max - len(end)
    # An escape has three characters.
    split_escape = escaped.find("_", cut - 2, cut)
    return escaped[: cut if split_escape < 0 else split_escape] + end


class CounterNames:
    """Names the counters of one version of a table, within the limit. Those that exist already keep their place."""

    def __init__(self, existing: Collection[str] = ()) -> None:
        self._taken = set(existing)
        self.used: dict[str, Count] = {}
        """The counters that have been named, for `Table.counters`."""

    def of(self, direction: str, *, namespace: str, subject: str) -> str:
        """Return the name of the counter for these labels, or else of the one for the overflow."""
        name = name_of(Labels(direction, namespace, subject))
        if name not in self._taken and len(self._taken) >= COUNTERS_MAX:
            name = name_of(Labels(direction, OVERFLOW, OVERFLOW))
        self._taken.add(name)
        self.used[name] = Count()
        return name


class NamedCounters:
    """Remembers the counters of one table for its `NftTableGuard`, which reads and writes them."""

    def __init__(self, claim: OwnTable, *, kernel: HostKernel) -> None:
        self._claim, self._kernel = claim, kernel
        self.values: Mapping[str, Count] = {}
        """The counters by name, as they were last read."""
        self._expiry: dict[str, float] = {}
        """When each counter that no rule uses is to be deleted."""

    async def adopt(self) -> None:
        """Take over the counters of the previous agent."""
        self.values = {name: count for name, count in (await self._read()).items() if name.count("/") >= 2}

    async def refresh(self) -> None:
        """Read the counters. Those that the kernel lacks keep their values."""
        if self.values:
            current = await self._read()
            self.values = {name: current.get(name, count) for name, count in self.values.items()}

    def complete(self, table: Table | None) -> Table | None:
        """Note which counters are in use. Return the table with their values, and with the unexpired others."""
        now, used = time.monotonic(), table.counters if table else {}
        expiry = {name: self._expiry.get(name, now + UNUSED_S) for name in self.values if name not in used}
        self._expiry = {name: at for name, at in expiry.items() if at > now}
        self.values = {name: self.values.get(name, Count()) for name in (*used, *self._expiry)}
        return table and replace(table, counters=self.values)

    def next_expiry_s(self) -> float | None:
        """Return the time until `complete` would drop a counter, or None if all are in use."""
        return max(1.0, min(self._expiry.values()) - time.monotonic()) if self._expiry else None

    def labelled(self) -> Iterator[tuple[Labels, Count]]:
        return ((labels_of(name), count) for name, count in self.values.items())

    async def _read(self) -> Mapping[str, Count]:
        with suppress(NftablesError):
            return await asyncio.to_thread(self._kernel.named_counters, self._claim.name, self._claim.family)
        return {}
