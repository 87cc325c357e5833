"""Tests the gate of a rollout across the restarts of an agent, with the API server's part."""

import asyncio
import time
from contextlib import asynccontextmanager
from types import SimpleNamespace as Fake

import msgspec
import pytest

from weavemesh.agent import rollout_gate
from weavemesh.agent.rollout_gate import RolloutGate
from weavemesh.api.readiness import ReadinessLog
from weavemesh.base.grace import problems_after_grace
from weavemesh.base.types import Endpoint
from weavemesh.kube.cluster_api import NODES, ClusterError
from weavemesh.kube.rollout import OVERRIDE, REVISION, Rollout
from weavemesh.mesh.connectivity.candidate import Candidate, PathKind
from weavemesh.mesh.connectivity.probing.tunnel_prober import TunnelHealth
from weavemesh.mesh.directory.places import OWN_NAT, PUBLIC

pytestmark = pytest.mark.simulated_time

ENDPOINT = Endpoint.parse("[2001:db8::1]:6783")
DIRECT, RELAYED = Candidate(PathKind.DIRECT, ENDPOINT), Candidate(PathKind.RELAYED, ENDPOINT, "n3")
PLACES = {"n2": "west", "n3": "east", "n4": "west", "office": "office"}
LONG_S = 120


class World:
    """The mesh and the cluster as the node n1 sees them. `office` is a plain host."""

    def __init__(self, run_dir):
        self.run_dir, self.name = run_dir, "n1"
        self.paths = dict.fromkeys(PLACES, DIRECT)
        self.stale = set()
        """Tunnels that have failed, but have not been probed since."""
        self.unchecked = set()
        """Peers whose direct path has answered no check."""
        self.unlinked = set()
        """Peers that run, but that no control link reaches."""
        self.dead, self.crashed, self.sessions = set(), set(), {}
        self.overridden_revision, self.is_api_down = None, False
        self.events, self.lists = [], 0

    def cut(self, *peers):
        self.paths = {peer: path for peer, path in self.paths.items() if peer not in peers}

    @asynccontextmanager
    async def agent(self, revision):
        """Run an agent for a while, and stop it after the block."""

        def reachable():
            return PLACES.keys() - self.dead - self.unlinked

        readiness = ReadinessLog()
        readiness.finish("ready")
        host = Fake(
            config=Fake(run_dir=self.run_dir, revision=revision, node="cluster/n1", port=7000),
            identity=Fake(name=self.name),
            readiness=readiness,
            mesh=Fake(core=Fake(peer=lambda name: Fake(name=name, reachable=name in reachable()), reachable=reachable)),
            peers=Fake(ranges=PLACES, known=lambda: [Fake(name=name, public_key=name) for name in PLACES]),
            nodes=Fake(nodes=None),
            places=lambda: Fake(of=lambda name, _: PLACES[name]),
        )
        probes = Fake(health=self._health, feed=lambda _: None)
        paths = Fake(probes=probes, view=self._view, paths=Fake(working=lambda peer: self.paths.get(peer)))
        gate = RolloutGate(host, paths=paths, kernel=self)
        rollout = Rollout(gate, Fake(call=self._call, nodes=Fake(objects=())), node="n1", namespace="mesh")
        await gate.open()
        async with asyncio.TaskGroup() as group:
            tasks = group.create_task(gate.run()), group.create_task(rollout.run())
            await asyncio.sleep(LONG_S)
            yield gate
            for task in tasks:
                task.cancel()

    async def passes(self, revision):
        async with self.agent(revision) as gate:
            return gate.is_open

    async def observe(self, *, with_routes):
        assert not with_routes
        ages = self.sessions.items()
        return Fake(peers=[Fake(public_key=key, endpoint=ENDPOINT, last_handshake=time.time() - s) for key, s in ages])

    def list(self, resource, *, not_older_than):
        assert not_older_than == "0"
        self.lists += 1
        objects = [(self._node if resource == NODES else self._pod)(name) for name in ("n1", "n2", "n3", "n4")]
        return Fake(items=map(msgspec.json.encode, objects))

    def post_event(self, about, *, message, **_):
        self.events.append((about.uid, message))

    def _node(self, name):
        ready = {"type": "Ready", "status": "Unknown" if name in self.dead else "True"}
        return {"metadata": {"name": name}, "status": {"conditions": [ready]}}

    def _pod(self, node):
        metadata = {"name": f"agent-{node}", "uid": f"uid-{node}", "labels": {REVISION: "new"}}
        if node == "n3" and self.overridden_revision:
            metadata |= {"labels": {REVISION: self.overridden_revision}, "annotations": {OVERRIDE: "true"}}
        containers = [{"started": node not in self.crashed, "ready": False}]
        return {"metadata": metadata, "spec": {"nodeName": node}, "status": {"containerStatuses": containers}}

    async def _call(self, requests):
        if self.is_api_down:
            raise ClusterError("it is down")
        return requests(self)

    def _view(self, peer):
        is_direct = peer in self.paths and self.paths[peer].kind is PathKind.DIRECT
        return Fake(is_proven_direct=is_direct and peer not in self.unchecked)

    def _health(self, peer):
        answered_at = asyncio.get_running_loop().time() - (LONG_S if peer in self.stale else 0)
        return TunnelHealth(None, answered_at if peer in self.paths else None, loss=0)


