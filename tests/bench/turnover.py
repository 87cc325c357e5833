"""Measures an agent's memory while pods come and go: `python -m tests.bench.turnover [PODS]`, as root.

Pods start in generations, and each generation is removed when the next one works. Names, labels, multicast groups,
domains and policies are never used twice, so whatever the agent keeps of them adds up. A second host has one pod of
each generation. The two hosts take turns to rotate their keys. Every step is checked, and a failed one ends the run.

Goal: the resident memory grows by at most 2 MiB over the second half of the pods.
"""

import json
import sys
import time
from contextlib import ExitStack
from functools import partial
from ipaddress import ip_address

from dns.message import from_wire

from tests.bench.agent_logs import lab_keeping_logs
from tests.toolkit import changing_dns as dns
from tests.toolkit.agent import file_of, logged_internal_errors, share_secret, start_mesh, wait_until_well
from tests.toolkit.lab import Machine, Pod, wait_until
from tests.toolkit.multicast import Member, wait_until_served
from weavemesh.containers.multicast.requests import GROUPS
from weavemesh.mesh.control.requests import ROTATE_KEY
from weavemesh.mesh.directory.model import PodDetails
from weavemesh.mesh.directory.requests import SET_PODS, PodsRequest
from weavemesh.operations.flows.requests import FLOWS
from weavemesh.operations.status.requests import STATUS
from weavemesh.policy.requests import APPLY, DELETE, ApplyRequest, DeleteRequest

PODS = 5000
GENERATION_PODS = 10
ROTATION_GENERATIONS = 5
SAMPLES = 20
GROWTH_MIB_MAX = 2.0
MESH_DNS, RESOLVER = "169.254.1.1", "192.0.2.3"
OPEN_PORT, DENIED_PORT = 80, 81


class Host:
    """A machine with a running agent. Requests go to its API, because a command needs more CPU time than a pod."""

    def __init__(self, machine: Machine) -> None:
        self.machine = machine
        self.api = machine.agent
        self._pid = self.api.ask(STATUS).agent.pid

    def resident_mib(self) -> float:
        status = file_of(self.machine, f"/proc/{self._pid}/status").read_text()
        return int(status.partition("VmRSS:")[2].split()[0]) / 1024

    def key_of(self, host: "Host") -> str | None:
        """The WireGuard key that this host knows for that one."""
        return next(peer.public_key for peer in self.api.ask(STATUS).peers if peer.nickname == host.machine.name)

    def add_pods(self, names: list[str]) -> list[Pod]:
        self.machine.run("ip", "-batch", "-", stdin="".join(f"netns add {name}\n" for name in names))
        pods = [Pod(self.machine, name) for name in names]
        for pod in pods:
            # Without a Kubernetes namespace, so that policies in the short form select it.
            pod.result = json.loads(pod.cni("ADD", CNI_ARGS=f"K8S_POD_NAME={pod.name}").stdout)
        return pods

    def remove_pods(self, pods: list[Pod]) -> None:
        for pod in pods:
            pod.cni("DEL")
        self.machine.run("ip", "-batch", "-", stdin="".join(f"netns delete {pod.name}\n" for pod in pods))

    def label(self, labels: dict[str, dict[str, str]]) -> None:
        """Set the labels of all pods by name, as the agent of a Kubernetes node does."""
        details = (PodDetails(namespace="", name=name, labels=own, ports=()) for name, own in labels.items())
        self.api.ask(SET_PODS, PodsRequest(pods=tuple(details)))


