"""The directory of a host without other hosts, in memory."""

from collections.abc import Iterable, Iterator, Mapping
from types import SimpleNamespace

from gossip import PeerName
from weavemesh.base.notifier import Notifier
from weavemesh.base.types import IPAddress
from weavemesh.mesh.directory.model import Entry, PodDetails
from weavemesh.mesh.directory.service import Directory, Found

HERE = PeerName("aaaaaaaaaaaaaaaa")


class SampleDirectory(Directory):
    """Keeps what is put into it."""

    def __init__(self) -> None:
        self.held: dict[str, Entry] = {}
        self.lost = frozenset()
        self.own_changed = Notifier("a name")
        self.own_name, self.is_node, self.domain = "sample", False, None
        self.clusters = SimpleNamespace(
            are_several=False, shown=lambda _: None, name_of=lambda _: None, is_foreign=lambda _: False
        )
        self.exports = SimpleNamespace(on=lambda _: {})
        self.host_names = SimpleNamespace(find=lambda _: {})
        self.details: tuple[PodDetails, ...] = ()

    def count(self) -> int:
        return len(self.held)

    def hosts(self) -> tuple[PeerName, ...]:
        return (HERE,)

    def hosts_for(self, text: str) -> list[PeerName]:  # noqa: ARG002
        return [HERE]

    def published(self, peer: PeerName) -> Iterator[Entry]:  # noqa: ARG002
        return iter(self.held.values())

    def nickname(self, peer: PeerName) -> str:  # noqa: ARG002
        return ""

    def display_name(self, peer: PeerName) -> str:
        return peer

    def conflict(self, entry: Entry) -> str | None: ...

    def at(self, address: IPAddress) -> Found | None:
        return next((found for found in self.entries() if found[1].address == address), None)

    def user(self, address: IPAddress) -> Found | None:
        return self.at(address)

    def owner_at(self, _address):
        return self.own_name

    def containers(self, _peer):
        return len(self.held)

    def bridged(self):
        return {}

    def resolve_service(self, _name):
        return []

    def pods(self) -> Mapping[str, Entry]:
        return self.held

    def addresses(self, entry: Entry) -> tuple[IPAddress, ...]:
        return (entry.address,)

    def own(self, ident: str) -> Entry | None:
        return self.held.get(ident)

    def put(self, ident: str, entry: Entry) -> None:
        self.held[ident] = entry

    def set_has_ipv6(self, ident: str, *, has_ipv6: bool) -> None: ...

    def hide(self, ident: str) -> None:
        self.withdraw(ident)

    def withdraw(self, ident: str) -> None:
        self.held.pop(ident, None)

    async def set_pods(self, pods: Iterable[PodDetails]) -> None:
        self.details = tuple(pods)

    async def durable(self) -> None: ...
