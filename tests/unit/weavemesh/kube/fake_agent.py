"""A fake of the services that a node's controller calls, and an event loop beside the test's thread."""

import asyncio
import threading
from collections import Counter
from contextlib import contextmanager

from msgspec.structs import replace

from tests.toolkit.waiting import block_for_rounds
from tests.unit.weavemesh.sample import sound_report
from tests.unit.weavemesh.sample_views import summary
from weavemesh.agent.node_services import NodeServices
from weavemesh.api.requests import Readiness
from weavemesh.base.errors import UserError
from weavemesh.base.request import Changed
from weavemesh.operations.status.absent_nodes import NodesWithoutAgent


class FakeAgent:
    """Plays all of `NodeServices`, and records what it is told. Its methods fail outside the event loop."""

    def __init__(self):
        self.services = NodeServices(*[self] * len(NodeServices._fields))
        self.calls = Counter()
        self.readiness = Readiness(ready=True, steps=(), known=0)
        self.problem = None
        self.datapath = "kernel"
        self.members, self.reachable = {}, set()
        self.refuses_removal = False
        self.pod_lists, self.cluster_policies, self.node_lists, self.removed = [], [], [], []
        self.nodes, self.api_servers, self.targets, self.peers = {}, (), (), ()
        self.absent = NodesWithoutAgent()
        self.stopped = asyncio.Event()
        self.is_open = True
        self.own = summary()

    def wait_for_round_with(self, method):
        """Return when the controller has completed a step in which it calls this method."""
        block_for_rounds(lambda: self.calls[method])

    def _count(self, method):
        asyncio.get_running_loop()
        self.calls[method] += 1

    async def set_pods(self, pods):
        self._count("set_pods")
        self.pod_lists.append(pods)

    async def set_cluster_policies(self, source):
        self._count("set_cluster_policies")
        self.cluster_policies.append(source)

    def set_nodes(self, cluster):
        self._count("set_nodes")
        self.node_lists.append(cluster)
        self.nodes, self.api_servers = cluster.nodes, cluster.api_servers

    def publish(self, **changes):
        self._count("publish")
        self.own = replace(self.own, **changes)

    async def connect(self, request):
        self._count("connect")
        assert request.replace
        self.targets = request.targets

    def name_peers(self, names):
        self._count("name_peers")
        self.peers = names

    async def progress(self, _):
        self._count("progress")
        return self.readiness

    async def report(self, *, brief):
        self._count("report")
        assert brief
        report = sound_report()
        report = replace(report, encryption=replace(report.encryption, datapath=self.datapath))
        report = replace(report, agent=replace(report.agent, problem=self.problem))
        peers = tuple(
            replace(peer, node=self.members.get(peer.name), reachable=peer.ourselves or peer.name in self.reachable)
            for peer in report.peers
        )
        return replace(report, peers=tuple(peer for peer in peers if peer.name not in self.removed))

    async def remove(self, request):
        self._count("remove")
        if self.refuses_removal:
            raise UserError("the disk is full", remedy="make room")
        self.removed.append(request.peer)
        return Changed(sentences=("it is removed",))


@contextmanager
def running_beside(work):
    """Run a coroutine function in an event loop of its own. Leaving the block cancels it, and waits for the loop."""
    loop, ended = asyncio.new_event_loop(), asyncio.Event()

    async def run():
        async with asyncio.TaskGroup() as group:
            task = group.create_task(work())
            await ended.wait()
            task.cancel()

    def run_loop():
        with asyncio.Runner(loop_factory=lambda: loop) as runner:
            runner.run(run())

    thread = threading.Thread(target=run_loop)
    thread.start()
    try:
        yield
    finally:
        loop.call_soon_threadsafe(ended.set)
        thread.join()
