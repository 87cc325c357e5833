"""Benchmarks of multicast, as root: python -m tests.bench.multicast [PART…]

    throughput   to one member on another host, in turns with unicast UDP through the same tunnel (needs iperf 2)
    wire         bytes between two hosts for one datagram to one member, and to ten
    unused       a mesh without groups, in turns with a mesh that runs the last commit without multicast
    few-pods     1,000 groups and 10,000 memberships in 10 pods of one host
    many-pods    the same in 100 pods of one host
    many-hosts   the same in one pod on each of 50 hosts, and the time until a join is served there

Without arguments, all parts run. The exit status is 1 if a goal is missed.
"""

import json
import random
import resource
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from ipaddress import IPv4Address
from pathlib import Path
from statistics import mean, median

from tests.bench import many_agents
from tests.bench.agent_logs import lab_keeping_logs
from tests.bench.many_agents import AgentHost, Scene
from tests.bench.throughput import Connection, SmallPackets, TcpStream, namespace_of, ratio
from tests.toolkit.agent import bring_up, file_of, share_secret, wait_until_connected
from tests.toolkit.lab import BIN, CNI_CONFIG, CNI_PLUGIN, PROJECT, Lab, Machine, Pod, running, wait_until
from tests.toolkit.multicast import PORT, Member, join, send, wait_until_served

Goals = Iterator[tuple[str, bool]]
"""Each with whether it was reached."""

BEFORE_MULTICAST = "9116bdc"
GROUP, DATAGRAM_BYTES = "239.1.1.1", 1316
ROUNDS, TURN_S = 60, 0.3
GROUPS, MEMBERSHIPS = 1000, 10_000
GROUPS_OF_SOCKET = 20
"""The default of net.ipv4.igmp_max_memberships."""
IDLE_S = 60.0
"""The agent asks its pods for their groups once in this time."""
JOINS, JOIN_PAUSE_S, SEND_INTERVAL_S = 15, 2.0, 0.02


def two_hosts(lab: Lab, source: Path = PROJECT) -> tuple[Pod, Pod]:
    """A new mesh of agents with this source, and a pod on each host."""
    one, other = lab.machine("one"), lab.machine("other")
    lab.wire(one, "eth0=192.0.2.1/24", other, "eth0=192.0.2.2/24")
    one.environment = other.environment = {"PYTHONPATH": str(source)}
    share_secret(one, other)
    pods = bring_up(one, other)
    wait_until_connected(*pods)
    return pods


def cpu_s(pid: int) -> float:
    """Processor time of a process. The clock is that of clock_getcpuclockid(3), which is finer than /proc."""
    return time.clock_gettime(~pid << 3 | 2)


def cpu_during(pids: Sequence[int], action: Callable[[], object]) -> list[float]:
    """Seconds of processor time that each process uses meanwhile."""
    before = [cpu_s(pid) for pid in pids]
    action()
    return [cpu_s(pid) - began for pid, began in zip(pids, before, strict=True)]


def idle_percent(pids: Sequence[int]) -> list[float]:
    return [100 * spent / IDLE_S for spent in cpu_during(pids, partial(time.sleep, IDLE_S))]


def memory_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * many_agents.PAGE_BYTES / 2**20


def add_ms(machine: Machine, count: int) -> list[float]:
    """Times of CNI ADD. Each pod is deleted before the next."""
    subject = {"name": "ours", "executable": str(CNI_PLUGIN), "config": json.dumps(CNI_CONFIG)}
    plan = {"subjects": [subject], "pods": count, "at_once": 0, "bursts": 0}
    program = f"mkdir -p /run/bench && cd {PROJECT} && exec {BIN}/python -m tests.bench.cni_caller /run/bench"
    return json.loads(machine.run("sh", "-c", program, stdin=json.dumps(plan), timeout_s=600).stdout)["ours"]["add"]


# Packets


def throughput(lab: Lab) -> Goals:
    sender, receiver = two_hosts(lab)
    rates: dict[str, list[float]] = {str(receiver.ipv4): [], GROUP: []}
    with Member(receiver, GROUP, PORT + 1) as member:  # the pod stays a member between the turns
        wait_until_served(sender, member)
        for number in range(ROUNDS):
            for address in sorted(rates, reverse=bool(number % 2)):
                rates[address].append(iperf_mbit_s(sender, receiver, address))
    unicast, multicast = rates.values()
    print(f"  unicast {median(unicast):,.0f} Mbit/s, multicast {median(multicast):,.0f} Mbit/s")
    reached = median(ours / reference for ours, reference in zip(multicast, unicast, strict=True)) >= 0.9
    yield f"throughput {ratio(multicast, unicast)} of unicast ≥ 0.9", reached


