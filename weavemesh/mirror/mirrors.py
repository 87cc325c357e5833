"""Keeps the traffic mirrors of this host: what is copied to which collector.

The kernel copies the packets, also while no agent runs. A mirror is found again by the names of its pod and of its
collector, so both may restart with another address. It ends when one of them was gone for long.
"""

import asyncio
import socket
from collections.abc import Iterable, Mapping
from contextlib import suppress
from ipaddress import IPv4Address
from logging import INFO
from typing import Final

import msgspec
from msgspec import Struct

from gossip import PeerName
from weavemesh.base import supervision
from weavemesh.base.debounce import Debounce
from weavemesh.base.errors import NewerState, UserError
from weavemesh.base.formatting import duration
from weavemesh.base.logs import Event, log
from weavemesh.base.state_folder import StateFolder
from weavemesh.base.types import HOST_IDENT
from weavemesh.control.address_pool import AddressPool
from weavemesh.directory.service import Directory
from weavemesh.linux import nftables
from weavemesh.linux.nft_table_guard import NftTableGuard
from weavemesh.mirror import devices, rules
from weavemesh.mirror.devices import VXLAN_PORT
from weavemesh.mirror.rules import Copying, Port
from weavemesh.pods.model import host_ifname

FILE: Final = "mirrors"
"""In the state folder."""
GONE_S: Final = 600.0
"""A mirror ends when its pod or its collector was gone for this time. A host needs some minutes to restart."""
CHECK_INTERVAL_S: Final = 10.0
"""While there are mirrors."""
CHANGE_INTERVAL_S: Final = 0.1
"""Between two checks after changes on this host, or on that of a collector."""
NEWS_INTERVAL_S: Final = 2.0
"""The same for other news, of which any host can cause much."""
START_S: Final = 5.0
"""After a start, the agent may not know yet what runs on other hosts. The kernel copies as before meanwhile."""
APPLY_S: Final = 5.0
_NEEDS: Final = f"this needs the kernel module vxlan, and UDP port {VXLAN_PORT}, which no other program may use"


class Mirror(Struct, frozen=True):
    """The packets of a pod of this host are copied to a collector."""

    pod: str
    """Its title in the directory. A pod has at most one mirror."""
    collector: str
    """Likewise."""
    host: PeerName
    """The collector's host. Another host that publishes the same name gets no copies."""
    port: Port | None = None
    """Only packets from or to this port are copied."""


