"""A demonstration with two clouds, four hosts and eight pods on one machine.

    c1h1 ─┐                                     ┌─ c2h1
          ├─ router c1 ── the internet ── router c2 ─┤
    c1h2 ─┘                                     └─ c2h2

Every host runs the agent, started with the commands of the README. The CNI executable creates the pods' interfaces, as
with a container runtime. Each step prints its results. The exit status is 0 only if all checks pass.
Usage: `make demo`, or `python deploy/demo/two_clouds.py` as root, with the Python of the project.
"""

import json
import sys
import tempfile
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from deploy.demo.capture import Capture, Verdict
from tests.toolkit.lab import CNI_PLUGIN, Lab, LabError, Machine, Pod, resident_mib, running, wait_until
from tests.toolkit.pings import Pings

PORT = 6783
MARKER = b"weavemesh-secret"
"""Every ping of a pod contains these bytes. They must not appear between the clouds."""
MEMORY_MIB_MAX = 74
FIRST_PING_S_MAX = 3.0
PINGS_PER_SECOND = 100


class Demo:
    """Prints the steps, and collects failed checks."""

    def __init__(self) -> None:
        self._began = time.monotonic()
        self.failures: list[str] = []

    def step(self, title: str) -> None:
        print(f"\n[{time.monotonic() - self._began:5.1f} s] {title}", flush=True)

    def check(self, passed: bool, what: str) -> None:  # noqa: FBT001 - check(x, "…") is easy to read
        print(f"    {'ok  ' if passed else 'FAIL'} {what}", flush=True)
        if not passed:
            self.failures.append(what)

    def show(self, text: str) -> None:
        print("\n".join(f"    | {line}" for line in text.rstrip().splitlines()), flush=True)


def build_internet(lab: Lab) -> tuple[Machine, list[Machine]]:
    """Create two clouds with a router and two hosts each, and a machine between them that simulates the internet."""
    internet = lab.machine("internet", forwarding=True)
    hosts = []
    for cloud, network in ((1, "198.51.100"), (2, "203.0.113")):
        router = lab.machine(f"c{cloud}", forwarding=True)
        lab.wire(internet, f"cloud{cloud}=192.0.2.{cloud * 4 + 1}/30", router, f"uplink=192.0.2.{cloud * 4 + 2}/30")
        router.ip("route", "add", "default", "via", f"192.0.2.{cloud * 4 + 1}")
        internet.ip("route", "add", f"{network}.0/24", "via", f"192.0.2.{cloud * 4 + 2}")
        for number in (1, 2):
            host = lab.machine(f"c{cloud}h{number}")
            gateway = f"{network}.{number * 16 + 1}"
            lab.wire(router, f"host{number}={gateway}/28", host, f"eth0={network}.{number * 16 + 2}/28")
            host.ip("route", "add", "default", "via", gateway)
            hosts.append(host)
    return internet, hosts


def address_of(host: Machine) -> str:
    interfaces = json.loads(host.ip("-j", "-4", "address", "show", "dev", "eth0"))
    return str(interfaces[0]["addr_info"][0]["local"])