@pytest.fixture
def world(tmp_path, monkeypatch):
    def summary_of(view):
        return Fake(nickname=view.name, node=None if view.name == "office" else f"cluster/{view.name}")

    monkeypatch.setattr(rollout_gate, "summary_of", summary_of)
    return World(tmp_path)


async def test_a_rollout_that_keeps_one_tunnel_to_each_place_continues_without_a_request(world):
    assert await world.passes("old")
    world.cut("n2")
    assert await world.passes("new")
    assert world.lists == 0


@pytest.mark.parametrize("lost", [("n2", "n4"), ("n3",), ("office",)])
async def test_a_lost_place_stops_the_rollout_with_one_event_until_a_tunnel_is_back(world, lost):
    assert await world.passes("old")
    world.cut(*lost)
    async with world.agent("new") as gate:
        assert not gate.is_open
        assert [problem.code for problem in problems_after_grace(await gate.problems())] == ["rollout-stopped"]
        ((uid, message),) = world.events
        assert uid == "uid-n1" and f"{', '.join(lost)} ({PLACES[lost[0]]})" in message
        assert f"kubectl -n mesh annotate pod agent-n1 {OVERRIDE}=true" in message
        world.paths[lost[0]] = DIRECT
        await asyncio.sleep(1)
        world.cut(*lost)
        assert gate.is_open and not await gate.problems()


@pytest.mark.parametrize("place", [OWN_NAT, PUBLIC])
async def test_a_place_that_can_span_clouds_is_divided_by_the_peers_addresses(world, monkeypatch, place):
    for peer, address in (("n2", "198.51.100.2"), ("n3", "203.0.113.3"), ("n4", "198.51.7.4")):
        monkeypatch.setitem(PLACES, peer, place)
        world.paths[peer] = Candidate(PathKind.DIRECT, Endpoint.parse(f"{address}:6783"))
    assert await world.passes("old")
    world.cut("n2")
    assert await world.passes("new")
    world.cut("n4")
    assert not await world.passes("newer")


async def test_a_relay_replaces_only_a_tunnel_that_was_relayed(world):
    assert await world.passes("old")
    world.paths |= {"n2": RELAYED, "n4": RELAYED}
    assert not await world.passes("new")
    assert await world.passes("old")
    assert await world.passes("new")


async def test_a_direct_path_that_only_seems_to_carry_the_tunnel_does_not_count(world):
    """A relay can deliver the first response before it has told this host that it forwards."""
    assert await world.passes("old")
    world.unchecked = {"n2", "n4"}
    assert not await world.passes("new")


async def test_neither_a_restart_nor_another_bad_revision_opens_the_gate_but_a_fix_does(world):
    assert await world.passes("old")
    world.cut("n2", "n4")
    assert [await world.passes(revision) for revision in ("bad", "bad", "worse")] == [False] * 3
    world.paths["n4"] = DIRECT
    assert await world.passes("fixed")


@pytest.mark.parametrize("is_noticed", [True, False])
async def test_a_rollout_passes_a_mesh_that_was_broken_before(world, is_noticed):
    async with world.agent("old"):
        if is_noticed:
            world.cut("n2", "n4")
        else:
            world.stale = {"n2", "n4"}
    world.cut("n2", "n4")
    assert await world.passes("new")


@pytest.mark.parametrize("start", ["restart", "boot", "reset"])
async def test_only_a_change_is_gated(world, start):
    assert await world.passes("old")
    world.cut(*PLACES)
    if start == "boot":
        (world.run_dir / rollout_gate.TUNNELS_FILE).unlink()
    if start == "reset":
        world.name = "another"
    assert await world.passes("old" if start == "restart" else "new")


async def test_a_tunnel_that_has_outlasted_the_control_links_does_not_stop_the_fix(world):
    world.unlinked = {"n3"}
    assert await world.passes("broken")
    world.cut("n3")
    assert await world.passes("fixed")


async def test_peers_that_have_died_since_are_not_awaited(world):
    assert await world.passes("old")
    world.cut("n2", "n4", "office")
    world.dead = {"n2", "office"}
    assert not await world.passes("new")
    world.crashed = {"n4"}
    assert await world.passes("new")


async def test_a_tunnel_whose_relay_has_died_is_not_awaited(world):
    world.paths |= {"n2": RELAYED, "n4": RELAYED}
    assert await world.passes("old")
    world.cut("n2", "n3", "n4")
    world.dead = {"n3"}
    assert await world.passes("new")


async def test_an_agent_that_has_also_lost_the_api_server_stays_unready(world):
    assert await world.passes("old")
    world.cut("n3")
    world.is_api_down = True
    assert not await world.passes("new")


@pytest.mark.parametrize(("revision", "passes"), [("new", True), ("former", False)])
async def test_the_override_holds_for_the_pods_of_its_revision(world, revision, passes):
    assert await world.passes("old")
    world.cut("n2", "n4")
    world.overridden_revision = revision
    assert await world.passes("new") == passes


@pytest.mark.parametrize(("age_s", "passes"), [(100, False), (200, True)])
async def test_without_a_record_the_sessions_of_the_device_count(world, age_s, passes):
    world.sessions = {"n2": age_s}
    world.cut("n2", "n4")
    assert await world.passes("new") == passes
    world.sessions = {}
    assert await world.passes("new") == passes