class Mirrors:
    """Copies packets as the mirrors say, which are in a file."""

    def __init__(self, directory: Directory, pool: AddressPool, folder: StateFolder, *, own_name: PeerName) -> None:
        """UserError if the file cannot be used."""
        self._directory, self._pool, self._folder, self._own_name = directory, pool, folder, own_name
        self._mirrors = {one.pod: one for one in _read(folder)}
        self._gone_since: dict[str, float] = {}
        """By pod: when the pod or its collector was first missing."""
        self._guard = NftTableGuard(rules.NAME, family="netdev")
        self._changing = asyncio.Lock()
        self._is_due = asyncio.Event()
        self._is_due.set()
        self.has_egress: bool | None = None
        """False if the kernel cannot copy packets to a pod, but only those from it. None: not known yet."""
        self._failure: tuple[str, ...] = ()
        self._soon = Debounce(self._wake, interval_s=CHANGE_INTERVAL_S)
        directory.watch_each(self._on_host_changed)
        # Whether the host of a collector answers is not news of one host.
        directory.watch(Debounce(self._wake, interval_s=NEWS_INTERVAL_S).trigger)

    @property
    def mirrors(self) -> tuple[Mirror, ...]:
        """All mirrors of this host."""
        return tuple(self._mirrors.values())

    @property
    def failures(self) -> tuple[str, ...]:
        """Current problems, as sentences with the remedy."""
        now = asyncio.get_running_loop().time()
        gone = (
            f"no packets of {one.pod} are copied to {one.collector}, because {missing} is gone; "
            f"start it, or the mirror ends in {duration(self._gone_since[one.pod] + GONE_S - now)}"
            for one in self._mirrors.values()
            if now - self._gone_since.get(one.pod, now) >= START_S and (missing := self._missing(one))
        )
        return (*self._failure, *map(str, self._guard.problems if self._mirrors else ()), *gone)

    def collector(self, mirror: Mirror) -> IPv4Address | None:
        """The address to which packets are copied now. None if the collector is gone."""
        found = (one.address for one in self._directory.users(mirror.host) if one.title == mirror.collector)
        return next(found, None)

    async def add(self, mirror: Mirror) -> None:
        """Add a mirror, or replace that of the same pod. In force and on disk when it returns.

        UserError; then nothing has changed.
        """
        async with self._changing:
            before = self._mirrors
            await self._set({**before, mirror.pod: mirror})
            if problems := (*self._failure, *map(str, self._guard.problems)):
                await self._set(before)
                raise UserError("; ".join(problems), remedy="nothing was changed")

    async def remove(self, pod: str) -> None:
        """End the mirror of a pod. UserError if it has none."""
        async with self._changing:
            if pod not in self._mirrors:
                raise UserError(f"no packets of {pod!r} are copied", remedy="`weavemesh mirror` lists all mirrors")
            await self._set({name: one for name, one in self._mirrors.items() if name != pod})

    async def _set(self, mirrors: Mapping[str, Mirror]) -> None:
        await asyncio.to_thread(self._folder.write, FILE, msgspec.msgpack.encode(tuple(mirrors.values())))
        self._mirrors = dict(mirrors)
        await self._apply()

    async def run(self) -> None:
        """Keep interfaces and rules as they should be, until cancelled. The kernel then continues to copy."""
        await supervision.supervise(self._guard.run, self._follow)

    async def _follow(self) -> None:
        clock = asyncio.get_running_loop().time
        started = clock()
        while True:
            with suppress(TimeoutError):
                async with asyncio.timeout(CHECK_INTERVAL_S if self._mirrors else None):
                    await self._is_due.wait()
            self._is_due.clear()
            async with self._changing:
                await self._end_old()
                if clock() - started >= START_S or not self._gone_since:
                    await self._apply()

    def _on_host_changed(self, peer: PeerName) -> None:
        """Only this host and those of the collectors matter."""
        if any(peer in (one.host, self._own_name) for one in self._mirrors.values()):
            self._soon.trigger()

    def _wake(self) -> None:
        if self._mirrors or self._failure:
            self._is_due.set()

    async def _end_old(self) -> None:
        """End the mirrors whose pod or collector was gone for long."""
        now = asyncio.get_running_loop().time()
        gone = [one.pod for one in self._mirrors.values() if self._missing(one)]
        self._gone_since = {pod: self._gone_since.get(pod, now) for pod in gone}
        old = {pod for pod, since in self._gone_since.items() if now - since >= GONE_S}
        if old:
            log(INFO, Event.MIRROR_ENDED, pods=", ".join(sorted(old)), reason="the pod or the collector is gone")
            with suppress(UserError):  # it is tried again
                await self._set({pod: one for pod, one in self._mirrors.items() if pod not in old})

    def _missing(self, mirror: Mirror) -> str | None:
        """The pod if it does not run on this host, or the collector if it does not run or its host does not answer."""
        if all(entry.title != mirror.pod for entry in self._directory.pods().values()):
            return mirror.pod
        address = self.collector(mirror)
        return mirror.collector if address is None or self._directory.at(address) is None else None

    async def _apply(self) -> None:
        """Make interfaces and rules as they should be. What is new comes first."""
        present = await asyncio.to_thread(devices.present)
        if not self._mirrors and not present:
            self._failure = ()
            return
        own = self._pool.address_of(HOST_IDENT)
        links = {entry.title: host_ifname(ident) for ident, entry in self._directory.pods().items()}
        wanted = [
            (one, links[one.pod], address)
            for one in self._mirrors.values()
            if one.pod in links and (address := self.collector(one)) is not None
        ]
        try:
            copying = [] if own is None else await asyncio.to_thread(_make, wanted, own)
            exits = {one.exit for one in copying}
            if self.has_egress is None:
                self.has_egress = await nftables.has_egress()
            self._guard.declare(rules.table(copying, has_egress=self.has_egress) if copying else None)
            async with asyncio.timeout(APPLY_S):
                await self._guard.wait_applied()
            # Not before, because the rules drop what others send to these devices.
            await asyncio.to_thread(devices.start, exits)
            await asyncio.to_thread(devices.remove, set(present) - {one.name for one in exits})
            self._failure = ()
        except TimeoutError:
            pass  # the guard knows why, and tries again
        except OSError as error:
            self._failure = (f"packets cannot be copied: {error}; {_NEEDS}",)


def _make(wanted: Iterable[tuple[Mirror, str, IPv4Address]], own: IPv4Address) -> list[Copying]:
    """Make the interfaces, and find those of the pods. `wanted` has the name of the pod's interface, and the collector.

    OSError.
    """
    exits = {address: devices.make(address, own) for address in {address for _, _, address in wanted}}
    indexes = {name: index for index, name in socket.if_nameindex()}
    return [
        Copying(f"{one.pod} to {one.collector}", link, indexes[link], exits[address], one.port)
        for one, link, address in wanted
        if link in indexes
    ]


def _read(folder: StateFolder) -> tuple[Mirror, ...]:
    try:
        return msgspec.msgpack.decode(folder.read(FILE) or b"\x90", type=tuple[Mirror, ...])
    except msgspec.DecodeError as error:
        raise NewerState(folder.path / FILE, error, otherwise="remove it, and start the mirrors again") from error
