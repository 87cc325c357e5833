"""The real code around the gossip core on a virtual clock: `CoreRunner`, `ControlLinks`, links in memory.

Peers start, stop, are cancelled at any step, and are cut off. In the end, the remaining ones agree, nothing is left
open, and no task has ended with an error.
"""

from __future__ import annotations

import asyncio
import random
from contextlib import asynccontextmanager, suppress

import pytest

import gossip
from tests.toolkit.memory_links import MemoryNetwork
from tests.toolkit.simloop import SimLoop, run
from tests.toolkit.simulator import each_seed
from tests.unit.weavemesh.mesh_pair import PORT, LinkedPeer

AGREE_S = 60.0


class Agent:
    """One host on which peers run one after the other."""

    def __init__(self, network, host):
        self.host = host
        self._network = network
        self.peer = None
        self._task = None

    @property
    def is_started(self):
        return self._task is not None

    def start(self, group, *targets):
        self._task = group.create_task(self._live(targets))

    async def stop(self):
        """Cancel the peer at whatever step it is."""
        task, self._task = self._task, None
        if task is not None:
            task.cancel()
            with suppress(asyncio.CancelledError):
                await task
        self.peer = None

    async def _live(self, targets):
        peer = self.peer = LinkedPeer(self._network, self.host)
        listener = await peer.transport.listen(PORT)
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(peer.links.run(listener))
                group.create_task(peer.driver.run())
                # `dial_addresses` finds no address in this summary, so only targets are dialled.
                peer.driver.feed(gossip.PublishSummary(self.host.encode()))
                peer.connect(*targets)
        finally:
            listener.close()


def agree(agents):
    peers = [agent.peer for agent in agents if agent.peer is not None]
    if len(peers) < sum(agent.is_started for agent in agents):
        return False
    names = {peer.identity.name for peer in peers}
    return all({*peer.mesh.reachable(), peer.identity.name} == names for peer in peers)


async def until_agreed(agents):
    async with asyncio.timeout(AGREE_S):
        while not agree(agents):  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(0.5)


@asynccontextmanager
async def hosts(count, seed):
    rng = random.Random(seed)
    network = MemoryNetwork(delay=lambda _source, _destination: rng.uniform(0.001, 0.2))
    agents = [Agent(network, f"host{number}") for number in range(count)]
    async with asyncio.TaskGroup() as group:
        yield group, network, agents
        for agent in agents:
            await agent.stop()
    assert network.is_quiet(), "a listener was left open"


@pytest.mark.slow
@each_seed(8, at_least=2)
def test_remaining_peers_agree_after_any_disturbance(seed):
    async def scenario():
        rng = random.Random(seed)
        async with hosts(5, seed) as (group, network, agents):
            for agent in agents:
                agent.start(group, agents[0].host, rng.choice(agents).host)
            for _ in range(15):
                await asyncio.sleep(rng.uniform(0, 3))
                agent, other = rng.sample(agents, 2)
                match rng.randrange(4):
                    case 0:
                        await agent.stop()
                    case 1 if not agent.is_started:
                        agent.start(group, agents[0].host, other.host)
                    case 2:
                        network.cut(agent.host, other.host)
                    case _:
                        for one in agents:
                            for two in agents:
                                network.heal(one.host, two.host)
            for one in agents:
                for two in agents:
                    network.heal(one.host, two.host)
                if not one.is_started:
                    one.start(group, agents[0].host)
            await until_agreed(agents)

    run(seed, scenario())


@pytest.mark.slow
def test_peer_can_be_cancelled_between_any_two_steps():
    """The second of three peers is cancelled in the 1st, 2nd, 3rd … round of the loop after its start, and starts
    again.
    """

    async def scenario(rounds):
        loop = asyncio.get_running_loop()
        assert isinstance(loop, SimLoop)
        async with hosts(3, rounds) as (group, _, agents):
            first, second, third = agents
            first.start(group)
            third.start(group, first.host)
            await until_agreed(agents)
            begin = loop.rounds
            second.start(group, first.host, third.host)
            while loop.rounds < begin + rounds:  # noqa: ASYNC110 - the rounds are what is counted
                await asyncio.sleep(0)
            was_settled = second.peer is not None and agree(agents)
            await second.stop()
            await until_agreed(agents)
            second.start(group, first.host)
            await until_agreed(agents)
            return was_settled

    settled = [run(rounds, scenario(rounds)) for rounds in range(150)]
    assert not settled[0]


def test_slow_reader_gets_the_newest_state():
    """While a link is cut in both directions, the news of a channel becomes one state, not a queue."""

    class Words:
        def __init__(self):
            self.text = b""

        def digest(self):
            return self.text[:16]

        def state(self):
            return self.text

    async def scenario():
        async with hosts(2, 1) as (group, network, agents):
            one, other = agents
            words = Words()
            one.start(group)
            await asyncio.sleep(0.1)
            assert one.peer is not None
            one.peer.mesh.register("words", words)
            other.start(group, one.host)
            await asyncio.sleep(5)
            network.cut(one.host, other.host)
            for number in range(100):
                words.text = b"%d" % number + bytes(100_000)
                one.peer.driver.feed(gossip.GossipNews("words", words.text))
                await asyncio.sleep(0.01)
            (connection,) = one.peer.links.connections()
            assert connection.queued_bytes < 600_000, "of ten million"
            network.heal(one.host, other.host)
            await until_agreed(agents)

    run(1, scenario())
