"""Keeps the addresses that pods have got for domains in the sets of the kernel, and removes those that nobody needs.

The sets have no time-outs, so all addresses stay allowed while no agent runs. An address is in use if the kernel tracks
a connection to it, or if a rule has noted one since the last sweep.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import closing
from ipaddress import IPv4Address
from itertools import islice
from logging import WARNING
from pathlib import Path
from typing import Final

from msgspec.structs import replace

from weavemesh.base import supervision
from weavemesh.base.logs import Event, log
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.linux.netlink import conntrack
from weavemesh.linux.nftables.live_sets import Keys, LiveSets
from weavemesh.linux.nftables.ruleset import NftablesError
from weavemesh.policy import codes, learned
from weavemesh.policy.domain_file import DomainFile
from weavemesh.policy.enforce import kernel_table
from weavemesh.policy.enforce.names import USED_SETS, address_set
from weavemesh.policy.learned import Learned, Pair, Record, Records
from weavemesh.policy.model import patterns_of

SWEEP_S: Final = 60.0
"""Between two searches for addresses that nobody needs."""
WAIT_S: Final = 2.0
"""How long an answer waits for the kernel, which needs less than a millisecond."""
RETRY_S: Final = 2.0
FORGOTTEN_AT_ONCE: Final = 200
"""In one transaction. Answers may have to wait for it, some milliseconds."""
_VERSIONS: Final = {4: 4, 16: 6}
"""By the length of an address."""


class DomainSets:
    """The guard of the table for policies must have `live`."""

    def __init__(self, records: Learned, folder: Path, *, clock: Callable[[], float] = time.monotonic) -> None:
        self._learned, self._file, self._clock = records, DomainFile(folder), clock
        self.live = LiveSets(kernel_table.NAME, self._keys)
        self._is_loaded = False
        self._patterns: set[str] = set()
        """Those of the policies, and earlier ones whose sets the kernel may still have."""
        self._titles: Mapping[bytes, str] = {}
        """Of all pods of this host."""
        self._due: set[Pair] = set()
        """Patterns with addresses that the kernel may lack, or have although they are forgotten."""
        self._writing: set[Pair] = set()
        self._is_due = asyncio.Event()
        self._written = Notifier[()]("a change of the addresses of domains")
        self._problem: Problem | None = None
        """Why the kernel does not take them."""

    async def load(self) -> None:
        """Take over the addresses of the last agent. It must come before the first pattern; only one call counts."""
        if not self._is_loaded:
            for pod, address, record in await asyncio.to_thread(self._file.read, now=self._clock()):
                self._learned.put(pod, address, record)
            self._is_loaded = True

    def follow(
        self, patterns: frozenset[str], pods: Mapping[IPv4Address, str], *, applied_sets: Collection[str] | None = None
    ) -> None:
        """Set the patterns of the policies, and the titles of all pods of this host. Before a table has their sets.

        `applied_sets` is that of the guard. Earlier patterns that have no set among these are forgotten.
        """
        self._titles = {address.packed: title for address, title in pods.items()}
        if applied_sets is not None:
            self._patterns = {
                pattern
                for pattern in self._patterns - patterns
                if any(address_set(pattern, version) in applied_sets for version in (4, 6))
            }
        self._patterns |= patterns
        self._learned.keep_pods(self._titles)
        self._allow(self._learned.set_patterns(patterns, now=self._clock()))

    async def learn(self, pod: bytes, name: str, addresses: Collection[bytes], ttl_s: float) -> None:
        """See `DomainAddresses.learn`."""
        now = self._clock()
        if new := self._learned.add(pod, name, addresses, ttl_s=ttl_s, now=now):
            record = Record((name,), now, now + min(ttl_s, learned.TTL_S_MAX), now)
            self._allow({pod: dict.fromkeys(new, record)})
        # Another answer with these addresses may be on its way to the kernel.
        await self._wait_for(self._elements_of((name, address) for address in addresses))

    def revoke(self, address: bytes) -> None:
        """The address no longer belongs to the names for which pods have got it."""
        self._file.revoke(address)
        self._mark(self._learned.revoke(address))

    def problems(self) -> Iterator[Problem]:
        """What is wrong now."""
        if self._problem:
            yield self._problem
        if error := self._file.error:
            yield replace(error.problem, sentence=f"a restart would forget addresses of domains: {error.sentence}")
        for pod, (name, _) in self._learned.refused.items():
            title = self._titles.get(pod) or str(IPv4Address(pod))
            yield codes.DOMAIN_ADDRESSES_FULL(
                f"{title} has got too many addresses for domains, so new ones are denied, last for {name}",
                remedy="allow the networks of these servers in place of their names, or let it ask for fewer names",
                subject=title,
            )

    async def run(self) -> None:
        """Change the sets until cancelled."""
        with closing(self.live):
            await supervision.supervise(self._write, self._sweep_regularly)

    async def sweep(self) -> None:
        """Forget the addresses that nobody needs. None, if the kernel does not tell which ones are in use."""
        forgotten: dict[bytes, dict[bytes, Record]] = {}
        if await self._note_used() is not None:
            for pod in self._learned.pods():
                if over := self._learned.forget(pod, now=self._clock()):
                    forgotten[pod] = over
                remaining = learned.pairs(over)
                while pairs := [*islice(remaining, FORGOTTEN_AT_ONCE)]:
                    await self._wait_for(self._mark(pairs))
                await asyncio.sleep(0)
        if forgotten:
            await self._restore_used(forgotten)
        if forgotten or self._file.error or self._file.lines > 2 * self._learned.count:
            await self._file.rewrite(self._learned.records(), now=self._clock())

    async def _restore_used(self, forgotten: Records) -> None:
        """A program may have connected between the search and the removal."""
        used, now = await self._note_used() or set(), self._clock()
        for pod, over in forgotten.items():
            for address in used.intersection(over):
                self._learned.put(pod, address, replace(over[address], needed_at=now))
                self._mark(learned.pairs({address: over[address]}))

    async def _sweep_regularly(self) -> None:
        while True:
            await asyncio.sleep(SWEEP_S)
            if self._learned.count:
                await self.sweep()

    async def _note_used(self) -> set[bytes] | None:
        """Find the addresses to which pods have connections, or have had some since the last call."""
        try:
            tracked = await asyncio.to_thread(_servers, frozenset(self._titles))
            noted = {name: await self.live.read(name) for name in USED_SETS.values()}
            await self.live.change(added={}, removed={name: keys for name, keys in noted.items() if keys})
        except (NftablesError, OSError) as error:
            log(WARNING, Event.KERNEL_FAILED, reason=f"the addresses of domains that are in use are unknown: {error}")
            return None
        used = tracked.union(*noted.values())
        self._learned.note_used(used, now=self._clock())
        return used

    def _allow(self, records: Records) -> None:
        self._file.add(records, now=self._clock())
        for of_pod in records.values():
            self._mark(learned.pairs(of_pod))

    def _elements_of(self, pairs: Iterable[Pair]) -> set[Pair]:
        """For names with addresses, their patterns with these addresses."""
        return {
            (pattern, address) for name, address in pairs for pattern in self._patterns.intersection(patterns_of(name))
        }

    def _mark(self, pairs: Iterable[Pair]) -> set[Pair]:
        """Have the kernel follow the records of these names and addresses. Returns what to wait for."""
        elements = self._elements_of(pairs)
        self._due |= elements
        self._is_due.set()
        return elements

    async def _wait_for(self, elements: set[Pair]) -> None:
        def is_over() -> bool:
            return self._problem is not None or (self._due.isdisjoint(elements) and self._writing.isdisjoint(elements))

        if not is_over():
            await self._written.wait_until(is_over, timeout_s=WAIT_S)

    async def _write(self) -> None:
        """One transaction has all that is due, so a slow kernel makes larger ones and no queue."""
        while True:
            await self._is_due.wait()
            self._is_due.clear()
            self._writing, self._due = self._writing | self._due, set()
            added, removed = self._changes(self._writing)
            try:
                await self.live.change(added=added, removed=removed)
            except NftablesError as error:
                self._problem = replace(
                    error.problem, sentence=f"new addresses of domains are denied: {error.sentence}"
                )
                self._written.notify()
                await asyncio.sleep(RETRY_S)
                self._is_due.set()
            else:
                self._writing, self._problem = set(), None
                self._written.notify()

    def _changes(self, elements: Iterable[Pair]) -> tuple[Keys, Keys]:
        """What to add and what to remove."""
        added: dict[str, set[bytes]] = defaultdict(set)
        removed: dict[str, set[bytes]] = defaultdict(set)
        for pattern, address in elements:
            keys = added if self._learned.allows(pattern, address) else removed
            keys[address_set(pattern, _VERSIONS[len(address)])].add(address)
        return added, removed

    async def _keys(self, names: Collection[str]) -> Keys:
        every = ((pattern, version) for pattern in self._patterns for version in (4, 6))
        sets = {name: of_set for of_set in every if (name := address_set(*of_set)) in names}
        if not sets:
            return {}
        patterns = {pattern for pattern, _ in sets.values()}
        allowed = await asyncio.to_thread(learned.by_pattern, self._learned.records(), patterns)
        return {
            name: [address for address in allowed[pattern] if _VERSIONS[len(address)] == version]
            for name, (pattern, version) in sets.items()
        }


def _servers(pods: Collection[bytes]) -> set[bytes]:
    """Those of the tracked connections of these pods. An IPv6 address of a pod ends with its IPv4 address. OSError."""
    servers: set[bytes] = set()

    def note(connection: conntrack.Connection) -> bool:
        if connection.client[-4:] in pods:
            servers.add(connection.server)
        return False

    conntrack.connections(note)
    return servers