def iperf_mbit_s(sender: Pod, receiver: Pod, address: str) -> float:
    """What the server reads while the client sends all it can. The kernel counts: iperf's last packet may be lost."""

    def kernel_file(name: str) -> str:
        return receiver.call(Path("/proc/thread-self/net", name).read_text)

    def datagrams_read() -> int:
        _, values = (line.split() for line in kernel_file("snmp").splitlines() if line.startswith("Udp:"))
        return int(values[1])

    iperf = "iperf", "--udp", f"--len={DATAGRAM_BYTES}", f"--port={PORT}"
    with running(receiver.start(*iperf, "--server", f"--bind={address}"), stop=signal.SIGKILL):
        wait_until(lambda: f":{PORT:04X} " in kernel_file("udp"), what="the server of iperf")
        before = datagrams_read()
        sender.run(*iperf, f"--client={address}", "--bandwidth=20G", f"--time={TURN_S}", "--no-udp-fin")
        time.sleep(0.05)
        return max(1, datagrams_read() - before) * DATAGRAM_BYTES * 8 / 1e6 / TURN_S


def wire(lab: Lab) -> Goals:
    sender, receiver = two_hosts(lab)
    sent, count = file_of(sender.machine, "/sys/class/net/eth0/statistics/tx_bytes"), 1000

    def bytes_each(address: str, members: Sequence[Member]) -> float:
        wait_until_served(sender, *members)
        before = int(sent.read_text())
        for _ in range(count):
            datagram = send(sender, address, size=DATAGRAM_BYTES)
            assert all(member.gets(datagram) for member in members), "a datagram was lost"
        return (int(sent.read_text()) - before) / count

    with ExitStack() as stack:
        members = [stack.enter_context(Member(receiver, GROUP))]
        unicast, one = bytes_each(str(receiver.ipv4), []), bytes_each(GROUP, members)
        members += (stack.enter_context(Member(receiver.machine.add_pod(f"more{n}"), GROUP)) for n in range(9))
        ten = bytes_each(GROUP, members)
    print(f"  bytes for {DATAGRAM_BYTES}, with Ethernet: unicast {unicast:.0f}, one member {one:.0f}, ten {ten:.0f}")
    yield f"ten members need {ten / one:.2f} copies", ten < 1.05 * one


# A mesh without groups


def unused(lab: Lab) -> Goals:
    with tempfile.TemporaryDirectory(prefix="wm-before-") as folder:
        archive = ["git", "-C", PROJECT, "archive", BEFORE_MULTICAST, "weavemesh", "gossip", "ipam_crdt"]
        subprocess.run(["tar", "-x", "-C", folder], input=subprocess.check_output(archive), check=True)
        # An agent that compiles its source needs more memory.
        subprocess.run([sys.executable, "-m", "compileall", "-q", folder, PROJECT / "weavemesh"], check=True)
        meshes = two_hosts(lab), two_hosts(lab, Path(folder))
        hosts = [sender.machine for sender, _ in meshes]
        pids = [agent_pid(host) for host in hosts]
        for host in hosts:
            for number in range(19):
                host.add_pod(f"more{number}")
        time.sleep(20)
        print("  with multicast and before it, 20 pods:")
        print("  idle agent {:.3f} and {:.3f} % of a core".format(*idle_percent(pids)))
        print("  memory {:.1f} and {:.1f} MiB".format(*map(memory_mib, pids)), flush=True)
        yield from compare_adds(hosts, pids)
        yield from compare_unicast(meshes)


def agent_pid(machine: Machine) -> int:
    """As this process sees it."""
    with socket.socket(socket.AF_UNIX) as api:
        api.connect(str(file_of(machine, "/run/weavemesh/agent.sock")))
        return int.from_bytes(api.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)[:4], sys.byteorder)


