"""Makes the pictures of the live map in docs/images (`make screenshots`), from made-up meshes of several sizes."""

import asyncio
import random
import threading
from collections.abc import Iterator
from ipaddress import IPv4Address
from pathlib import Path

from msgspec.structs import replace

from tests.toolkit.browser import browser
from tests.unit.weavemesh import sample
from tests.unit.weavemesh.local_api import DirectClient
from tests.unit.weavemesh.sample_flow_api import FLOW
from weavemesh.directory.model import Entry
from weavemesh.directory.requests import NameStatus
from weavemesh.flows.requests import Flows
from weavemesh.ipam.requests import Holder, LookupRequest
from weavemesh.policy.ends import End
from weavemesh.policy.judge import judge
from weavemesh.policy.model import DIRECTIONS, Policies
from weavemesh.policy.read import read
from weavemesh.policy.requests import ConnectionRequest, Judgement
from weavemesh.status.diagnose import diagnose
from weavemesh.status.report import PathStatus, PeerStatus, StatusReport
from weavemesh.ui.server import MapServer

FOLDER = Path(__file__).resolve().parents[1] / "docs" / "images"
PLACES = (
    ("eu-west-1a", 0.6),
    ("eu-west-1b", 1.1),
    ("us-east-1a", 84.0),
    ("office", 31.0),
)
CONTAINERS = ("shop/web", "shop/cart", "shop/db", "ci/runner", "monitoring/exporter", "shop/queue")
POLICY = {
    "kind": "NetworkPolicy",
    "apiVersion": "networking.k8s.io/v1",
    "metadata": {"name": "database", "namespace": "shop"},
    "spec": {
        "podSelector": {"matchLabels": {"app": "db"}},
        "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "cart"}}}]}],
    },
}
FLOW_AT = 1_700_011_490.0


class MadeUpAgent(DirectClient):
    """Answers the questions of the map for a mesh of this size."""

    def __init__(self, size: int) -> None:
        self._random = random.Random(size)
        self._peers = tuple(self._peer(number, size) for number in range(size))
        self._names = tuple(name for number in range(size) for name in self._containers(number))

    def status(self, _: object) -> StatusReport:
        names = [peer.name for peer in self._peers]
        far = [name for number, name in enumerate(names) if number % 4 == 3][:12]
        paths = tuple(
            PathStatus(origin=origin, peer=peer, relay=names[1], reason="both are behind symmetric NATs")
            for origin in far
            for peer in far
            if origin != peer and len(names) > 10
        )
        return diagnose(
            generated_at=1_700_011_520.0,
            agent=replace(sample.agent_status(), name=names[0], nickname="web1"),
            datapath="kernel",
            secret_fingerprint="k3jd9sl2",
            router=replace(sample.router(), indirect=paths),
            peers=self._peers,
            ipam=replace(sample.ipam(), entries=()),
            pods=(),
        )

    def tunnels_watch(self, _: object) -> None: ...

    def names(self, _: object) -> tuple[NameStatus, ...]:
        return self._names

    def flows(self, _: object) -> Flows:
        web, cart, database, runner, *_ = self._names
        flow = replace(
            FLOW, at=FLOW_AT, source=web.addresses[0], source_name="shop/web-0", destination=cart.addresses[0],
            destination_name="shop/cart-0", port=8080, bytes_=1_240_000,
        )  # fmt: skip
        denied = replace(
            flow,
            state=None,
            destination=database.addresses[0],
            destination_name="shop/db-0",
            port=5432,
            bytes_=None,
            verdict="denied",
            policies=("shop/database",),
        )
        outside = replace(
            flow, source=runner.addresses[0], source_name="ci/runner-0", destination="198.51.100.7",
            destination_name=None, port=443, bytes_=48_700,
        )  # fmt: skip
        return Flows(flows=(flow, outside, denied))

    def ring_lookup(self, request: LookupRequest) -> Holder:
        name = next(name for name in self._names if request.subject in name.addresses)
        title = f"{name.namespace}/{name.name}"
        return Holder(
            address=name.addresses[0], ipv6=None, ident=None, peer=name.peer, nickname="", name=title, sentence=""
        )

    def policies_judge(self, request: ConnectionRequest) -> Judgement:
        client, server = (
            next(name for name in self._names if end in name.addresses) for end in (request.client, request.server)
        )
        connection = _end(client), _end(server), request.protocol, request.port
        egress, ingress = (judge(Policies(read(POLICY)), *connection, side) for side in DIRECTIONS)
        return Judgement(egress=egress, ingress=ingress, in_mesh=True)

    def _peer(self, number: int, size: int) -> PeerStatus:
        ours, other, _ = sample.peers()
        place, rtt_ms = PLACES[number % 4] if size > 3 else PLACES[0]
        name = f"{number + 1:016x}"
        named = replace(
            ours if number == 0 else other,
            name=name,
            nickname=f"web{number + 1}",
            place=place,
            owned=(f"10.{32 + number // 256}.{number % 256}.0/24",),
            addresses=(f"10.{32 + number // 256}.{number % 256}.1",),
            endpoint=f"192.0.2.{number % 250 + 1}:6783",
            endpoint_source="its own address",
            rtt_ms=None if number == 0 else rtt_ms * self._random.uniform(0.8, 1.6),
        )
        if number % 100 == 9:
            return replace(named, tunnel="silent", last_handshake_s=400.0)
        if number > 4 and number % 12 == 7:
            return replace(named, via=f"{2:016x}", why_not_direct="both hosts are behind symmetric NATs")
        return named

    def _containers(self, number: int) -> Iterator[NameStatus]:
        for index, title in enumerate(CONTAINERS[: 6 if number == 0 else self._random.randrange(6)]):
            namespace, _, name = title.partition("/")
            yield NameStatus(
                name=f"{name}-{number}",
                kind="pod",
                namespace=namespace,
                labels={"app": name},
                ports=(),
                addresses=(f"10.{32 + number // 256}.{number % 256}.{index + 2}",),
                peer=f"{number + 1:016x}",
                nickname="",
            )


def _end(name: NameStatus) -> End:
    address = IPv4Address(name.addresses[0])
    return End(address, Entry(address, name.name, "pod", name.namespace, name.labels))


def served(size: int) -> str:
    """Serve the map of a mesh of this size until this process ends. Returns its address."""
    server = MapServer(MadeUpAgent(size))
    threading.Thread(target=lambda: asyncio.run(server.serve()), daemon=True).start()
    return server.address


def take(path: Path, size: int, *, height: int, dark: bool = False, explains: str | None = None) -> None:
    """Take a picture of the map of a mesh of this size. `explains` selects what is explained."""
    with browser(height=height, dark=dark) as page:
        page.open(served(size))
        page.wait_for("button.host")
        if explains is not None:
            page.script("document.querySelector(arguments[0]).click()", explains)
            page.wait_for("#sentences li")
        page.screenshot(path)
        if errors := page.errors():
            raise SystemExit("\n".join(errors))


def main() -> None:
    """Take the pictures of docs/guides/map.md."""
    FOLDER.mkdir(exist_ok=True)
    take(FOLDER / "map.png", 12, height=850, explains="#flows button")
    take(FOLDER / "map-300.png", 300, height=850)


if __name__ == "__main__":
    main()