class Generation:
    """Pods on the measured host with their policies and groups, and their client on the other host."""

    def __init__(self, number: int, host: Host, other: Host) -> None:
        self._number, self._host, self._other = number, host, other
        self._numbers = range(number * GENERATION_PODS + 1, (number + 1) * GENERATION_PODS + 1)
        self._sockets = ExitStack()
        self._pods = host.add_pods([f"pod{pod_number}" for pod_number in self._numbers])
        (self.client,) = other.add_pods([f"client{number}"])
        self._domain = f"app{number}.example.com"
        self._policies = {
            f"in{number}": {
                "for": f"app=app{number}",
                "in": [{"from": f"client=client{number}", "ports": [f"tcp/{OPEN_PORT}", "udp"]}],
            },
            f"out{number}": {"for": f"egress=egress{number}", "out": [{"to": f"domain:*.{self._domain}"}]},
        }

    def labels(self, *, restricted: bool) -> dict[str, dict[str, str]]:
        """With `restricted`, every second pod gets the label of the policy with a domain."""
        labels = {pod.name: {"app": f"app{self._number}", "instance": pod.name} for pod in self._pods}
        for pod in self._pods[::2] if restricted else ():
            labels[pod.name]["egress"] = f"egress{self._number}"
        return labels

    def apply_policies(self) -> None:
        applied = self._host.api.ask(APPLY, ApplyRequest(documents=({"policies": self._policies},)))
        assert applied.policies == dict.fromkeys(self._policies, "created"), applied

    def work(self) -> None:
        """Each pod joins two groups and gets a datagram of each, makes three look-ups, and has connections."""
        members = [
            self._sockets.enter_context(Member(pod, str(ip_address(first) + number)))
            for pod, number in zip(self._pods, self._numbers, strict=True)
            for first in ("239.1.0.0", "ff15::1:0")
        ]
        for pod, number in zip(self._pods, self._numbers, strict=True):
            wait_until(partial(self.client.reaches, str(pod.ipv4), OPEN_PORT, seconds=1), what=f"{pod.name} to answer")
            pod.call(partial(self._look_up, pod, number))
        wait_until_served(self.client, *members)
        # Half of the members leave their groups. The others are still members when their pods are removed.
        for member in members[: len(members) // 2]:
            member.leave()

    def check_denials(self) -> None:
        """Both policies deny a packet."""
        before = self._host.api.ask(STATUS).policy
        assert not self.client.reaches(str(self._pods[0].ipv4), DENIED_PORT, seconds=0.01)

        def both_are_counted() -> bool:
            self._pods[0].call(partial(dns.first_packet_passes, dns.address(0), seconds=0.01))
            now = self._host.api.ask(STATUS).policy
            return now.denied_ingress > before.denied_ingress and now.denied_egress > before.denied_egress

        wait_until(both_are_counted, what="denied packets in both directions")

    def remove(self) -> None:
        self._host.remove_pods(self._pods)
        self._other.remove_pods([self.client])
        self._sockets.close()
        self._host.api.ask(DELETE, DeleteRequest(names=tuple(self._policies)))

    def _look_up(self, pod: Pod, number: int) -> None:
        own = from_wire(dns.look_up(MESH_DNS, f"{pod.name}.mesh.internal"))
        assert [record.address for record in own.answer[0]] == [str(pod.ipv4)], own
        for server, version in ((MESH_DNS, 4), (RESOLVER, 6)):
            answer = dns.look_up(server, f"{number}.{self._domain}", version, tcp=number % 3 == 0)
            assert dns.addresses_in(answer) == [dns.address(number, version)], from_wire(answer)
        assert dns.first_packet_passes(dns.address(number), seconds=30), f"{pod.name} is denied its domain"


def rotate_key(host: Host, other: Host) -> None:
    old = host.key_of(host)
    host.api.ask(ROTATE_KEY)
    new = host.key_of(host)
    assert new != old
    wait_until(lambda: other.key_of(host) == new, what=f"the new key of {host.machine.name}")


def turn_over(host: Host, other: Host, generations: int) -> dict[int, float]:
    """Return the resident memory in MiB, by the number of generations so far."""
    begin, memory = time.monotonic(), {0: host.resident_mib()}
    sampled = {generations * sample // SAMPLES for sample in range(1, SAMPLES + 1)}
    print(f" pods    MiB  seconds\n{0:5} {memory[0]:6.1f} {0:8}", flush=True)
    previous = None
    for number in range(generations):
        generation = Generation(number, host, other)
        other.label({generation.client.name: {"client": generation.client.name}})
        remaining = previous.labels(restricted=True) if previous else {}
        host.label(remaining | generation.labels(restricted=False))
        generation.apply_policies()
        host.label(remaining | generation.labels(restricted=True))
        generation.work()
        if number % ROTATION_GENERATIONS == 0:
            generation.check_denials()
            assert host.api.ask(FLOWS).flows and host.api.ask(GROUPS).groups
            rotate_key(*((other, host) if number // ROTATION_GENERATIONS % 2 else (host, other)))
        if previous:
            previous.remove()
        previous = generation
        memory[number + 1] = host.resident_mib()
        if number + 1 in sampled:
            pods = (number + 1) * GENERATION_PODS
            print(f"{pods:5} {memory[number + 1]:6.1f} {time.monotonic() - begin:8.0f}", flush=True)
    previous.remove()
    return memory


def main(pods: int) -> int:
    half = max(1, pods // GENERATION_PODS // 2)
    with lab_keeping_logs() as lab:
        one, two, internet = lab.lan("one", "two", "internet")
        share_secret(one, two)
        resolvers = dns.connect_to_internet(internet, one, two)
        with dns.resolver(internet, *resolvers):
            start_mesh(one, two)
            wait_until_well(one, two)
            memory = turn_over(Host(one), Host(two), 2 * half)
        errors = logged_internal_errors(one) + logged_internal_errors(two)
        assert not errors, errors
    growth = memory[2 * half] - memory[half]
    verdict = "reached" if growth <= GROWTH_MIB_MAX else "MISSED"
    print(f"{verdict}: {growth:.1f} MiB more over the last {half * GENERATION_PODS} pods ≤ {GROWTH_MIB_MAX:g} MiB")
    return 0 if growth <= GROWTH_MIB_MAX else 1


if __name__ == "__main__":
    sys.exit(main(int(sys.argv[1]) if len(sys.argv) > 1 else PODS))