def compare_adds(hosts: Sequence[Machine], pids: Sequence[int]) -> Goals:
    took: list[list[float]] = [[], []]

    def in_turns() -> None:
        for _ in range(15):
            for host, times in zip(hosts, took, strict=True):
                times += add_ms(host, 8)

    spent_ms = [1000 * spent / len(took[0]) for spent in cpu_during(pids, in_turns)]
    now, before = map(median, took)
    print(f"  CNI ADD {now:.1f} and {before:.1f} ms")
    print("  processor time of the agent for an ADD and a DEL {:.1f} and {:.1f} ms".format(*spent_ms), flush=True)
    yield f"without groups, an ADD takes {now / before:.2f} of the time before ≤ 1.1", now <= 1.1 * before


def compare_unicast(meshes: Sequence[tuple[Pod, Pod]]) -> Goals:
    connections = [
        Connection("", *(namespace_of(pod.machine, pod.name) for pod in pods), str(pods[1].ipv4)) for pods in meshes
    ]
    turns = [(connection, TcpStream(connection), SmallPackets(connection)) for connection in connections]
    for _ in range(ROUNDS):
        turns.reverse()
        for connection, bulk, _ in turns:
            connection.mbit_s.append(bulk.mbit_s(0.1))
        for connection, _, small in turns:
            connection.packets_s.append(max(1, small.packets_s(0.1)))
    now, before = connections
    for what, ours, reference in ("TCP", now.mbit_s, before.mbit_s), ("small packets", now.packets_s, before.packets_s):
        reached = median(one / other for one, other in zip(ours, reference, strict=True)) >= 0.95
        yield f"without groups, {what}: {ratio(ours, reference)} of the rate before ≥ 0.95", reached


# Many groups


def on_one_host(lab: Lab, *, pods: int) -> Goals:
    """The other host only sends."""
    sender, first = two_hosts(lab)
    members = [first, *(first.machine.add_pod(f"more{number}") for number in range(pods - 1))]
    pids = [agent_pid(first.machine), agent_pid(sender.machine)]
    print("  the members' host and the sender's:")
    print("  memory without groups {:.1f} and {:.1f} MiB".format(*map(memory_mib, pids)), flush=True)
    with many_memberships(members, sender):
        time.sleep(10)
        idle = idle_percent(pids)
        print("  idle agent {:.2f} and {:.2f} % of a core".format(*idle))
        print("  memory {:.1f} and {:.1f} MiB".format(*map(memory_mib, pids)), flush=True)
        measure_joins([sender], members, pids)
        print(f"  CNI ADD on the members' host {median(add_ms(first.machine, 20)):.1f} ms")
    yield f"{pods} pods: an idle agent uses {max(idle):.2f} % of a core < 1 %", max(idle) < 1


def many_hosts(lab: Lab, *, hosts: int = 50) -> Goals:
    scene = Scene(lab, hosts)
    many_agents.form(scene)
    pods, pids = [site.machine.add_pod("pod") for site in scene.sites], [site.pid for site in scene.sites]
    for pod in pods[1:]:
        wait_until(partial(pod.answers, str(pods[0].ipv4), seconds=1), what=f"unicast from {pod.machine.name}")
    time.sleep(IDLE_S)  # until the searches for paths have ended
    print_idle(pids, "without groups")
    with Member(pods[0], GROUP) as first:
        print(f"  the first join in the mesh is served after {max(served_after_s(pods[1:], first)):.2f} s")
        time.sleep(JOIN_PAUSE_S)
        few = measure_joins(pods, pods, pids)
        with many_memberships(pods, pods[0]):
            time.sleep(20)
            idle = print_idle(pids, f"with {MEMBERSHIPS:,} memberships")
            many = measure_joins(pods, pods, pids)
    yield f"{hosts} hosts: the busiest idle agent uses {idle:.2f} % of a core < 1 %", idle < 1
    for what, took in ("one group", few), (f"{GROUPS:,} groups", many):
        sentence = f"{hosts} hosts, {what}: a join is served after {median(took):.2f} s ≤ 0.5 s"
        yield f"{sentence}, at most {max(took):.2f} s ≤ 3 s", median(took) <= 0.5 and max(took) <= 3
    yield "no agent has logged a traceback", not any(map(has_traceback, scene.sites))


def has_traceback(site: AgentHost) -> bool:
    return "Traceback" in site.log.read_text(errors="replace")


