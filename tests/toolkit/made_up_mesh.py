"""Made-up meshes whose agents answer what the map asks, for its pictures and tests."""

import asyncio
import random
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from ipaddress import IPv4Address

from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.local_api import DirectClient
from tests.unit.weavemesh.sample_flow_api import FLOW
from weavemesh.base.errors import UserError
from weavemesh.containers.dns.requests import DnsStatus, Replicas
from weavemesh.containers.ipam.requests import Holder
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.directory.names import relative
from weavemesh.mesh.directory.requests import NameStatus, names_called
from weavemesh.operations.flows.requests import Flow, Flows
from weavemesh.operations.remote import codes
from weavemesh.operations.remote.hosts import Hosts, TargetHost
from weavemesh.operations.status.diagnose import Snapshot, diagnose
from weavemesh.operations.status.report import PathStatus, PeerStatus
from weavemesh.operations.ui.answers import Answers, HostAnswer, MeshAnswer
from weavemesh.operations.ui.server import MapServer
from weavemesh.operations.ui.watch import Watcher
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import DIRECTIONS, Policies
from weavemesh.policy.requests import Evaluation

DOMAIN = "mesh.internal"
PLACES = ("eu-west-1a", "eu-west-1b", "us-east-1a", "office")
POLICY = {
    "kind": "NetworkPolicy",
    "apiVersion": "networking.k8s.io/v1",
    "metadata": {"name": "database", "namespace": "shop"},
    "spec": {
        "podSelector": {"matchLabels": {"app": "database"}},
        "ingress": [{"from": [{"podSelector": {"matchLabels": {"app": "api"}}}]}],
    },
}
_TIMED_OUT = codes.NO_ACCESS("ssh: Connection timed out", remedy="check that ssh works")
_NAMESPACES = ("shop", "billing", "search", "accounts", "mail", "media", "reports", "support", "ads", "monitoring")
_PARTS = (("web", 8080), ("api", 8080), ("worker", 9000), ("cache", 6379), ("database", 5432))


