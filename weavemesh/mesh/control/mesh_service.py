"""Runs the gossip core with its links and channels, and saves its snapshot for the next run.

Other components use this service to send messages and to publish this peer's record. When another peer's record or
reachability changes, the service updates the table of peers.
"""

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

import gossip
from gossip import Delivered, Gossiper, Mesh, PeerName
from weavemesh.base import supervision
from weavemesh.base.core_runner import CoreRunner
from weavemesh.base.notifier import Notifier
from weavemesh.base.service import Service
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.mesh.control.gossip_cache import GossipCache
from weavemesh.mesh.control.links import ControlLinks, LinkInput
from weavemesh.mesh.control.transport.interface import Listener, Transport
from weavemesh.mesh.peers.summary import Summary
from weavemesh.mesh.peers.table import PeerTable


class NoState:
    """A placeholder for the state that peers synchronize by gossip, for protocols that only send unicast messages."""

    def digest(self) -> bytes:
        return b""

    def state(self) -> bytes:
        return b""


class MeshService(Service):
    """Runs the gossip protocol for this peer, and maintains the control links that carry the gossip."""

    def __init__(
        self,
        core: Mesh,
        transport: Transport,
        peers: PeerTable,
        *,
        own: Summary,
        secrets: AcceptedSecrets,
        cache: GossipCache,
    ) -> None:
        """Create the service that runs the gossip state machine `core`.

        `own` is what this peer publishes about itself in its record.
        """
        self.core = core
        """The gossip core, for read-only queries. Inputs must go through `feed`."""
        self._peers = peers
        self.own, self.secrets = own, secrets
        self._runner: CoreRunner[gossip.Input, gossip.Output] = CoreRunner(core, self._perform)
        self._transport = transport
        self._listener: Listener | None = None
        self.links = ControlLinks(transport, self._receive_link_event)
        self._cache = cache
        self._channels: dict[str, Callable[[Delivered], None]] = {}
        self._recalls = Notifier[gossip.Recalled]("a recalled statement")
        self.targets_changed = Notifier[()]("a change of the targets")
        self._documents = Notifier[PeerName]("a change of a document")

    async def open(self) -> None:
        """Listen for control links from other peers. Raises UserError if the port is in use."""
        self._listener = await self._transport.listen(self.own.port)

    async def close(self) -> None:
        """Stop listening for control links."""
        if self._listener is not None:
            self._listener.close()

    async def run(self) -> None:
        """Maintain the links to other peers until cancelled, and then save a final snapshot."""
        assert self._listener is not None, "it is open before it runs"
        await supervision.supervise(partial(self.links.run, self._listener), self._runner.run, self._cache.run)

    def feed(self, event: gossip.Input) -> None:
        """Pass an event to the gossip core."""
        self._runner.feed(event)
        if isinstance(event, gossip.ConnectTargets | gossip.ForgetTargets):
            self.targets_changed.notify()

    def publish(self, **changes: object) -> None:
        """Change the given fields of this peer's record, and publish it with proof that the peer knows the secret."""
        self.own = replace(self.own, **changes)
        proofs = self.secrets.proofs(self._peers.own_name)
        self._runner.feed(gossip.PublishSummary(self.own.encode(), proofs))
        self._peers.notify(())

    def publish_key(self, wireguard_proof: bytes) -> None:
        """Publish this peer's new WireGuard key."""
        self.publish(wireguard_proof=wireguard_proof)

    def publish_document(self, content: bytes) -> None:
        """Publish the document that describes what runs on this host. Its maximum size is DOCUMENT_BYTES_MAX."""
        self._runner.feed(gossip.PublishDocument(content))

    def watch_documents(self, act: Callable[[PeerName], None]) -> None:
        """Register `act` to be called with each peer whose document has changed. `core.document` has the content."""
        self._documents.watch(act)

    def send(self, channel: str, peer: PeerName, content: bytes) -> None:
        """Send a unicast message to a peer. Delivery is not guaranteed."""
        self._runner.feed(gossip.SendUnicast(channel, peer, content))

    def listen(self, channel: str, receive: Callable[[Delivered], None], gossiper: Gossiper | None = None) -> None:
        """Register `receive` to be called with each gossip message that is sent under the topic name `channel`.

        If peers also keep some state in sync under that name, `gossiper` supplies this host's copy.
        """
        self._channels[channel] = receive
        self.core.register(channel, gossiper or NoState())

    def listen_recalled(self, receive: Callable[[gossip.Recalled], None]) -> None:
        """Register `receive` to be called when a peer sends back a record from an earlier run of this agent."""
        self._recalls.watch(receive)

    def _perform(self, output: gossip.Output) -> None:
        match output:
            case gossip.Dial() | gossip.SendFrame() | gossip.CloseLink():
                self.links.perform(output)
            case gossip.PeerChanged(peer=peer):
                self._cache.record_changed(peer)
                self._peers.changed(peer)
            case gossip.DocumentChanged(peer=peer):
                self._cache.document_changed(peer)
                self._documents.notify(peer)
            case gossip.Persist():
                self._cache.save_soon()
            case Delivered(channel=channel):
                self._channels[channel](output)
            case gossip.Excess(largest=largest, what=what):
                self._peers.excess.note(largest, what)
            case gossip.Recalled():
                self._recalls.notify(output)

    def _receive_link_event(self, event: LinkInput) -> None:
        self._runner.feed(event)
        if isinstance(event, gossip.LinkOpened | gossip.LinkClosed):
            # Notify those who watch the peer table. A link that opens or closes can change the state of a target
            # without changing any peer.
            self._peers.notify(self._peers.lineages.of(event.peer) if isinstance(event, gossip.LinkOpened) else None)
