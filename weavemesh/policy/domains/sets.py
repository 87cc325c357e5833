"""Keeps the addresses that pods have resolved for domains in nftables sets, and removes unused addresses.

The sets have no timeouts, so all addresses stay allowed while no agent runs. An address is in use if conntrack has a
connection to it, or if a rule has recorded a connection since the last sweep.
"""

import asyncio
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import closing, suppress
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
from weavemesh.base.reconciler import Reconciler
from weavemesh.linux.netlink import conntrack
from weavemesh.linux.nftables.live_sets import Keys, LiveSets
from weavemesh.linux.nftables.ruleset import NftablesError
from weavemesh.policy.domains import codes, learned
from weavemesh.policy.domains.address_file import AddressFile
from weavemesh.policy.domains.learned import Learned, Pair, Record, Records
from weavemesh.policy.domains.patterns import patterns_of, plain_name
from weavemesh.policy.domains.set_names import USED_SETS, domain_set

SWEEP_S: Final = 60.0
"""How often the agent removes resolved IP addresses from the firewall if they have expired and are no longer in use."""
WAIT_S: Final = 2.0
"""Maximum time to delay a DNS response while its IP addresses are added to the firewall. The usual delay is under 1 ms.
"""
REMOVAL_BATCH_MAX: Final = 200
"""Maximum number of removals per transaction. A transaction of this size delays DNS responses by a few milliseconds."""
_VERSIONS: Final = {4: 4, 16: 6}
"""IP version by the length of a packed address."""


