"""Removes the nftables tables and interfaces that a newer release left behind after a downgrade.

Nothing would update them, so they would keep forwarding packets according to outdated membership and policies.

- A table belongs to weavemesh if its name begins with `weavemesh-`. Only the tables in `linux.claims` are kept.
- An interface belongs to weavemesh if its name begins with `wm` and the first word of its alias is `weavemesh`. The
  name alone is not enough, because other programs may use it. Tunnel devices and pod interfaces are always kept.
"""

import asyncio
import errno
import re
import socket
from collections.abc import Iterable
from logging import INFO
from typing import Final

from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.base.service import Service
from weavemesh.containers.pods.service import PodService
from weavemesh.linux import claims, codes
from weavemesh.linux.failures import FAILURES, problem_of
from weavemesh.linux.host import alias_of_device
from weavemesh.linux.interface_names import HOST_PREFIX
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.rtnetlink import Link, RouteSocket
from weavemesh.linux.nftables import ruleset
from weavemesh.policy.enforce.enforcer import Enforcer

RETRY_S: Final = 10.0

_GENERATION: Final = re.compile(r"-[a-z]$")
"""Matches the name suffix (`-a`, `-b` and so on) that lets `NftTableGuard` create a new version of a table alongside
the old version.
"""


class Leftovers(Service):
    """A service that runs once at startup and removes the tables and interfaces left behind by newer releases.

    It waits until this agent's own rules are applied, because until then the leftover rules may be the pods' only
    protection.
    """

    def __init__(self, *, pods: PodService, enforcer: Enforcer) -> None:
        self._pods, self._enforcer = pods, enforcer
        self._problems: tuple[Problem, ...] = ()

    async def run(self) -> None:
        await self._pods.wait_filtered()
        await self._enforcer.changed.wait_until(lambda: self._enforcer.compiled)
        while True:
            try:
                await self._enforcer.wait_applied()
                removed = await rtnetlink.in_thread(remove_interfaces) + await _remove_tables()
                break
            except FAILURES as error:
                self._problems = (problem_of(codes.LEFTOVERS_STAY, "removing what a later release has left", error),)
                await asyncio.sleep(RETRY_S)
        self._problems = ()
        for action in removed:
            log(INFO, Event.KERNEL_CHANGED, action=action, reason="this release does not know it")

    async def problems(self) -> Iterable[Problem]:
        return self._problems


def remove_interfaces(netlink: RouteSocket) -> list[str]:
    """Remove the network interfaces that a newer release left behind after a downgrade, and return a message for each.
    The kernel removes an interface's routes with it.

    Raises OSError if a netlink request fails.
    """
    names = (name for _, name in socket.if_nameindex() if name.startswith("wm") and not name.startswith(HOST_PREFIX))
    unknown = [link.name for link in map(netlink.link, names) if link is not None and _is_leftover(link)]
    netlink.perform(*map(rtnetlink.delete_link, unknown), allowed=(errno.ENODEV,))
    return [f"removed the interface {name}" for name in unknown]


def _is_leftover(link: Link) -> bool:
    alias = link.alias or ""
    is_tunnel, leads_to_pod = alias.startswith(alias_of_device("")), link.peer_netns is not None
    return alias.partition(" ")[0] == "weavemesh" and not is_tunnel and not leads_to_pod


async def _remove_tables() -> list[str]:
    return [f"removed the nftables table {name}" for name in await ruleset.remove_all(keep=_is_known)]


def _is_known(family: str, name: str) -> bool:
    return any((table.family, table.name) == (family, _GENERATION.sub("", name)) for table in claims.TABLES)
