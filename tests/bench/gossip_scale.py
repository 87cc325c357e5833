"""Simulates large meshes to measure gossip: python tests/bench/gossip_scale.py [PEERS …], by default 100 and 1000.

With `--growth`, it measures only what `growing_mesh` measures with real agents, as far as that is a matter of gossip.
With `--busy`, it measures only how fast documents spread while 100 change every second, with 5 ms between peers.

The peers run the real core (`gossip.Mesh`) in the simulator of tests/simulation, with 50 ms from each to each. All are
told to join the same three. It measures how fast a change reaches all peers, the number of links, traffic and processor
time of an idle peer, failures without notice, and two halves that reconnect after ten minutes. Then each peer publishes
a document of ten pods, and ten of them change every second. All count as having their addresses from the first peer.

Signatures are not checked and there is no TLS; checking a real signature takes about 0.1 ms. The processor time
includes the simulator, and a thousand peers share the processor's caches. So at the end, a few cores process the inputs
of one minute again, each alone.
"""

from __future__ import annotations

import functools
import gc
import random
import sys
import time
from functools import partial
from itertools import cycle, islice
from pathlib import Path
from statistics import mean, median

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from gossip import DocumentChanged, Input, Mesh, NameOwners, Output, PeerChanged, PeerName, record_store
from gossip.record import open_body
from tests.simulation.gossip_simulator import GossipHost, GossipSimulator

DELAY_S = 0.05
FRAME_OVERHEAD_BYTES = 4 + 22 + 52
"""For a frame that is sent alone: its length field, the TLS 1.3 record, and the headers of TCP and IPv4."""

START_S = 5.0
SETTLE_S = 90.0
STEADY_S = 60.0
CHANGES = 20
DEATHS = 5
JOINS = 3
PARTED_S = 600.0
DOCUMENT_BYTES = 700
"""Ten pods with usual labels, compressed."""
DOCUMENT_CHANGES_PER_SECOND = 10
DOCUMENTS_S = 30.0
BUSY_DELAY_S, BUSY_CHANGES_PER_SECOND, BUSY_S = 0.005, 100, 3
CORES_ALONE = 10
ROUNDS = 5


class Watched(GossipSimulator):
    """Measures when each host receives a change of one peer."""

    watched_peer: PeerName | None = None
    since = 0.0
    received: dict[int, float]
    published_at: dict[bytes, float] | None = None
    """When each document of a busy mesh was published. `document_delays` has how long each took to each host."""
    document_delays: list[float]

    @functools.cached_property
    def owners(self) -> NameOwners:
        first, *others = (host.name for host in self.hosts)
        return NameOwners(frozenset((first, *others)), {first: (first,)} | {name: (first, name) for name in others})

    def join(self, host: GossipHost) -> None:
        super().join(host)
        self.feed(host, self.owners)

    def watch(self, peer: PeerName) -> None:
        self.watched_peer, self.since, self.received = peer, self.now, {}

    def perform(self, host: GossipHost, output: Output) -> None:
        super().perform(host, output)
        if self.published_at and isinstance(output, DocumentChanged) and host.name != output.peer:
            self.document_delays.append(self.now - self.published_at[host.core.document(output.peer)])
        if (
            isinstance(output, PeerChanged | DocumentChanged)
            and output.peer == self.watched_peer
            and host.name != output.peer
        ):
            self.received.setdefault(host.index, self.now - self.since)


class Stopwatch:
    """Measures the processor time and the virtual time of a block."""

    def __init__(self, sim: Watched, what: str) -> None:
        self._sim, self._what = sim, what

    def __enter__(self) -> Stopwatch:
        self._cpu, self._virtual = time.process_time(), self._sim.now
        return self

    def __exit__(self, *_: object) -> None:
        self.cpu_s = time.process_time() - self._cpu
        self.virtual_s = self._sim.now - self._virtual
        print(f"    ({self._what}: {self.virtual_s:.0f} s in {self.cpu_s:.1f} s of one core)", flush=True)


def form_mesh(count: int, *, spare: int = 0, delay_s: float = DELAY_S) -> Watched:
    """A mesh of `count` peers that has become stable, and `spare` peers that have not started."""
    sim = Watched(seed=1, host_count=count + spare, delay_s=(delay_s, delay_s), verify=lambda *_: True)
    rng = random.Random(2)
    seeds = [host.target for host in sim.hosts[:3]]
    for host in sim.hosts[:count]:
        sim.at(rng.uniform(0, START_S), partial(sim.start, host, *seeds))
    with Stopwatch(sim, "forming"):
        sim.run(START_S)
        took = sim.run_until(partial(know_each_other, sim), at_most_s=120, step_s=0.25)
        print(f"  all know each other after the last start    {took:.2f} s")
        show_received(sim, "until then")
        sim.run(SETTLE_S)
        sim.run_until(sim.agrees, at_most_s=30, step_s=0.25)
        show_received(sim, "until the mesh is stable")
    return sim


def know_each_other(sim: Watched) -> bool:
    alive = sim.alive()
    return all(len(host.core.reachable()) == len(alive) - 1 for host in alive)


