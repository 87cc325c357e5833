"""A fake directory that lets DNS tests run without a mesh."""

from ipaddress import IPv4Address, IPv4Network, IPv6Network
from types import SimpleNamespace
from typing import Literal

from gossip import PeerName
from weavemesh.base.notifier import Notifier
from weavemesh.base.types import IPAddress
from weavemesh.containers.dns.service_names import ServiceNames
from weavemesh.containers.dns.zone import Zone
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.directory.names import lookup_order
from weavemesh.mesh.directory.service import Found
from weavemesh.mesh.peers.ipv6 import embedded_address

HOSTS = {PeerName("aaaaaaaaaaaaaaaa"): "web1", PeerName("bbbbbbbbbbbbbbbb"): "web2.example.com"}
ONE, TWO = HOSTS
UNIVERSE = IPv4Network("10.32.0.0/12")
ULA = IPv6Network("fd00::/96")


class FakeNames:
    """Implements the directory methods that a `Zone` calls."""

    def __init__(self) -> None:
        self.own_changed = Notifier("a name")
        self.settling = SimpleNamespace(is_settled=lambda: True)
        self.entries: list[Found] = []
        for peer, nickname in HOSTS.items():
            self.add(nickname, f"10.32.0.{len(self.entries) + 1}", on=peer, kind="host")

    def add(
        self,
        name: str,
        address: str,
        *,
        on: PeerName = ONE,
        kind: Literal["host", "container", "pod", "custom"] = "container",
    ) -> None:
        self.entries.append((on, Entry(IPv4Address(address), name, kind)))

    def resolve(self, name: str) -> list[Entry]:
        return [entry for _, entry in self.entries if entry.name == name]

    @property
    def lookup(self):
        return self

    def order(self, name):
        return lookup_order(name, is_host_id=False, ends_with_host=False)

    def resolve_as(self, source, name):
        return self.resolve(name) if source == "inside" else []

    def is_parent(self, _name):
        return False

    def nickname(self, peer):
        return HOSTS[peer]

    def resolve_service(self, _name, **_):
        return []

    def pods(self):
        return {}

    def is_host(self, name: str) -> bool:
        return any(entry.kind == "host" and entry.name == name for _, entry in self.entries)

    def at(self, address: IPAddress) -> Found | None:
        ipv4 = IPv4Address(int(address) & 0xFFFFFFFF)
        return next((found for found in self.entries if found[1].address == ipv4 and ipv4 in UNIVERSE), None)

    def addresses(self, entry: Entry) -> tuple[IPAddress, ...]:
        return (entry.address, embedded_address(ULA, entry.address)) if entry.address in UNIVERSE else (entry.address,)


def sample_zone(names: FakeNames, *, domain: str = "mesh.internal") -> Zone:
    return Zone(names, services=ServiceNames(names), domain=domain, mesh=lambda: (UNIVERSE, ULA))
