"""Resolves the gateway names that the operator has given, and tracks which gateways are usable.

Each gateway publishes the networks that it currently serves in an attachment of its document. By omitting a network, a
gateway can stop serving a route. Listing a network does not create a route: only the operator can add one.

A gateway is considered down only if its agent does not answer probes and its kernel does not answer pings, so
restarting the agent does not cause a failover. Gateways get no probes of their own: a tunnel with traffic is probed
every second anyway, and an idle one as soon as gossip loses its peer.
"""

import asyncio
import time
from collections.abc import Collection, Mapping
from difflib import get_close_matches
from typing import Final

from gossip import PeerName, is_peer_name
from weavemesh.base.formatting import display_name
from weavemesh.base.notifier import Notifier
from weavemesh.base.types import IPNetwork
from weavemesh.mesh.connectivity.probing.probe_service import TunnelProbes
from weavemesh.mesh.host import Host

ATTACHMENT: Final = "routes"
UNKNOWN_FOR_S: Final = 1.5
"""How long a new gateway counts as up although this host knows no address at which to probe it."""
POLL_INTERVAL_S: Final = 0.5


class Gateways:
    """Resolves gateway names and monitors the gateways' health."""

    def __init__(self, host: Host, *, probes: TunnelProbes) -> None:
        self._directory, self._host = host.directory, host
        self._probes, self._nodes = probes, host.nodes
        self._watched: Mapping[PeerName, str] = {}
        """The monitored gateways, each with the name that a route gives it."""
        self._watched_since: dict[PeerName, float] = {}
        self._down: set[PeerName] = set()
        self._replaced: set[PeerName] = set()
        """The gateways that are down, and whose name now means another host."""
        self._served: dict[PeerName, list[bytes]] = {}
        self.changed = Notifier[()]("a change of a gateway")
        self._directory.extras_changed.watch(self._on_attachments_changed)

    def find(self, name: str, *, before: PeerName | None = None) -> PeerName | None:
        """Resolve a gateway name to a peer ID. Return None if the name matches no host, or several.

        The name of a Kubernetes node resolves to the peer that its Node object currently names. Any other name keeps
        `before`, the ID to which it resolved earlier, if there is one.
        """
        nodes = self._nodes.nodes
        if nodes and name in nodes:
            confirmed = self._nodes.confirmed({name: nodes[name].peer})
            return PeerName(confirmed[name].name) if confirmed else before
        if before or (self._directory.is_node and nodes is None):
            return before
        if is_peer_name(name):
            return PeerName(name)
        hosts = self._directory.host_names.find(name.lower())
        return next(iter(hosts)) if len(hosts) == 1 else None

    def find_typed(self, name: str) -> PeerName | None:
        """Resolve the argument of a command like `find`, but also accept a host name that has the form of an ID.

        Options must use `find`: a new host does not know all IDs yet, so a member could pose as one by its name.
        """
        peer = self.find(name)
        if peer == name and (hosts := self._namesakes(PeerName(name))):
            return hosts[0] if len(hosts) == 1 else None
        return peer

    def _namesakes(self, peer: PeerName) -> list[PeerName]:
        """Return the hosts whose name is this ID, unless a known host has the ID."""
        is_known = peer in self._host.peers.ranges or self._host.mesh.core.peer(peer) is not None
        return [] if is_known else [host for host in self._directory.host_names.find(peer) if host != peer]

    def similar(self, name: str) -> list[str]:
        """Return host names that are similar to `name`, as suggestions for a typo."""
        hosts = set(self._directory.hosts()) - self._directory.removed_hosts.current()
        known = {*(self._nodes.nodes or ()), *filter(None, map(self._directory.nickname, hosts))}
        return get_close_matches(name, sorted(known - {name}))

    def display_name(self, name: str) -> str:
        """Return the display name of a gateway. If `name` is a peer ID, the host's nickname is added."""
        return (
            display_name(nickname=self._directory.nickname(PeerName(name)), name=name) if is_peer_name(name) else name
        )

    def publish(self, served: Collection[IPNetwork]) -> None:
        """Announce to all hosts the routed networks for which this host currently acts as a gateway."""
        self._directory.attach(ATTACHMENT, " ".join(map(str, served)).encode())

    def watch(self, peers: Mapping[PeerName, str]) -> None:
        """Replace the gateways whose health this host monitors. `peers` maps each to its name in a route."""
        if peers != self._watched:
            self._watched = peers
            self._down &= peers.keys()
            self._replaced &= peers.keys()
            self._watched_since = {peer: self._watched_since.get(peer, time.monotonic()) for peer in peers}
            self.changed.notify()

    def is_up(self, peer: PeerName | None) -> bool:
        """Return whether the peer is one of the gateways that this host monitors, and is not known to be down."""
        return peer in self._watched and peer not in self._down

    def is_replaced(self, peer: PeerName | None) -> bool:
        """Return whether the gateway is down and its name now means another host, as after a rebuild."""
        return peer in self._replaced

    def fault(self, peer: PeerName | None, network: IPNetwork) -> str | None:
        """Return why the gateway is unusable for the network, such as "does not answer", or None if it is usable."""
        if peer is None:
            return "is not the name of one host in the mesh"
        if self._namesakes(peer):
            return "is read as an ID (for the host of that name, give its ID instead)"
        if peer in self._replaced:
            return f"is another host now, but the route still names the former one, {peer}"
        if peer in self._down:
            return "does not answer"
        if peer not in self._served:
            self._served[peer] = self._directory.attachment(peer, ATTACHMENT).split()
        return None if str(network).encode() in self._served[peer] else "does not serve it"

    async def run(self) -> None:
        """Follow the health of the tunnels to the gateways that this host uses, until cancelled."""
        while True:
            await self.changed.wait_until(lambda: self._watched)
            await asyncio.sleep(POLL_INTERVAL_S)
            self._update_health()

    def _update_health(self) -> None:
        down = set(filter(self._is_down, self._watched))
        replaced = {peer for peer in down if self.find(self._watched[peer]) not in (None, peer)}
        if down != self._down or replaced != self._replaced:
            self._down = down
            self._replaced = replaced
            self.changed.notify()

    def _is_down(self, peer: PeerName) -> bool:
        if (health := self._probes.health(peer)) is not None:
            return not health.is_alive if peer in self._down else health.silent
        return time.monotonic() > self._watched_since[peer] + UNKNOWN_FOR_S

    def _on_attachments_changed(self, peer: PeerName) -> None:
        if self._served.pop(peer, None) is not None:
            self.changed.notify()