def start_agents(demo: Demo, hosts: list[Machine]) -> list[Pod]:
    """Run `weavemesh up` on all hosts, and measure the time from the second `up` to the first ping between pods."""
    first, second, *others = hosts[0], hosts[2], hosts[1], hosts[3]
    demo.step("Create a cluster secret on the first host, and copy it to the others")
    first.weavemesh("secret", "--write")
    secret = first.run("cat", "/etc/weavemesh/secret").stdout
    for host in hosts[1:]:
        host.write_file("/etc/weavemesh/secret", secret)

    demo.step("Run weavemesh up: on the first host without arguments, on the others with the first host's address")
    first_address = address_of(first)
    demo.show(f"{first.name}# weavemesh up\n" + first.weavemesh("up").stdout)
    demo.show(f"{second.name}# weavemesh up {first_address}\n" + second.weavemesh("up", first_address).stdout)
    up_returned = time.monotonic()
    pods = [first.add_pod("pod1"), second.add_pod("pod1")]
    wait_until(
        lambda: pods[0].answers(str(pods[1].ipv4), seconds=0.2), seconds=20, what="the first ping between clouds"
    )
    took = time.monotonic() - up_returned
    demo.check(
        took <= FIRST_PING_S_MAX,
        f"first encrypted ping between pods {took:.2f} s after the second `up` (≤ {FIRST_PING_S_MAX:g} s)",
    )
    for host in others:
        demo.show(f"{host.name}# weavemesh up {first_address}\n" + host.weavemesh("up", first_address).stdout)
        pods.append(host.add_pod("pod1"))
    pods += [host.add_pod("pod2") for host in hosts]
    return pods


def is_all_well(host: Machine) -> bool:
    return host.weavemesh("status", check=False).returncode == 0


def show_status(demo: Demo, host: Machine, peers: int) -> None:
    demo.step(f"weavemesh status on {host.name}")
    wait_until(lambda: is_all_well(host), seconds=20, what=f"`weavemesh status` on {host.name} to exit with 0")
    for arguments in ((), ("peers",), ("connections",), ("ipam",)):
        shown = host.weavemesh("status", *arguments, check=False)
        demo.show(f"{host.name}# weavemesh status {' '.join(arguments)}\n{shown.stdout}")
    demo.check(len(host.status()["peers"]) == peers, f"{peers} peers in the mesh")


def ping_all_pairs(demo: Demo, pods: list[Pod], family: int) -> None:
    demo.step(f"Every pod pings every pod, IPv{family}")
    addresses = [str(pod.ipv4 if family == 4 else pod.ipv6) for pod in pods]
    script = 'for a in "$@"; do ping -n -q -c1 -W2 -p ' + MARKER.hex() + ' "$a" >/dev/null && echo "$a"; done; true'
    answered = 0
    with_output = [pod.start("sh", "-c", script, "sh", *addresses, stdout=-1) for pod in pods]
    for process in with_output:
        answered += len(process.communicate(timeout=60)[0].split())
    demo.check(answered == len(pods) ** 2, f"{answered} of {len(pods) ** 2} pairs answer in IPv{family}")


def measure_throughput(demo: Demo, source: Pod, destination: Pod) -> None:
    demo.step(f"iperf3 from {source.machine.name} to {destination.machine.name}, pod to pod, between the clouds")
    with running(destination.start("iperf3", "-s", "-1")):
        wait_until(
            lambda: ":5201" in destination.run("ss", "-ltn").stdout, seconds=5, what="the iperf3 server to listen"
        )
        shown = source.run("iperf3", "-c", str(destination.ipv4), "-t", "3", "-J", timeout_s=30)
    mbit = json.loads(shown.stdout)["end"]["sum_received"]["bits_per_second"] / 1e6
    demo.check(mbit > 1, f"{mbit:.0f} Mbit/s")


def kill_agent(demo: Demo, host: Machine, pods: list[Pod]) -> None:
    """Kill and restart an agent while pods ping each other. No packet may be lost."""
    mine = next(pod for pod in pods if pod.machine is host)
    remote = next(pod for pod in pods if pod.machine is not host)
    demo.step(f"kill -9 of the agent on {host.name}, while pods ping {PINGS_PER_SECOND} times a second")
    pid = int(host.status()["agent"]["pid"])
    with Pings(remote, str(mine.ipv4), interval_s=1 / PINGS_PER_SECOND) as pings:
        pings.wait_for_more()
        host.run("kill", "-9", str(pid))
        wait_until(
            lambda: host.run("kill", "-0", str(pid), check=False).returncode != 0, seconds=5, what="the agent to end"
        )
        demo.check(host.weavemesh("status", check=False).returncode == 3, "`weavemesh status` says that no agent runs")
        time.sleep(2)
        demo.check(
            mine.answers(str(remote.ipv4)) and mine.answers(str(remote.ipv6)),
            "pods still reach each other without the agent",
        )
        demo.show(f"{host.name}# weavemesh up\n" + host.weavemesh("up").stdout)
        wait_until(lambda: is_all_well(host), seconds=20, what="the host to be well again")
        pings.wait_for_more()
    lost = pings.lost_since_mark()
    demo.check(lost == 0, f"{lost} of {len(pings.answers()) + lost} pings lost")
    demo.check(mine.cni("CHECK", config={"prevResult": mine.result}).returncode == 0, "CNI CHECK of its pod passes")


