"""Runs a real Kubernetes cluster on this machine.

    python -m tests.kubernetes install                     install Kubernetes from conda-forge, and Debian's packages
    python -m tests.kubernetes up [N] [OPTION ...]         start a cluster of N nodes (default: 3); see `up --help`
    python -m tests.kubernetes kubectl ARGUMENT ...        run kubectl as the administrator
    python -m tests.kubernetes enter MACHINE [COMMAND ...] run a command or a shell on a node (n1 …) or on `control`
    python -m tests.kubernetes manifest [OPTION ...]       `weavemesh manifest` with a secret and the image in dist/
    python -m tests.kubernetes down                        stop the cluster and remove everything

The nodes are NotReady until they have a network. To run several clusters, give each a name in the environment variable
WEAVEMESH_CLUSTER.
"""

import argparse
import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from typing import get_args

import msgspec

from tests.kubernetes.bridge import install_bridge
from tests.kubernetes.clouds import TWO_CLOUDS
from tests.kubernetes.cluster import Cluster, sweep
from tests.kubernetes.emulated import emulated_node
from tests.kubernetes.folder import PROJECT, clusters_folder
from tests.kubernetes.image import ImageMissing, project_image
from tests.kubernetes.installer import INSTALLERS, ProxyMode
from tests.kubernetes.node import is_running
from tests.kubernetes.product import manifest_with_secret
from tests.kubernetes.programs import install_programs
from tests.toolkit.lab import LabError, Machine, wait_until

NAME = f"wm{os.environ.get('WEAVEMESH_CLUSTER', 'kube')}"
UP_S = 600.0
_VERBATIM = ("kubectl", "enter", "manifest")
"""Commands whose arguments are passed on to another program."""


class State(msgspec.Struct, frozen=True):
    """What other processes need to know about the running cluster."""

    keeper: int
    machines: dict[str, int]
    kubectl: list[str]


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.kubernetes", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    verbs = parser.add_subparsers(dest="verb", required=True, metavar="VERB")
    verbs.add_parser("install")
    for verb in ("up", "keep"):
        add = verbs.add_parser(verb).add_argument
        add("nodes", nargs="?", type=int, default=3)
        add("--installer", choices=INSTALLERS, default="kubeadm", help="kubeadm runs; the others are imitated")
        add("--proxy-mode", choices=get_args(ProxyMode), default="iptables", help="the mode of kube-proxy")
        add("--masquerade-all", action="store_true", help="pass this option to kube-proxy")
        add("--two-clouds", action="store_true", help="put n1, n3, ... behind 1:1 NATs, and n2, n4, ... behind one NAT")
        add("--bridge", action="store_true", help="give the nodes a plain bridge as their network")
        add("--emulated", action="store_true", help="add a node with its own kernel; this needs `--installer plain`")
    for verb in _VERBATIM:
        verbs.add_parser(verb, add_help=False)
    verbs.add_parser("down")
    words = sys.argv[1:]
    verbatim = words[1:] if words[:1] and words[0] in _VERBATIM else []
    options = parser.parse_args(words[:1] if verbatim else words)
    options.words = verbatim
    try:
        return _run(options)
    except (LabError, ImageMissing) as error:
        print(f"tests.kubernetes: {error}", file=sys.stderr)
        return 1


def _run(options: argparse.Namespace) -> int:
    match options.verb:
        case "install":
            install_programs(_say)
        case "up":
            return _up()
        case "keep":
            _keep(options)
        case "kubectl":
            state = _state()
            command = [*state.kubectl, *options.words]
            _become(Machine("control", state.machines["control"]).command(*command))
        case "enter":
            machines = _state().machines
            name, *command = options.words or [""]
            if name not in machines:
                raise LabError(f"there is no machine {name}; the machines are {', '.join(machines)}")
            _become(Machine(name, machines[name]).command(*(command or [os.environ.get("SHELL", "sh")])))
        case "manifest":
            print(manifest_with_secret(*options.words))
        case _:
            _down()
    return 0


