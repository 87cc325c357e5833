"""Common steps of tests with real agents."""

import json
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import permutations
from pathlib import Path

from tests.toolkit.lab import PROJECT, LabError, Machine, Pod, wait_until
from tests.toolkit.pings import every_ping_answered
from weavemesh.credentials.cluster_secret import ClusterSecret

SECRET_FILE = "/etc/weavemesh/secret"
DEFERRED_DELETES = "/var/lib/cni/weavemesh-tombstones"
"""Where the CNI executable stores a DEL if no agent runs."""


def wait_until_well(*machines: Machine) -> None:
    """Wait until `weavemesh status` finds no problem on these machines. LabError with its output after two minutes.

    The status is that of one moment: a tunnel may already answer one end, but not the other.
    """

    def is_well(machine: Machine) -> bool:
        with suppress(LabError):
            return bool(machine.status()["ok"])
        return False

    for machine in machines:
        try:
            wait_until(partial(is_well, machine), what="a status without problems")
        except LabError as error:
            shown = machine.weavemesh("status", check=False)
            raise LabError(f"{machine.name} has problems: {shown.stdout}{shown.stderr}") from error


def wait_for_only(code: str, *machines: Machine) -> None:
    """Wait until each machine reports one problem, which has this code."""
    for machine in machines:
        wait_until(lambda: codes_of(machine) == [code], what=f"only {code} on {machine.name}")  # noqa: B023


def start_mesh(first: Machine, *others: Machine) -> None:
    """Start an agent on each machine. The first one has the address 192.0.2.1, and creates the mesh."""
    first.weavemesh("up")
    for machine in others:
        machine.weavemesh("up", "192.0.2.1")


def restart_from(machine: Machine, source: Path) -> None:
    """Replace the agent with one that runs the packages in this directory."""
    machine.weavemesh("stop")
    prepare_for(machine, source)
    machine.environment["PYTHONPATH"] = str(source)
    machine.weavemesh("up")


def prepare_for(machine: Machine, source: Path) -> None:
    """Follow the notes for a downgrade, if the stopped agent's successor is an earlier release.

    While 0.7.0 is adjacent, a downgrade must remove the gate by hand. Then delete `prepare_for`.
    """
    if source != PROJECT:
        machine.ip("xfrm", "policy", "deleteall", "priority", "6783")


def bring_up(one: Machine, other: Machine) -> tuple[Pod, Pod]:
    """Start an agent on two machines, and a pod on each."""
    start_mesh(one, other)
    return one.add_pod("pod1"), other.add_pod("pod1")


def wait_until_connected(*pods: Pod) -> None:
    """Wait until all pods reach each other, in IPv4 and IPv6."""
    for one, other in permutations(pods, 2):
        for address in (str(other.ipv4), str(other.ipv6)):
            what = f"{one.name} on {one.machine.name} to reach {address}"
            wait_until(partial(one.answers, address, seconds=1), what=what)


def share_secret(*machines: Machine) -> None:
    """Write the same new secret to all machines."""
    secret = ClusterSecret.generate().text()
    for machine in machines:
        machine.write_file(SECRET_FILE, secret)


def kill_agent(machine: Machine) -> None:
    """Send SIGKILL, and return when the process has ended and its sockets are closed."""
    pid = str(machine.status()["agent"]["pid"])
    machine.run("kill", "-9", pid)
    wait_until(lambda: machine.run("kill", "-0", pid, check=False).returncode != 0, what="the agent's end")


def kill_stand_in(machine: Machine) -> None:
    """Kill the DNS stand-in of an agent that has ended, as the end of the agent's container would."""
    (pid,) = machine.processes("dns-stand-in")
    machine.run("kill", "-9", str(pid))
    wait_until(lambda: machine.run("kill", "-0", str(pid), check=False).returncode != 0, what="the stand-in's end")


def leftovers(machine: Machine) -> list[str]:
    """Links, routes, xfrm policies, processes and sockets of weavemesh on a machine."""
    links = [line.split()[1] for line in machine.ip("-o", "link").splitlines() if line.split()[1].startswith("wm")]
    routes = machine.ip("route", "show", "table", "all", "proto", "87").splitlines()
    routes += machine.ip("-6", "route", "show", "table", "all", "proto", "87").splitlines()
    rules = (line for family in ("-4", "-6") for line in machine.ip(family, "-details", "rule").splitlines())
    routes += (rule for rule in rules if "proto 87" in rule)
    routes += (line for line in machine.run("ip", "xfrm", "policy", check=False).stdout.splitlines() if "6783" in line)
    processes = [f"process {pid}" for pid in machine.processes("wireguard-go|weavemesh")]
    sockets = machine.run("sh", "-c", "ls /run/weavemesh /run/wireguard 2>/dev/null", check=False).stdout.split()
    return [*links, *routes, *processes, *(name for name in sockets if name.endswith(".sock"))]