def check_memory(demo: Demo, hosts: list[Machine]) -> None:
    demo.step("Resident memory of the agents")
    for host in hosts:
        mib = resident_mib(host, [int(host.status()["agent"]["pid"])])
        demo.check(mib <= MEMORY_MIB_MAX, f"{host.name}: {mib:.1f} MiB (≤ {MEMORY_MIB_MAX})")


def clean_up(demo: Demo, hosts: list[Machine], pods: list[Pod]) -> None:
    demo.step("Clean up: CNI DEL for the pods, weavemesh reset on the hosts")
    for pod in pods:
        pod.cni("DEL")
    for host in hosts:
        shown = host.weavemesh("reset")
        left = [link["ifname"] for link in json.loads(host.ip("-j", "link")) if link["ifname"].startswith("wm")]
        routes = host.ip("route", "show", "table", "all", "proto", "87") + host.ip("-6", "route", "show", "proto", "87")
        processes = host.processes("wireguard-go|weavemesh")
        demo.check(
            not left and not routes and not processes,
            f"{host.name}: nothing left ({len(shown.stdout.splitlines())} things removed)",
        )


def show_traffic(demo: Demo, verdict: Verdict, inside: int) -> None:
    demo.step("Packets between the clouds")
    demo.check(
        verdict.wireguard > 0 and verdict.tls > 0,
        f"{verdict.wireguard} WireGuard packets, {verdict.tls} TLS packets, {verdict.checks} connectivity checks",
    )
    demo.check(not verdict.plain, f"nothing else{': ' + str(dict(verdict.plain)) if verdict.plain else ''}")
    demo.check(inside > 0, f"the text in the pods' pings appears {inside} times inside the tunnel")
    demo.check(verdict.marker == 0, f"the same text appears {verdict.marker} times between the clouds")


def run(demo: Demo, lab: Lab, folder: Path) -> None:
    demo.step("Create two clouds with two hosts each, and the internet between them")
    internet, hosts = build_internet(lab)
    seen = Verdict()
    with Capture(internet, "cloud1", folder) as capture:
        pods = start_agents(demo, hosts)
        show_status(demo, hosts[0], len(hosts))
        with Capture(hosts[0], "wm0", folder) as tunnel:
            for family in (4, 6):
                ping_all_pairs(demo, pods, family)
        kill_agent(demo, hosts[2], pods)
    seen.add(capture.judge(port=PORT, marker=MARKER))
    measure_throughput(demo, pods[0], pods[1])
    check_memory(demo, hosts)
    show_traffic(demo, seen, tunnel.markers(MARKER))
    clean_up(demo, hosts, pods)


def main() -> int:
    demo = Demo()
    try:
        if not CNI_PLUGIN.exists():
            raise LabError(f"{CNI_PLUGIN} is not built; run `make setup`")
        with Lab() as lab, tempfile.TemporaryDirectory(prefix="wm-demo-") as folder:
            run(demo, lab, Path(folder))
    except LabError as error:
        demo.check(False, str(error))
    if demo.failures:
        print(f"\n{len(demo.failures)} of the checks failed:", *demo.failures, sep="\n  - ")
        return 1
    print("\nAll checks passed.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