def _say(text: str) -> None:
    print(f"kubernetes: {text}", file=sys.stderr, flush=True)


def _up() -> int:
    """Start the process that owns the cluster, and wait until the cluster runs."""
    began = time.monotonic()
    if _keeper() is not None:
        raise LabError("a cluster already runs; stop it with `down`")
    _state_file().unlink(missing_ok=True)
    log = clusters_folder() / f"{NAME}.log"
    install_programs(_say)
    with log.open("w") as stream:
        process = subprocess.Popen(
            [sys.executable, "-m", "tests.kubernetes", "keep", *sys.argv[2:]],
            cwd=PROJECT,
            stdin=subprocess.DEVNULL,
            stdout=stream,
            stderr=stream,
            start_new_session=True,
        )
    shown = 0

    def is_up() -> bool:
        nonlocal shown
        text = log.read_text()
        print(text[shown:], end="", flush=True)
        shown = len(text)
        if process.poll() is not None:
            raise LabError("the cluster did not start")
        return _state_file().exists()

    wait_until(is_up, seconds=UP_S, what="the cluster")
    print(f"up after {time.monotonic() - began:.1f} s; `python -m tests.kubernetes down` ends it")
    return 0


def _keep(options: argparse.Namespace) -> None:
    """Run the cluster until this process is ended."""
    began = time.monotonic()

    def say(text: str) -> None:
        print(f"[{time.monotonic() - began:5.1f} s] {text}", flush=True)

    signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
    try:
        images = [project_image()]
    except ImageMissing as error:
        say(f"without the project's image: {error}")
        images = []
    clouds = TWO_CLOUDS if options.two_clouds else None
    installer = replace(
        INSTALLERS[options.installer], proxy_mode=options.proxy_mode, masquerade_all=options.masquerade_all
    )
    cluster = Cluster(options.nodes, name=NAME, images=images, clouds=clouds, installer=installer, say=say)
    with cluster, ExitStack() as stack:
        if options.bridge:
            install_bridge(cluster)
        if options.emulated:
            node = stack.enter_context(emulated_node(cluster, f"n{options.nodes + 1}"))
            say(f"{node.name} is booting; its console is {node.console}")
        machines = {"control": cluster.control.machine, **{node.name: node.machine for node in cluster.nodes.values()}}
        machines |= {cloud.router.name: cloud.router for cloud in cluster.clouds if cloud}
        state = State(
            keeper=os.getpid(),
            machines={name: machine.init_pid for name, machine in machines.items()},
            kubectl=cluster.control.kubectl_command(),
        )
        new = _state_file().with_suffix(".new")
        new.write_bytes(msgspec.json.encode(state))
        new.rename(_state_file())
        try:
            while True:
                signal.pause()
        finally:
            _state_file().unlink(missing_ok=True)


def _down() -> None:
    keeper = _keeper()
    if keeper is not None:
        os.kill(keeper, signal.SIGTERM)
        wait_until(lambda: not is_running(keeper), seconds=60, what="the cluster to end")
    _state_file().unlink(missing_ok=True)
    sweep(NAME)


def _keeper() -> int | None:
    """The process that owns the cluster; None if no cluster runs."""
    try:
        pid = msgspec.json.decode(_state_file().read_bytes(), type=State).keeper
        words = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
    except OSError:
        return None
    return pid if b"tests.kubernetes" in words and is_running(pid) else None


def _state() -> State:
    """The running cluster. LabError if there is none."""
    if _keeper() is None:
        raise LabError("no cluster runs; start one with `python -m tests.kubernetes up`")
    return msgspec.json.decode(_state_file().read_bytes(), type=State)


def _state_file() -> Path:
    return clusters_folder() / f"{NAME}.json"


def _become(command: list[str]) -> None:
    os.execvp(command[0], command)


if __name__ == "__main__":
    sys.exit(main())
