"""Machines for tests and demonstrations: Linux namespaces that behave like separate hosts.

Each machine has its own network, mounts, host name and process ids, and private copies of /run, /etc and /var/lib. So
the commands of the README work on it unchanged. A machine ends with the process that made it, even if that is killed.
"""

import asyncio
import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv6Address, ip_interface
from pathlib import Path
from typing import Any, ClassVar, Self, TypeVar

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.linux.netns import call_in
from weavemesh.operations.status.requests import ALL_FIELDS
from weavemesh.operations.status.settled_status import settled_status

T = TypeVar("T")

PROJECT = Path(__file__).resolve().parents[2]
_ENVIRONMENT = {"PYTHONDONTWRITEBYTECODE": ""}
"""For each command: Python keeps its bytecode, as for an installed program."""
BIN = Path(sys.executable).parent
CNI_PLUGIN = PROJECT / "build" / "cni" / "weavemesh"
CGROUPS = Path("/sys/fs/cgroup")
CNI_CONFIG = {"cniVersion": "1.0.0", "name": "weavemesh", "type": "weavemesh"}
UNSAVED = 'iifname != "/" # not saved:" '
"""How `nft` lists the start of what a saved ruleset leaves out."""

PRIVATE_FOLDERS = """
set -e
mount -t tmpfs wm /run
private=/run/wm-private
mkdir -p $private/cgroup
for folder in /etc /var/lib /usr/local; do
    over=$private$folder
    mkdir -p $over/upper $over/work
    mount -t overlay wm -o lowerdir=$folder,upperdir=$over/upper,workdir=$over/work $folder
done
rm -rf /etc/weavemesh /var/lib/weavemesh /var/lib/cni /var/lib/docker/network /usr/local/libexec/netavark/weavemesh
mount --rbind /sys/fs/cgroup $private/cgroup
mount -t sysfs wm /sys; mount --rbind $private/cgroup /sys/fs/cgroup
"""
"""Hides the weavemesh files of the real host, and lets /sys show the interfaces of the machine."""
_STAY = """
ip link set lo up
: >/run/wm-private/ready
exec env --ignore-signal=CHLD sleep infinity
"""
"""Process 1 ignores SIGCHLD, so the kernel removes its ended children."""
_UNSHARE = [
    *("setpriv", "--pdeathsig", "KILL"),
    *("unshare", "--mount", "--uts", "--net", "--ipc", "--pid", "--fork", "--mount-proc", "--kill-child"),
]
"""The machine ends with the process that made it."""
_POLL_INTERVAL_S_MAX = 0.5
_READY_FILE = "run/wm-private/ready"


class LabError(Exception):
    """The lab cannot be built here, or a command in it failed. The text names the command and its output."""


def wait_until(condition: Callable[[], T], *, what: str, seconds: float = 120, interval_s: float | None = None) -> T:
    """Return the first true value of `condition`. LabError after `seconds`.

    Without `interval_s`, a slow condition is polled less often, which leaves the CPU to the processes under test.
    """
    deadline = time.monotonic() + seconds
    while True:
        began = time.monotonic()
        if value := condition():
            return value
        if time.monotonic() > deadline:
            raise LabError(f"timed out after {seconds:g} s, waiting for: {what}")
        time.sleep(
            max(0.05, min(_POLL_INTERVAL_S_MAX, 4 * (time.monotonic() - began))) if interval_s is None else interval_s
        )