def show_received(sim: Watched, when: str) -> None:
    """Print how much each peer has received so far."""
    count = len(sim.alive())
    frames = sum(host.frames_sent for host in sim.hosts) / count
    kib = sum(host.bytes_sent for host in sim.hosts) / count / 1024
    said = mean(host.core.peers()[0].version for host in sim.alive())
    print(f"    {when}: {frames:.0f} frames, {kib:.0f} KiB per peer; each published {said:.1f} records")


def measure_joins(sim: Watched) -> None:
    """Start the spare peers one after the other."""
    took = []
    for host in [host for host in sim.hosts if not host.is_up]:
        sim.start(host, sim.hosts[0].target)
        took.append(sim.run_until(partial(know_each_other, sim), at_most_s=60, step_s=0.1))
        sim.run(10.0)
    print(f"  one more peer and all know each other after {median(took):.2f} s median, {max(took):.2f} s at worst")


def measure_links(sim: Watched) -> None:
    links = [len(host.core.links()) for host in sim.hosts]
    print(f"  links per peer                              {min(links)} to {max(links)}, mean {mean(links):.1f}")


def measure_steady(sim: Watched) -> None:
    before = [(host.bytes_sent, host.frames_sent) for host in sim.hosts]
    with Stopwatch(sim, "steady") as clock:
        sim.run(STEADY_S)
    count = len(sim.hosts)
    sent = sum(host.bytes_sent for host in sim.hosts) - sum(sent for sent, _ in before)
    frames = sum(host.frames_sent for host in sim.hosts) - sum(frames for _, frames in before)
    plain, wire = sent / STEADY_S / count, (sent + frames * FRAME_OVERHEAD_BYTES) / STEADY_S / count
    print(f"  idle, sent per peer                         {wire:.0f} B/s on the wire ({plain:.0f} B/s of frames)")
    print(f"  idle, processor time per peer               {clock.cpu_s / STEADY_S / count * 1e6:.0f} us a second")


class RecordingMesh(Mesh):
    """A core that records its inputs; None is a tick."""

    received: list[tuple[Input | None, float]]

    def receive(self, event: Input, now: float) -> None:
        self.received.append((event, now))
        super().receive(event, now)

    def tick(self, now: float) -> None:
        self.received.append((None, now))
        super().tick(now)