def pod_leftovers(machine: Machine) -> list[str]:
    """Links, routes, neighbour entries and addresses of pods on a machine, and DELs that no agent has processed."""
    listed = [machine.ip("-o", "link"), machine.ip("neigh", "show", "nud", "permanent")]
    listed += [machine.ip(family, "route", "show", "table", "all") for family in ("-4", "-6")]
    found = [line for line in "".join(listed).splitlines() if "wmv" in line]
    found += [entry["ident"] for entry in json.loads(machine.weavemesh("ps", "--json").stdout)]
    return found + machine.run("sh", "-c", f"ls {DEFERRED_DELETES} 2>/dev/null", check=False).stdout.split()


def addresses_of(machine: Machine) -> list[str]:
    """The addresses of the machine itself in the mesh, IPv4 first."""
    (ours,) = [peer for peer in machine.status()["peers"] if peer["ourselves"]]
    return list(ours["addresses"])


def resolve(place: Machine | Pod, name: str) -> list[str]:
    """The IPv4 addresses of a name in the mesh's domain, from the agent of this host."""
    return place.run("dig", "+short", "@169.254.1.1", f"{name}.mesh.internal").stdout.split()


def file_of(machine: Machine, path: str) -> Path:
    """The path of a file on a machine, as this process sees it."""
    return Path(f"/proc/{machine.init_pid}/root{path}")


def log_lines(machine: Machine) -> list[str]:
    """The log of the agent that `weavemesh up` has started. Empty if there is none."""
    try:
        return file_of(machine, "/run/weavemesh/agent.log").read_text(errors="replace").splitlines()
    except OSError:
        return []


def logged_internal_errors(machine: Machine) -> list[str]:
    """Its lines about unexpected exceptions."""
    return [line for line in log_lines(machine) if "event=internal-error" in line]


@contextmanager
def undisturbed(one: Pod, other: Pod) -> Iterator[None]:
    """Pods ping each other during the block, in IPv4 and IPv6, and no ping is lost."""
    with every_ping_answered(one, str(other.ipv4), str(other.ipv6)):
        yield


def peer_of(machine, other):
    """Return what the status of one machine says about the other."""
    (peer,) = [peer for peer in machine.status()["peers"] if peer["nickname"] == other.name]
    return peer


def path_of(machine: Machine, other: Machine) -> tuple[str | None, str]:
    """The path from one machine to the other ("direct" or the nickname of the relay), and the state of the tunnel."""
    status = machine.status()
    names = {peer["name"]: peer["nickname"] for peer in status["peers"]}
    (peer,) = [peer for peer in status["peers"] if peer["nickname"] == other.name]
    return names.get(peer["via"], peer["via"]), peer["tunnel"]


def endpoint_of(machine: Machine, other: Machine) -> str | None:
    """The address and port to which one machine sends the tunnel's packets for the other."""
    return peer_of(machine, other)["endpoint"]


def mtu_of(machine: Machine, other: Machine) -> tuple[int, bool]:
    """The MTU in bytes of the path from one machine to the other, and whether it is proven."""
    peer = peer_of(machine, other)
    return peer["mtu"], peer["mtu_proven"]


def pings(machine: Machine, address: str, *, seconds: float = 1.0) -> bool:
    """Whether one ping is answered."""
    return machine.answers(address, seconds=seconds)


def without_ids(text):
    """Sentences with only the nicknames of peers: `two is unreachable`."""
    return re.sub(r" \([a-z2-7]{16}\)", "", text)


def codes_of(machine):
    return [problem["code"] for problem in machine.status()["problems"]]


def notes_of(machine):
    return " ".join(text for label, text in machine.status()["lines"] if label == "Note")


def wait_for_code(machine, code):
    """Return the problem with this code, once `status` reports it."""

    def problem():
        return next((problem for problem in machine.status()["problems"] if problem["code"] == code), None)

    return wait_until(problem, what=f"{code} on {machine.name}")