class NetworkNamespace(ABC):
    """The common part of machines and pods."""

    @property
    @abstractmethod
    def netns(self) -> Path:
        """The file of the network namespace, as this process sees it."""

    @abstractmethod
    def run(self, *command: str, check: bool = True, timeout_s: float = 60) -> subprocess.CompletedProcess[str]:
        """Run a command to its end. LabError on a status other than 0, unless `check` is off."""

    def call(self, function: Callable[[], T]) -> T:
        """Call a function in this process, but in the network namespace; return its result."""
        with self.netns.open() as netns:
            return call_in(netns.fileno(), function)

    def call_async(self, function: Callable[[], Awaitable[T]]) -> T:
        """The same for a coroutine function, in a new event loop."""

        async def main() -> T:
            return await function()

        return self.call(lambda: asyncio.run(main()))

    def answers(self, address: str, *, seconds: float = 10) -> bool:
        """Whether one ping to the address is answered."""
        return self.run("ping", "-n", "-c1", f"-W{seconds:g}", address, check=False).returncode == 0

    def reaches(self, address: str, port: int, *, protocol: str = "tcp", seconds: float = 10) -> bool:
        """Whether the address answers that nobody listens at this TCP or UDP port."""

        def is_refused() -> bool:
            kind = socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM
            with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind) as client:
                client.settimeout(seconds)
                try:
                    client.connect((address, port))
                    client.send(b"?")
                    client.recv(1)
                except ConnectionRefusedError:
                    return True
                except TimeoutError:
                    return False
            raise LabError(f"somebody listens at {address}, port {port}")

        return self.call(is_refused)