def core_time(sim: Watched) -> float:
    """Processor time per virtual second of one core that processes the inputs of a minute again, alone.

    The simulation cannot be used afterwards.
    """
    cores = [host.core for host in sim.hosts[:: max(1, len(sim.hosts) // CORES_ALONE)]]
    for core in cores:
        core.__class__ = RecordingMesh
        vars(core)["received"] = []
    sim.run(STEADY_S)
    cpu_s = 0.0
    for core in cores:
        received = vars(core)["received"]
        core.__class__ = Mesh
        for number in range(1, ROUNDS + 1):
            begin, shift_s = time.process_time(), number * STEADY_S
            for event, when in received:
                if event is None:
                    core.tick(when + shift_s)
                else:
                    core.receive(event, when + shift_s)
                core.outputs()
                core.deadline()
            cpu_s += time.process_time() - begin
        assert all(not link.is_suspect for link in core.links()), "the same again is no silence"
    return cpu_s / len(cores) / ROUNDS / STEADY_S


def measure_core(sim: Watched) -> None:
    print(f"  the same, of the core alone                 {core_time(sim) * 1e6:.0f} us a second")


def measure_changes(sim: Watched) -> None:
    rng, delays = random.Random(3), []
    for number in range(CHANGES):
        host = rng.choice(sim.hosts)
        sim.watch(host.name)
        sim.describe(host, b"change %d" % number)
        sim.run(3.0)
        received = sorted(sim.received.values())
        assert len(received) == len(sim.hosts) - 1, "a host has missed the change"
        delays += received
    delays.sort()
    p99 = delays[int(0.99 * len(delays))]
    print(
        f"  a change is known after                     {median(delays):.2f} s median, {p99:.2f} s p99, "
        f"{delays[-1]:.2f} s by the last"
    )


def measure_failures(sim: Watched) -> None:
    rng, took = random.Random(4), []
    for _ in range(DEATHS):
        host = rng.choice(sim.alive())
        sim.crash(host, is_silent=True)
        took.append(sim.run_until(partial(nobody_reaches, sim, host), at_most_s=30, step_s=0.05))
        sim.run(20.0)
    print(f"  a failure is known to all after             {median(took):.2f} s median, {max(took):.2f} s at worst")
    for host in sim.hosts:
        if not host.is_up:
            sim.start(host, sim.hosts[0].target)
    sim.run_until(sim.agrees, at_most_s=60, step_s=0.25)
    sim.run(30.0)


def nobody_reaches(sim: Watched, host: GossipHost) -> bool:
    views = (other.core.peer(host.name) for other in sim.alive())
    return not any(view is not None and view.reachable for view in views)


def measure_partition(sim: Watched) -> None:
    middle = len(sim.hosts) // 2
    sim.part(sim.hosts[:middle], sim.hosts[middle:])
    rng = random.Random(5)
    with Stopwatch(sim, "parted"):
        for number in range(10):
            for half in (sim.hosts[:middle], sim.hosts[middle:]):
                host = rng.choice(half)
                sim.describe(host, b"parted %d" % number)
                sim.say(host, b"word %d of %d" % (number, host.index))
            sim.run(PARTED_S / 10)
    assert not sim.agrees()
    sim.heal()
    with Stopwatch(sim, "meeting"):
        took = sim.run_until(sim.agrees, at_most_s=60, step_s=0.05)
        print(f"  halves cut for {PARTED_S / 60:.0f} minutes agree after         {took:.2f} s")
        sim.run(60.0)


def measure_documents(sim: Watched) -> None:
    rng = random.Random(6)
    delays: list[float] = []
    with Stopwatch(sim, "first documents"):
        for host in sim.hosts:
            sim.publish_document(host, rng.randbytes(DOCUMENT_BYTES))
        took = sim.run_until(sim.agrees_on_documents, at_most_s=60, step_s=0.25)
        print(f"  all have all first documents after          {took:.2f} s")
        sim.run(10.0)
    before = [(host.bytes_sent, host.frames_sent) for host in sim.hosts]
    with Stopwatch(sim, "documents") as clock:
        for number in range(round(DOCUMENTS_S * DOCUMENT_CHANGES_PER_SECOND)):
            host = rng.choice(sim.hosts)
            if number % 20 == 0:
                sim.watch(host.name)
            sim.publish_document(host, rng.randbytes(DOCUMENT_BYTES))
            sim.run(1 / DOCUMENT_CHANGES_PER_SECOND)
            if number % 20 == 19:
                assert len(sim.received) == len(sim.hosts) - 1, "a host has missed the document"
                delays += sim.received.values()
    peers = [
        (host.bytes_sent - sent + FRAME_OVERHEAD_BYTES * (host.frames_sent - frames)) / DOCUMENTS_S / 1024
        for host, (sent, frames) in zip(sim.hosts, before, strict=True)
    ]
    print(
        f"  {DOCUMENT_CHANGES_PER_SECOND} documents a second, sent per peer       {mean(peers):.1f} KiB/s on the wire, "
        f"{max(peers):.1f} KiB/s by the busiest"
    )
    delays.sort()
    print(
        f"  a document is known after                   {median(delays):.2f} s median, {delays[-1]:.2f} s by the last"
    )
    print(
        f"  processor time per peer                     {clock.cpu_s / DOCUMENTS_S / len(peers) * 1e6:.0f} us a second"
    )


def measure_busy(sim: Watched) -> None:
    rng = random.Random(7)
    sim.published_at, sim.document_delays = {}, []
    changes = BUSY_S * BUSY_CHANGES_PER_SECOND
    frames_before = sum(host.frames_sent for host in sim.hosts)
    with Stopwatch(sim, "busy"):
        # The hosts take turns, so that no version overtakes another.
        for host in islice(cycle(rng.sample(sim.hosts, len(sim.hosts))), changes):
            content = rng.randbytes(DOCUMENT_BYTES)
            sim.published_at[content] = sim.now
            sim.publish_document(host, content)
            sim.run(1 / BUSY_CHANGES_PER_SECOND)
        sim.run_until(sim.agrees_on_documents, at_most_s=60, step_s=0.5)
    delays = sorted(sim.document_delays)
    frames = sum(host.frames_sent for host in sim.hosts) - frames_before
    print(
        f"  a document is known after                   {median(delays):.2f} s median, "
        f"{delays[int(0.99 * len(delays))]:.2f} s p99, {delays[-1]:.2f} s by the last"
    )
    print(f"  frames that a peer sends for each change    {frames / changes / len(sim.hosts):.2f}")


def main() -> None:
    gc.disable()  # the garbage collector would take longer than everything else
    vars(record_store)["open_body"] = functools.lru_cache(maxsize=100_000)(
        open_body
    )  # a thousand peers read the same bytes here
    for count in [int(text) for text in sys.argv[1:] if not text.startswith("--")] or [100, 1000]:
        if "--busy" in sys.argv:
            print(f"{count} peers, {BUSY_DELAY_S * 1000:.0f} ms one way")
            measure_busy(form_mesh(count, delay_s=BUSY_DELAY_S))
            continue
        print(f"{count} peers, {DELAY_S * 1000:.0f} ms one way")
        sim = form_mesh(count, spare=JOINS)
        measure_joins(sim)
        measure_links(sim)
        if "--growth" in sys.argv:
            measure_failures(sim)
            measure_core(sim)
            continue
        measure_steady(sim)
        measure_changes(sim)
        measure_failures(sim)
        measure_partition(sim)
        measure_links(sim)
        measure_documents(sim)
        refused = max(host.core.counters().hurried + host.core.counters().refused for host in sim.hosts)
        print(f"  refused by the limits of one peer, at most  {refused}")
        measure_core(sim)


if __name__ == "__main__":
    main()