def print_idle(pids: Sequence[int], when: str) -> float:
    """Returns the largest part of a core, in percent."""
    idle, memory = idle_percent(pids), mean(map(memory_mib, pids))
    print(f"  {when}: idle agent {mean(idle):.2f} % of a core, at most {max(idle):.2f} %; {memory:.1f} MiB", flush=True)
    return max(idle)


@contextmanager
def many_memberships(pods: Sequence[Pod], sender: Pod) -> Iterator[None]:
    """Each pod joins a random choice of the groups. The block begins when the sender's host lists all memberships."""
    groups, rng = [str(IPv4Address("239.2.0.0") + number) for number in range(GROUPS)], random.Random(1)

    def is_listed() -> bool:
        listed = json.loads(sender.machine.weavemesh("status", "multicast", "--json", check=False).stdout)["groups"]
        return sum(len(group["members"]) for group in listed if group["group"] != GROUP) == MEMBERSHIPS

    with ExitStack() as stack:
        began = time.monotonic()
        for pod in pods:
            for number, group in enumerate(rng.sample(groups, MEMBERSHIPS // len(pods))):
                if number % GROUPS_OF_SOCKET == 0:
                    member = stack.enter_context(udp_socket(pod))
                join(member, group)
        wait_until(is_listed, what="all memberships in the status", interval_s=0.05)
        print(f"  {MEMBERSHIPS:,} joins are in the status after {time.monotonic() - began:.1f} s", flush=True)
        yield


def udp_socket(pod: Pod) -> socket.socket:
    return pod.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM))


def measure_joins(senders: Sequence[Pod], pods: Sequence[Pod], pids: Sequence[int]) -> list[float]:
    """Pods join new groups, one after another. Returns for each join the time until all senders reach it."""
    took: list[list[float]] = []
    with ExitStack() as stack:

        def join_all() -> None:
            for number in range(JOINS):
                pod = pods[7 * number % len(pods)]
                member = stack.enter_context(Member(pod, f"239.3.0.{number}"))
                took.append(served_after_s([sender for sender in senders if sender is not pod], member))
                time.sleep(JOIN_PAUSE_S)

        spent_ms = [1000 * spent / JOINS for spent in cpu_during(pids, join_all)]
    by_all, by_one = [max(times) for times in took], [one for times in took for one in times]
    print(
        f"  one more join: served by a host after {median(by_one):.2f} s, by all after {median(by_all):.2f} s, "
        f"at most {max(by_all):.2f} s; processor time of an agent {min(spent_ms):.0f} to {max(spent_ms):.0f} ms",
        flush=True,
    )
    return by_all


def served_after_s(senders: Sequence[Pod], member: Member) -> list[float]:
    """For each sender, the time from now until the member gets one of its datagrams."""
    began, took = time.monotonic(), []
    with ExitStack() as stack:
        waiting = {str(sender.ipv4).encode(): stack.enter_context(udp_socket(sender)) for sender in senders}
        while waiting:
            if time.monotonic() > began + 60:
                host = next(sender.machine for sender in senders if str(sender.ipv4).encode() in waiting)
                shown = (host.weavemesh("status", *part, check=False).stdout for part in ((), ("multicast",)))
                sys.exit(f"FAILED: nothing arrives from {len(waiting)} pods. On {host.name}:\n{''.join(shown)[:4000]}")
            for datagram, sender in waiting.items():
                sender.sendto(datagram, (member.group, member.port))
            time.sleep(SEND_INTERVAL_S)
            for datagram in waiting.keys() & member.received().keys():
                took.append(time.monotonic() - began)
                del waiting[datagram]
    return took


PARTS: dict[str, Callable[[Lab], Goals]] = {
    "throughput": throughput,
    "wire": wire,
    "unused": unused,
    "few-pods": partial(on_one_host, pods=10),
    "many-pods": partial(on_one_host, pods=100),
    "many-hosts": many_hosts,
}


def main(names: Sequence[str]) -> int:
    if not PARTS.keys() >= set(names):
        sys.exit(__doc__)
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    goals = []
    for name in names or PARTS:
        print(name, flush=True)
        with lab_keeping_logs() as lab:
            goals += PARTS[name](lab)
    for sentence, is_reached in goals:
        print(f"{'reached' if is_reached else 'MISSED'}: {sentence}")
    return 0 if all(is_reached for _, is_reached in goals) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
