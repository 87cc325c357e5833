"""Reads the multicast rules' drop counters, so that packet loss is always reported."""

import time
from collections.abc import Mapping
from ipaddress import IPv4Address
from math import inf
from typing import Final

from weavemesh.base.problem import Problem
from weavemesh.containers.multicast import admission, codes, receiving, requests, sending
from weavemesh.containers.multicast.forwarder import Forwarder
from weavemesh.linux.nftables.rules import Value
from weavemesh.mesh.directory.service import Directory

SHOWN_S: Final = 60.0
"""How long packet loss is reported as a problem after it was last detected."""


class Losses:
    """Reads nftables counters to report dropped multicast packets. The counters restart at 0 when the agent starts."""

    def __init__(self, directory: Directory, forwarder: Forwarder) -> None:
        self._directory, self._admitting, self._copying = directory, forwarder.admitting, forwarder.copying
        self._counted: dict[object, int] = {}
        self._grown_at: dict[object, float] = {}

    async def dropped(self) -> requests.Dropped:
        """Return the number of multicast packets that this host has dropped, by reason."""
        foreign = await self._admitting.counted(admission.FOREIGN_SOURCE)
        return requests.Dropped(
            no_members=await self._copying.counted(sending.SENT),
            foreign_source=foreign + await self._copying.counted(sending.FOREIGN_SOURCE),
            too_large=await self._copying.counted(receiving.TOO_LARGE),
            too_fast=await self._admitting.counted(admission.TOO_FAST),
        )

    async def by_group(self, name: str) -> Mapping[Value, int]:
        """Return a map from multicast group to packet count, read from the IPv4 and IPv6 nftables sets called `name`.

        `name` selects whether sent or received packets are counted.
        """
        ipv4, ipv6 = [await self._copying.counted_by_key(name + suffix) for suffix in sending.SUFFIXES.values()]
        return {**ipv4, **ipv6}

    async def problems(self) -> list[Problem]:
        """Return problems if multicast packets were recently dropped for being too large or exceeding the rate limit.

        Receivers cannot detect these losses themselves.
        """
        problems = []
        if self._is_recent(receiving.TOO_LARGE, await self._copying.counted(receiving.TOO_LARGE)):
            problems.append(
                codes.MULTICAST_TOO_LARGE(
                    "packets to multicast groups are too large for members on this host",
                    remedy="run the same `weavemesh set --mtu BYTES` on all hosts, then `weavemesh stop` and "
                    "`weavemesh up`; or send smaller datagrams",
                )
            )
        if self._is_recent(admission.TOO_FAST, await self._admitting.counted(admission.TOO_FAST)):
            for address, packets in (await self._admitting.counted_by_key(admission.TOO_FAST)).items():
                if isinstance(address, IPv4Address) and self._is_recent(address, packets):
                    problems.append(self._too_fast(address))
        return problems

    def _too_fast(self, address: IPv4Address) -> Problem:
        peer = self._directory.owner(address)
        name = (peer and self._directory.nickname(peer)) or str(address)
        return codes.MULTICAST_TOO_FAST(
            f"{name} sends more than {admission.PACKETS_PER_SECOND_MAX:,} packets a second to multicast groups, "
            "and the rest is dropped",
            remedy="send fewer and larger packets, or from several hosts",
            subject=name,
        )

    def _is_recent(self, counter: object, packets: int) -> bool:
        now = time.monotonic()
        if packets > self._counted.get(counter, 0):
            self._grown_at[counter] = now
        self._counted[counter] = packets
        return now < self._grown_at.get(counter, -inf) + SHOWN_S