class MadeUpMesh:
    """Its hosts are numbered from 0, and called node1 and so on."""

    def __init__(self, size: int, *, places: int = 4) -> None:
        self.peers = [_peer(number, PLACES[number * places // size]) for number in range(size)]
        self.pods: list[NameStatus] = []
        self.flows: dict[str, list[Flow]] = defaultdict(list)
        """By peer."""
        self.silent: set[int] = set()
        self.hung: set[int] = set()
        """The hosts whose agents respond only once they are removed from here."""
        self.unlisted: set[int] = set()
        """The hosts whose names the agents omit, as they do for unreachable hosts."""
        self.policy = POLICY
        self.aliases: dict[str, tuple[str, ...]] = {}
        self.signed_names: dict[str, tuple[str, ...]] = {}
        self.relayed: list[tuple[int, int]] = []
        """Pairs of hosts for which the first host is the relay."""
        self.requests = 0
        self.created_at = time.time()

    def add_pod(self, display_name: str, host: int, labels: dict[str, str] | None = None) -> NameStatus:
        """By default, its label `app` is its name without the number."""
        namespace, _, name = display_name.rpartition("/")
        peer = self.peers[host]
        address = IPv4Address(peer.addresses[0]) + 1 + sum(pod.peer == peer.name for pod in self.pods)
        labels = {"app": name.rpartition("-")[0] or name} if labels is None else labels
        self.pods.append(_name(peer, name, str(address), kind="pod", namespace=namespace, labels=labels))
        return self.pods[-1]

    def connect(
        self, client: NameStatus, server: NameStatus | str, port: int, bytes_per_s: float = 0.0, **more
    ) -> None:
        """The hosts of both ends report it. A text is a server outside the mesh."""
        flow = replace(_flow(client, server, port), bytes_per_s=bytes_per_s, **more)
        for peer in {client.peer, client.peer if isinstance(server, str) else server.peer}:
            self.flows[peer].append(flow)

    def deny(self, client: NameStatus, server: NameStatus, port: int, policy: str, *, ago_s: float = 0.0) -> None:
        """The host of the server denies it. The denial keeps its age, however long the test takes."""
        flow = replace(_flow(client, server, port), at=self.created_at - ago_s)
        if not ago_s:
            self.flows[client.peer].append(replace(flow, state="unanswered"))
        self.flows[server.peer].append(
            replace(flow, state=None, connections=None, verdict="denied", policies=(policy,))
        )

    def hosts(self, *numbers: int) -> Hosts:
        """These, or all."""
        chosen = numbers or range(len(self.peers))
        asked = [TargetHost(self.peers[number].nickname, MadeUpAgent(self, number)) for number in chosen]
        return Hosts(asked, is_all=not numbers)

    def answers(self) -> Answers:
        """What a `Watcher` has when all hosts have answered or failed."""
        hosts, meshes = [], []
        for number, peer in enumerate(self.peers):
            if number in self.silent:
                hosts.append(HostAnswer(name=peer.nickname, error=_TIMED_OUT))
                continue
            agent = MadeUpAgent(self, number)
            meshes.append(MeshAnswer(agent.status(None), agent.names(None)))
            hosts.append(HostAnswer.from_report(meshes[-1].report, agent.flows(None)).of(peer.nickname, None))
        return Answers(meshes[0], tuple(hosts), is_one=False)


class MadeUpAgent(DirectClient):
    def __init__(self, mesh: MadeUpMesh, number: int) -> None:
        super().__init__()
        self._mesh, self._number, self._peer = mesh, number, mesh.peers[number]

    def ask(self, request, content=None):
        self._mesh.requests += 1
        while self._number in self._mesh.hung:
            time.sleep(0.05)
        if self._number in self._mesh.silent:
            raise UserError.of(_TIMED_OUT)
        return super().ask(request, content)

    def status(self, _):
        mesh = self._mesh
        peers = [
            replace(peer, tunnel="silent", last_handshake_s=400.0) if number in mesh.silent else peer
            for number, peer in enumerate(mesh.peers)
        ]
        peers[self._number] = replace(self._peer, ourselves=True, tunnel="none", via=None, rtt_ms=None)
        paths = tuple(
            PathStatus(origin=peers[one].name, peer=peers[other].name, relay=peers[0].name, reason="symmetric NATs")
            for one, other in mesh.relayed
        )
        state = Snapshot(
            generated_at=time.time(),
            agent=replace(sample.agent_status(), name=self._peer.name, nickname=self._peer.nickname),
            datapath="kernel",
            secret_fingerprint="k3jd9sl2",
            router=replace(sample.router(), indirect=paths, own_endpoints=(self._peer.endpoint,)),
            peers=tuple(peers),
            ipam=replace(sample.ipam(), entries=()),
            pods=(),
        )
        return replace(diagnose(state), dns=DnsStatus(domain=DOMAIN, upstream=(), entries=0, answered=0, dropped=0))

    def tunnels_watch(self, _): ...

    def devices(self, _):
        return ()

    def obstacles(self, _):
        return []

    def obstacles_stated(self, _):
        return []

    def obstacles_transit(self, _):
        return []

    def overlap(self, _):
        return []

    def names(self, query):
        hosts = (_name(peer, peer.nickname, peer.addresses[0], kind="host") for peer in self._mesh.peers)
        unlisted = {self._mesh.peers[number].name for number in self._mesh.unlisted}
        names = tuple(name for name in (*hosts, *self._mesh.pods) if name.peer not in unlisted)
        if query and query.called:
            return [name for text in query.called for name in names_called(names, text, domain=DOMAIN)]
        return names

    def names_aliases(self, query):
        return {name: self._mesh.aliases.get(name, ()) for name in query.names}

    def names_replicas(self, query):
        return Replicas(addresses=self._mesh.signed_names.get(relative(query.name, DOMAIN)))

    def flows(self, _):
        passed_s, flows = time.time() - self._mesh.created_at, self._mesh.flows[self._peer.name]
        return Flows(flows=tuple(flow if flow.state else replace(flow, at=flow.at + passed_s) for flow in flows))

    def ring_lookup(self, request):
        try:
            IPv4Address(request.subject)
        except ValueError:
            raise UserError("nothing in the mesh has this name", remedy="see `weavemesh ps --all`") from None
        pod = self._pod(request.subject)
        display_name = pod and _display_name(pod)
        return Holder(
            address=request.subject,
            ipv6=None,
            ident=None,
            peer=pod and pod.peer,
            nickname="",
            name=display_name,
            sentence="",
        )

    def policies_judge(self, request):
        ends = [self._end(address) for address in (request.client, request.server)]
        egress, ingress = (
            evaluate(Policies(read(self._mesh.policy)), *ends, request.protocol, request.port, side)
            for side in DIRECTIONS
        )
        return Evaluation(egress=egress, ingress=ingress, in_mesh=all(end.entry for end in ends))

    def _pod(self, address):
        return next((pod for pod in self._mesh.pods if address in pod.addresses), None)

    def _end(self, text):
        address, pod = IPv4Address(text), self._pod(text)
        return Endpoint(address, pod and Entry(address, pod.name, "pod", pod.namespace, pod.labels))


def _peer(number: int, place: str) -> PeerStatus:
    prefix = f"10.{32 + number // 256}.{number % 256}"
    return replace(
        sample.peers()[1],
        name=f"{number + 1:016x}",
        nickname=f"node{number + 1}",
        version="0.2.0",
        place=place,
        owned=(f"{prefix}.0/24",),
        addresses=(f"{prefix}.1",),
        endpoint=f"192.0.2.{number % 250 + 1}:6783",
        rtt_ms=(0.6, 1.1, 84.0, 31.0)[PLACES.index(place)],
    )


def _name(peer: PeerStatus, name: str, address: str, *, kind: str, namespace="", labels=None) -> NameStatus:
    return NameStatus(
        name=name, kind=kind, namespace=namespace, labels=labels or {}, ports=(), addresses=(address,), peer=peer.name,
        nickname=peer.nickname,
    )  # fmt: skip


def _display_name(pod: NameStatus) -> str:
    return f"{pod.namespace}/{pod.name}".lstrip("/")


def _flow(client: NameStatus, server: NameStatus | str, port: int) -> Flow:
    address, name = (server, None) if isinstance(server, str) else (server.addresses[0], _display_name(server))
    return replace(
        FLOW, at=time.time(), source=client.addresses[0], source_name=_display_name(client), destination=address,
        destination_name=name, port=port,
    )  # fmt: skip


def shop() -> MadeUpMesh:
    """Four hosts with a shop, and a stranger whom the policy of its database denies."""
    mesh = MadeUpMesh(4, places=2)
    webs = [mesh.add_pod(f"shop/web-{number + 1}", host) for number, host in enumerate((0, 1, 2))]
    apis = [mesh.add_pod(f"shop/api-{number + 1}", host) for number, host in enumerate((1, 2))]
    database, cache = mesh.add_pod("shop/database-0", 3), mesh.add_pod("shop/cache-0", 0)
    for api in apis:
        for web in webs:
            mesh.connect(web, api, 8080, 210_000)
        mesh.connect(api, database, 5432, 48_000)
        mesh.connect(api, cache, 6379, 9_400)
        mesh.connect(api, "198.51.100.7", 443, 1_300, domain="pay.example.com")
        mesh.connect(api, "169.254.1.1", 53, 40, protocol="udp")
    mesh.deny(mesh.add_pod("test/stranger-1", 0), database, 5432, "shop/database")
    return mesh


def company(size: int, *, pods: int, connections: int) -> MadeUpMesh:
    """Ten namespaces with five applications each. One host is silent, some need a relay, and some pods are denied."""
    mesh, chance = MadeUpMesh(size), random.Random(size)
    apps = defaultdict(list)
    for number in range(pods):
        namespace, (part, _) = _NAMESPACES[number // 5 % 10], _PARTS[number % 5]
        apps[namespace, part].append(mesh.add_pod(f"{namespace}/{part}-{number // 50}", chance.randrange(size)))
    inner = (("web", "api"), ("api", "cache"), ("api", "database"), ("api", "worker"), ("worker", "database"))
    links = [
        ((space, one), (space, other)) for space in _NAMESPACES for one, other in inner[: 3 if space == "shop" else 5]
    ]
    for after, space in enumerate(_NAMESPACES, start=1):
        called = chance.sample(_NAMESPACES[after:], min(2, len(_NAMESPACES) - after))
        links += [((space, "api"), (other, "api")) for other in called]
    rates = {link: 10 ** chance.uniform(1, 4.5) for link in links}
    pairs = [(link, client, server) for link in links for client in apps[link[0]] for server in apps[link[1]]]
    for link, client, server in chance.sample(pairs, connections):
        mesh.connect(client, server, dict(_PARTS)[link[1][1]], rates[link] * chance.random())
    for client in apps["reports", "worker"][:3]:
        mesh.deny(client, apps["shop", "database"][0], 5432, "shop/database")
    mesh.silent = {size // 5}
    mesh.relayed = [(size - 1, size - 2), (size - 1, size - 3)]
    return mesh


@contextmanager
def served(hosts: Hosts) -> Iterator[str]:
    """The address of the map of these hosts."""
    with closing(Watcher(hosts)) as watcher, closing(asyncio.new_event_loop()) as loop:
        # At the usual port, a page that outlives its server could reach that of another test.
        server = MapServer(watcher, port=0)
        serving = loop.create_task(server.serve())

        def serve() -> None:
            with suppress(asyncio.CancelledError):
                loop.run_until_complete(serving)

        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        try:
            yield server.address
        finally:
            loop.call_soon_threadsafe(serving.cancel)
            thread.join()