@dataclass(eq=False)
class Machine(NetworkNamespace):
    """One machine. Commands run on it as on a host."""

    name: str
    init_pid: int
    environment: dict[str, str] = field(default_factory=dict)
    """Added to the environment of every command."""
    advice: set[str] = field(default_factory=set)
    """The remedies, errors and notes that this checkout's weavemesh has printed here."""

    def command(self, *command: str) -> list[str]:
        """The command line that runs `command` on this machine."""
        return ["nsenter", "-t", str(self.init_pid), "-m", "-u", "-n", "-i", "-p", "--", *command]

    def run(
        self,
        *command: str,
        check: bool = True,
        stdin: str = "",
        timeout_s: float = 60,
        env: Mapping[str, str] | None = None,
    ) -> subprocess.CompletedProcess[str]:
        """Run a command to its end. LabError on a status other than 0, unless `check` is off."""
        result = subprocess.run(
            self.command(*command),
            input=stdin,
            capture_output=True,
            text=True,
            timeout=timeout_s,
            env={**os.environ, **_ENVIRONMENT, **self.environment, **(env or {})},
            check=False,
        )
        if check and result.returncode != 0:
            raise LabError(f"{self.name}: {' '.join(command)} → {result.returncode}\n{result.stdout}{result.stderr}")
        return result

    def start(
        self, *command: str, stdout: int = subprocess.DEVNULL, stderr: int = subprocess.DEVNULL
    ) -> subprocess.Popen[str]:
        """Start a command and return at once. It ends with the machine at the latest."""
        return subprocess.Popen(
            self.command(*command),
            stdin=subprocess.DEVNULL,
            stdout=stdout,
            stderr=stderr,
            text=True,
            env={**os.environ, **_ENVIRONMENT, **self.environment},
        )

    def weavemesh(self, *arguments: str, check: bool = True, timeout_s: float = 60) -> subprocess.CompletedProcess[str]:
        """Run the command line of weavemesh, as a user does."""
        result = self.run(str(BIN / "weavemesh"), *arguments, check=check, timeout_s=timeout_s)
        if "PYTHONPATH" not in self.environment:
            self.advice.update(result.stderr.splitlines())
        return result

    @property
    def agent(self) -> ApiClient:
        """A client for the agent's local API."""
        return ApiClient(Path(f"/proc/{self.init_pid}/root/run/weavemesh/agent.sock"))

    def status(self) -> Any:
        """Return what `weavemesh status --json` prints. Raises LabError if no agent answers.

        Asking the socket saves starting Python. The command runs only for another source or run directory.
        """
        if "PYTHONPATH" not in self.environment:
            with suppress(UserError):
                settled_status(self.agent, brief=True)
                status = self.agent.ask(ALL_FIELDS)
                self.advice.update(problem["remedy"] for problem in status["problems"])
                return status
        result = self.weavemesh("status", "--json", check=False)
        if not result.stdout:
            raise LabError(f"{self.name} has no status: {result.stderr}")
        return json.loads(result.stdout)

    def restart_agent(self, *options: str) -> None:
        self.weavemesh("stop")
        self.weavemesh("up", *options)

    def apply_policy(self, text: str, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        """Run `weavemesh policy apply` with a file that has this text."""
        self.write_file("/run/policy.yaml", text)
        return self.weavemesh("policy", "apply", "/run/policy.yaml", check=check)

    def ip(self, *arguments: str) -> str:
        return self.run("ip", *arguments).stdout

    def reload_firewall(self) -> None:
        """Replace all rules with a stateful firewall that accepts everything. Conntrack keeps running."""
        self.nft("flush ruleset; table inet wm_reloaded { chain input { ct state established accept; }; }")

    def nft(self, *arguments: str) -> str:
        return self.run("nft", *arguments).stdout

    def assert_nft_shows(self, ruleset: str) -> None:
        """Assert that the kernel holds these rules, and that `nft` can load what it lists."""
        saved = self.nft("list ruleset")
        self.nft("flush ruleset")
        self.nft(saved)
        shown = saved.replace(UNSAVED, "")
        for text in (ruleset, shown):
            self.nft("flush ruleset")
            self.nft(text)
            assert self.nft("list ruleset") == shown

    @property
    def netns(self) -> Path:
        return Path(f"/proc/{self.init_pid}/ns/net")

    @property
    def cgroup(self) -> str:
        """The control group for its containers, which is removed with it. All machines share the host's hierarchies."""
        return f"wm-{self.init_pid}"

    def write_file(self, path: str, text: str, *, mode: int = 0o600) -> None:
        """Write a file, and create its folder. The text goes through a pipe, because arguments have a limited
        length.
        """
        script = 'umask 077; mkdir -p "$(dirname "$1")"; cat >"$1"; chmod "$2" "$1"'
        self.run("sh", "-c", script, "sh", path, f"{mode:o}", stdin=text)

    def processes(self, pattern: str) -> list[int]:
        """Ids, in the machine's own process namespace, of processes whose command line matches."""
        found = self.run("pgrep", "-f", pattern, check=False).stdout.split()
        return [int(pid) for pid in found]

    def add_pod(self, name: str) -> "Pod":
        """Create a network namespace and attach it through the CNI executable, as a container runtime does."""
        pod = self.add_netns(name)
        pod.add()
        return pod

    def add_container(self, name: str, labels: Mapping[str, str] | None = None) -> tuple["Pod", list[str]]:
        """The same by hand, as for a container. By default, it has the label app=NAME. Also returns its addresses."""
        pod = self.add_netns(name)
        options = [f"--label={key}={value}" for key, value in (labels or {"app": name}).items()]
        attached = self.weavemesh("attach", name, "--default-route", "--json", *options)
        return pod, json.loads(attached.stdout)["addresses"]

    def add_netns(self, name: str) -> "Pod":
        """The same without attaching it."""
        self.ip("netns", "add", name)
        return Pod(self, name)


@dataclass
class Pod(NetworkNamespace):
    """A network namespace on a machine, and the result of the CNI plugin."""

    machine: Machine
    name: str
    result: Any = None

    @property
    def netns(self) -> Path:
        return Path(f"/proc/{self.machine.init_pid}/root/run/netns/{self.name}")

    @property
    def ipv4(self) -> IPv4Address:
        return next(a for a in self._addresses() if isinstance(a, IPv4Address))

    @property
    def ipv6(self) -> IPv6Address:
        return next(a for a in self._addresses() if isinstance(a, IPv6Address))

    @property
    def ident(self) -> str:
        """The name of its attachment in the agent."""
        return f"{CNI_CONFIG['name']}/wm-{self.name}/eth0"

    def add(self) -> Any:
        """Attach it; return the result of the plugin."""
        self.result = json.loads(self.cni("ADD").stdout)
        return self.result

    def cni(
        self, verb: str, *, check: bool = True, config: Mapping[str, object] | str | None = None, **variables: str
    ) -> subprocess.CompletedProcess[str]:
        """Run the CNI executable for this pod, with environment and stdin as containerd sets them.

        A mapping as `config` is added to the configuration of the network; a text replaces it. `variables` are added to
        the environment.
        """
        stdin = config if isinstance(config, str) else json.dumps({**CNI_CONFIG, **(config or {})})
        return self.machine.run(str(CNI_PLUGIN), stdin=stdin, env=self.cni_variables(verb, **variables), check=check)

    def cni_variables(self, verb: str, **changes: str) -> dict[str, str]:
        """The environment for the CNI executable."""
        return {
            "CNI_COMMAND": verb, "CNI_CONTAINERID": f"wm-{self.name}", "CNI_NETNS": f"/run/netns/{self.name}",
            "CNI_IFNAME": "eth0", "CNI_PATH": str(CNI_PLUGIN.parent),
            "CNI_ARGS": f"IgnoreUnknown=1;K8S_POD_NAMESPACE=demo;K8S_POD_NAME={self.name}",
            **changes,
        }  # fmt: skip

    def command(self, *command: str) -> list[str]:
        return self.machine.command("nsenter", f"--net=/run/netns/{self.name}", "--", *command)

    def run(self, *command: str, check: bool = True, timeout_s: float = 60) -> subprocess.CompletedProcess[str]:
        return self.machine.run(
            "nsenter", f"--net=/run/netns/{self.name}", "--", *command, check=check, timeout_s=timeout_s
        )

    def start(self, *command: str, stdout: int = subprocess.DEVNULL) -> subprocess.Popen[str]:
        return subprocess.Popen(
            self.command(*command), stdin=subprocess.DEVNULL, stdout=stdout, stderr=subprocess.STDOUT, text=True
        )

    def _addresses(self) -> list[IPv4Address | IPv6Address]:
        return [ip_interface(entry["address"]).ip for entry in self.result["ips"]]


class Lab:
    """Creates machines and connects them; a context manager that removes everything at its end."""

    entered: ClassVar[list["Lab"]] = []
    """Those that exist now."""

    def __init__(self) -> None:
        self._stack = ExitStack()
        self.machines: list[Machine] = []
        self._processes: dict[Machine, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        for program in ("unshare", "nsenter", "setpriv", "ip"):
            if shutil.which(program) is None:
                raise LabError(f"{program} is missing; run `make setup`")
        if os.geteuid() != 0:
            raise LabError("namespaces need root; run this as root (sudo make …)")
        Lab.entered.append(self)
        self._stack.callback(Lab.entered.remove, self)
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()
        for machine in self.machines:
            remove_cgroups(machine.cgroup)

    def machine(
        self, name: str, *, forwarding: bool = False, folders: str = PRIVATE_FOLDERS, arguments: Sequence[str] = ()
    ) -> Machine:
        """A new machine without network interfaces.

        `folders` is the script that mounts its private folders. It gets these arguments, and must create
        /run/wm-private.
        """
        # A new network namespace inherits from its creator whether it forwards.
        settings = f'echo "$0" >/proc/sys/kernel/hostname\necho {int(forwarding)} >/proc/sys/net/ipv4/ip_forward\n'
        process = subprocess.Popen(
            [*_UNSHARE, "sh", "-c", f"{settings}{folders}{_STAY}", name, *arguments],
            stdin=subprocess.DEVNULL,
            start_new_session=True,
        )
        self._stack.callback(self._end, process)

        def init_pid() -> int | None:
            if process.poll() is not None:
                raise LabError(f"cannot make machine {name}: unshare ended with {process.returncode}")
            children = children_of(process.pid)
            return children[0] if children and Path(f"/proc/{children[0]}/root/{_READY_FILE}").exists() else None

        self.machines.append(Machine(name, wait_until(init_pid, what=f"machine {name}", interval_s=0.01) or 0))
        self._processes[self.machines[-1]] = process
        return self.machines[-1]

    def wire(self, one: Machine, one_end: str, other: Machine, other_end: str) -> None:
        """Connect two machines by a veth pair. An end is `interface` or `interface=address/prefix`."""
        ends = [end.partition("=")[::2] for end in (one_end, other_end)]
        pair = ("ip", "link", "add", ends[0][0], "type", "veth", "peer", "name", ends[1][0])
        # Not by one.ip(): the process id of the other machine has no meaning inside the first.
        subprocess.run(["nsenter", "-t", str(one.init_pid), "-n", *pair, "netns", str(other.init_pid)], check=True)
        for machine, (interface, address) in zip((one, other), ends, strict=True):
            lines = [f"link set {interface} up"]
            if address:
                # The link is new, so duplicate address detection is not needed.
                nodad = "nodad" if ip_interface(address).version == 6 else ""
                lines.insert(0, f"address add {ip_interface(address)} dev {interface} {nodad}")
            # With the `ip` of the real host, because a machine with a root of its own may have none.
            batch = ["nsenter", "-t", str(machine.init_pid), "-n", "ip", "-batch", "-"]
            subprocess.run(batch, input="\n".join(lines), text=True, check=True)

    def lan(self, *names: str) -> list[Machine]:
        """Machines on one switch. Their eth0 have the addresses 192.0.2.1/24 and following."""
        machines = [self.machine(name) for name in names]
        self.switch(machines)
        return machines

    def switch(self, machines: Sequence[Machine]) -> None:
        """Connect machines as `lan` does."""
        switch = self.machine("switch")
        switch.ip("link", "add", "br0", "type", "bridge")
        switch.ip("link", "set", "br0", "up")
        for number, machine in enumerate(machines, start=1):
            self.wire(machine, f"eth0=192.0.2.{number}/24", switch, f"port{number}")
            switch.ip("link", "set", f"port{number}", "master", "br0")

    def power_off(self, machine: Machine) -> None:
        """Cut its links, so that it says no goodbye, and kill all its processes."""
        for link in json.loads(machine.ip("-j", "link")):
            # An agent may have removed the link by now.
            machine.run("ip", "link", "set", link["ifname"], "down", check=False)
        self._end(self._processes[machine])

    @staticmethod
    def _end(process: subprocess.Popen[bytes]) -> None:
        process.send_signal(signal.SIGKILL)  # --kill-child kills process 1, too, and with it the machine
        process.wait()


@contextmanager
def running(process: subprocess.Popen[str], *, stop: int = signal.SIGTERM) -> Iterator[subprocess.Popen[str]]:
    """The process, which is ended when the block ends: with this signal, and after ten seconds with SIGKILL."""
    try:
        yield process
    finally:
        end(process, stop=stop)


def interrupt(process: subprocess.Popen[str], *, stop: int = signal.SIGINT) -> None:
    """Send a signal to a process that was started on a machine. It is the child of nsenter."""
    for pid in children_of(process.pid) or [process.pid]:
        with suppress(ProcessLookupError):  # it has just ended
            os.kill(pid, stop)


def children_of(pid: int) -> list[int]:
    """Ids of its child processes. Small kernels lack /proc/PID/task/PID/children, so this reads /proc/PID/stat."""
    found = []
    for stat in (Path("/proc", name, "stat") for name in os.listdir("/proc") if name.isdigit()):
        with suppress(OSError):  # ended meanwhile
            # proc(5): the name is in parentheses and may contain anything; then come the state and the parent.
            if int(stat.read_text().rpartition(")")[2].split()[1]) == pid:
                found.append(int(stat.parent.name))
    return found


def end(process: subprocess.Popen[str], *, stop: int = signal.SIGTERM) -> None:
    """End a process that was started on a machine with this signal, and after ten seconds with SIGKILL."""
    if process.poll() is None:
        interrupt(process, stop=stop)
    try:
        process.wait(timeout=10)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def remove_cgroups(name: str) -> None:
    """Remove a control group and those below it, in all hierarchies. Those that have processes after 5 s stay."""
    deadline = time.monotonic() + 5
    while found := [*CGROUPS.glob(name), *CGROUPS.glob(f"*/{name}")]:
        for group in found:
            for folder, _, _ in os.walk(group, topdown=False):
                with suppress(OSError):
                    Path(folder).rmdir()
        if time.monotonic() > deadline:
            return
        time.sleep(0.05)


def resident_mib(machine: Machine, pids: Sequence[int]) -> float:
    """Resident memory (VmRSS) of these processes of the machine together, in MiB."""
    total = 0
    for pid in pids:
        for line in machine.run("cat", f"/proc/{pid}/status").stdout.splitlines():
            if line.startswith("VmRSS:"):
                total += int(line.split()[1])
    return total / 1024