class DomainSets:
    """Maintains the nftables sets that hold the IP addresses of allowed domain names.

    The sets belong to the nftables table for network policies. The `NftTableGuard` that applies that table must be
    given this object's `live` attribute, which supplies the contents of the sets.
    """

    def __init__(self, folder: Path, *, table: str, clock: Callable[[], float] = time.monotonic) -> None:
        """Initialize the object. `table` names the nftables table for network policies, and `folder` is the state
        directory.
        """
        self.learned, self._file, self._clock = Learned(), AddressFile(folder), clock
        self.live = LiveSets(table, self._keys)
        self.allowed = Notifier[bytes]("a new address of a domain")
        self._patterns: set[str] = set()
        """The domain patterns, such as `*.example.com`, that the current policies allow.

        Patterns of earlier policies are included while their nftables sets may still be in the kernel.
        """
        self._display_names: Mapping[bytes, str] = {}
        """Display name of each local pod, by its packed address."""
        self._pending: set[Pair] = set()
        """The (pattern, address) pairs that may still have to be added to or removed from the kernel's sets."""
        self._writing: set[Pair] = set()
        self._reconciler = Reconciler(self._write)

    async def load(self) -> None:
        """Load the IP addresses that pods resolved while the previous agent ran. Call this before setting any domain
        patterns.
        """
        for pod, address, record in await asyncio.to_thread(self._file.read, now=self._clock()):
            self.learned.put(pod, address, record)
            self.allowed.notify(address)

    def follow(
        self, patterns: frozenset[str], pods: Mapping[IPv4Address, str], *, applied_sets: Collection[str] | None = None
    ) -> None:
        """Set the domain patterns that policies allow, such as `*.example.com`, and the display names of the local
        pods.

        Each pattern has an nftables set of IP addresses. Call this method before those sets are created. `applied_sets`
        names the sets that are in the kernel now; earlier patterns that have no set there are forgotten.
        """
        self._display_names = {address.packed: display_name for address, display_name in pods.items()}
        if applied_sets is not None:
            self._patterns = {
                pattern
                for pattern in self._patterns - patterns
                if any(domain_set(pattern, version) in applied_sets for version in (4, 6))
            }
        self._patterns |= patterns
        self.learned.keep_pods(self._display_names)
        self._allow(self.learned.set_patterns(patterns, now=self._clock()))

    async def learn(self, pod: bytes, name: str, addresses: Collection[bytes], ttl_s: float) -> None:
        """Record a DNS response, and wait until the kernel allows its addresses for all matching patterns.

        `pod` is the pod's packed IPv4 address, and `name` is the queried name. This method never raises: a refusal by
        the kernel or by a limit is reported through `problems`.
        """
        await self.wait_for(self.add(pod, name, addresses, ttl_s))

    def add(self, pod: bytes, name: str, addresses: Collection[bytes], ttl_s: float) -> set[Pair]:
        """Like `learn`, but return the set elements that the response needs, instead of waiting for them."""
        name, now = plain_name(name), self._clock()
        if new := self.learned.add(pod, name, addresses, ttl_s=ttl_s, now=now):
            record = Record((name,), now, now + min(ttl_s, learned.TTL_S_MAX), now)
            self._allow({pod: dict.fromkeys(new, record)})
        # Addresses that are not new count too. A concurrent DNS response may have returned the same addresses, and they
        # may not have been written yet.
        return self._elements_of((name, address) for address in addresses)

    def are_pending(self, elements: set[Pair]) -> bool:
        """Return whether any of these set elements is about to be written. False while the kernel rejects updates."""
        is_written = self._pending.isdisjoint(elements) and self._writing.isdisjoint(elements)
        return not (is_written or self._reconciler.problems)

    async def wait_for(self, elements: set[Pair]) -> None:
        """Wait up to WAIT_S until these set elements are no longer pending."""
        if self.are_pending(elements):
            with suppress(TimeoutError):
                async with asyncio.timeout(WAIT_S):
                    await self._reconciler.wait_attempted()

    def revoke(self, address: bytes) -> None:
        """Remove an IP address from the nftables sets of all domains, so that domain names no longer allow it."""
        self._file.revoke(address)
        self._mark(self.learned.revoke(address))

    def display_name(self, pod: bytes) -> str:
        """Return the name of the pod with this packed IPv4 address, or the address if the name is unknown."""
        return self._display_names.get(pod) or str(IPv4Address(pod))

    def problems(self) -> Iterator[Problem]:
        """Yield the problems that keep resolved IP addresses from being added to the firewall or saved to disk."""
        yield from self._reconciler.problems
        if error := self._file.error:
            yield replace(error.problem, sentence=f"a restart would forget addresses of domains: {error.sentence}")
        for pod, (name, _) in self.learned.refused.items():
            display_name = self.display_name(pod)
            yield codes.DOMAIN_ADDRESSES_FULL(
                f"{display_name} has resolved too many addresses for domains, so new ones are denied, last for {name}",
                remedy="allow these servers by network instead of by name, or resolve fewer names",
                subject=display_name,
            )

    async def run(self) -> None:
        """Add newly resolved IP addresses to the firewall, and regularly remove unused ones. Runs until cancelled."""
        with closing(self.live):
            await supervision.supervise(self._reconciler.run, self._sweep_regularly)

    async def sweep(self) -> None:
        """Remove resolved IP addresses from the firewall if their TTL has expired and no pod has used them recently.

        Nothing is removed if the kernel cannot report which addresses are in use.
        """
        forgotten: dict[bytes, dict[bytes, Record]] = {}
        if await self._note_used() is not None:
            for pod in self.learned.pods():
                if expired := self.learned.forget(pod, now=self._clock()):
                    forgotten[pod] = expired
                remaining = learned.pairs(expired)
                while pairs := [*islice(remaining, REMOVAL_BATCH_MAX)]:
                    await self.wait_for(self._mark(pairs))
                await asyncio.sleep(0)
        if forgotten:
            await self._restore_used(forgotten)
        if forgotten or self._file.error or self._file.lines > 2 * self.learned.count:
            await self._file.rewrite(self.learned.records(), now=self._clock())
        if forgotten:
            self._file.remove_if_outdated()

    async def _restore_used(self, forgotten: Records) -> None:
        """Add expired IP addresses back to the firewall if a pod connected to them just before they were removed."""
        used, now = await self._note_used() or set(), self._clock()
        for pod, expired in forgotten.items():
            for address in used.intersection(expired):
                self.learned.put(pod, address, replace(expired[address], needed_at=now))
                self._mark(learned.pairs({address: expired[address]}))
                self.allowed.notify(address)

    async def _sweep_regularly(self) -> None:
        while True:
            await self.allowed.wait_until(lambda: self.learned.count)
            await asyncio.sleep(SWEEP_S)
            await self.sweep()

    async def _note_used(self) -> set[bytes] | None:
        """Return the IP addresses that pods have had connections to since the last call, and postpone their expiry.

        Return None if the kernel cannot be queried.
        """
        try:
            tracked = await asyncio.to_thread(_servers, frozenset(self._display_names))
            noted = {name: await self.live.read(name) for name in USED_SETS.values()}
            await self.live.change(added={}, removed={name: keys for name, keys in noted.items() if keys})
        except (NftablesError, OSError) as error:
            log(WARNING, Event.KERNEL_FAILED, reason=f"the addresses of domains that are in use are unknown: {error}")
            return None
        used = tracked.union(*noted.values())
        self.learned.note_used(used, now=self._clock())
        return used

    def _allow(self, records: Records) -> None:
        self._file.add(records, now=self._clock())
        for of_pod in records.values():
            self._mark(learned.pairs(of_pod))
            for address in of_pod:
                self.allowed.notify(address)

    def _elements_of(self, pairs: Iterable[Pair]) -> set[Pair]:
        """Convert (domain name, IP address) pairs to (domain pattern, IP address) pairs.

        A name yields one pair for each pattern in the policies that matches it, such as `*.example.com`.
        """
        return {
            (pattern, address) for name, address in pairs for pattern in self._patterns.intersection(patterns_of(name))
        }

    def _mark(self, pairs: Iterable[Pair]) -> set[Pair]:
        """Schedule an update of the nftables sets for these (domain name, IP address) pairs.

        Return the affected set elements as (domain pattern, IP address) pairs, so that the caller can wait for them.
        """
        if elements := self._elements_of(pairs):
            self._pending |= elements
            self._reconciler.wake()
        return elements

    async def _write(self) -> Iterable[Problem]:
        """Write all pending changes in one transaction, so that a slow kernel causes larger batches, not a backlog."""
        self._writing, self._pending = self._writing | self._pending, set()
        added, removed = self._changes(self._writing)
        try:
            await self.live.change(added=added, removed=removed)
        except NftablesError as error:
            return [replace(error.problem, sentence=f"new addresses of domains are denied: {error.sentence}")]
        self._writing = set()
        return ()

    def _changes(self, elements: Iterable[Pair]) -> tuple[Keys, Keys]:
        """Return two mappings from nftables set names to IP addresses: the addresses to add, and those to remove."""
        added: dict[str, set[bytes]] = defaultdict(set)
        removed: dict[str, set[bytes]] = defaultdict(set)
        for pattern, address in elements:
            keys = added if self.learned.allows(pattern, address) else removed
            keys[domain_set(pattern, _VERSIONS[len(address)])].add(address)
        return added, removed

    async def _keys(self, names: Collection[str]) -> Keys:
        every = ((pattern, version) for pattern in self._patterns for version in (4, 6))
        sets = {name: of_set for of_set in every if (name := domain_set(*of_set)) in names}
        if not sets:
            return {}
        patterns = {pattern for pattern, _ in sets.values()}
        allowed = await asyncio.to_thread(learned.by_pattern, self.learned.records(), patterns)
        return {
            name: [address for address in allowed[pattern] if _VERSIONS[len(address)] == version]
            for name, (pattern, version) in sets.items()
        }


def _servers(pods: Collection[bytes]) -> set[bytes]:
    """Return the server addresses of these pods' tracked connections. Raises OSError if conntrack cannot be read.

    `pods` contains packed IPv4 addresses. IPv6 connections are included, since each pod's IPv6 address ends with its
    IPv4 address.
    """
    servers: set[bytes] = set()

    def note(connection: conntrack.Connection) -> bool:
        if connection.client[-4:] in pods:
            servers.add(connection.server)
        return False

    conntrack.connections(note)
    return servers
