"""`weavemesh expose`, `hide`, `attach`, `detach` and `ps`: addresses for this host, and for containers without CNI.

`attach` and `detach` send CNI requests to the agent, as a container runtime does. So the agent checks, shows and cleans
up these containers like any pod.
"""

import argparse
import asyncio
import json
import os
import re
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import compress
from pathlib import Path

from tabulate import tabulate

from weavemesh.api.client import AgentNotRunning, ApiClient
from weavemesh.api.requests import READY
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable, program_error
from weavemesh.cli.output import agent_of, print_json, print_note, print_sentences, run_dir
from weavemesh.cni.frame import Answer, FrameError, decode_answer, encode_request
from weavemesh.cni.manual_attachment import NETWORK, NETWORK_WITH_DEFAULT_ROUTE, NETWORKS, Attachment
from weavemesh.directory.model import usable_labels
from weavemesh.directory.requests import ask_names, names_called
from weavemesh.docker import engine_api
from weavemesh.docker.engine_api import Container
from weavemesh.pods.model import short_container_id
from weavemesh.pods.requests import EXPOSE, HIDE, ExposeRequest, PodStatus
from weavemesh.status.explain import domain_of
from weavemesh.status.requests import BRIEF, STATUS

CNI_SOCKET = "cni.sock"
REQUEST_TIMEOUT_S = 60.0
INSPECT_TIMEOUT_S = 20.0
NETNS_FOLDER = Path("/run/netns")
ENGINES: dict[str, Callable[[str], list[str]]] = {
    "docker": lambda name: ["docker", "inspect", "--type=container", "-f", "{{.State.Pid}}", name],
    "podman": lambda name: ["podman", "inspect", "--type=container", "-f", "{{.State.Pid}}", name],
    "nerdctl": lambda name: ["nerdctl", "inspect", "-f", "{{.State.Pid}}", name],
    "crictl": lambda name: ["crictl", "inspect", "-o", "go-template", "--template", "{{.info.pid}}", name],
}
"""Programs that print the id of a container's first process."""

_UNKNOWN_CONTAINER = re.compile(r"(?i)no such (container|object)|not ?found")

_RECEIVE_BYTES = 65536


def expose(arguments: argparse.Namespace) -> int:
    """Give this host an address in the mesh, and print it. If it already has one, print that."""
    answer = agent_of(arguments).ask(EXPOSE, ExposeRequest(address=arguments.address))
    print_json(answer) if arguments.json else print("\n".join(answer.addresses))
    return 0


def hide(arguments: argparse.Namespace) -> int:
    """Remove the address that `expose` added."""
    changed = agent_of(arguments).ask(HIDE)
    print_sentences(changed.sentences or ("this host was not exposed",), as_json=arguments.json)
    return 0


def attach(arguments: argparse.Namespace) -> int:
    """Create an interface to the mesh in a network namespace, and print its addresses."""
    network = NETWORK_WITH_DEFAULT_ROUTE if arguments.default_route else NETWORK
    with _opened(arguments.netns) as netns:
        container = asyncio.run(_docker_container(arguments.netns, netns))
        attachment = Attachment(network, _container_id(container, netns), arguments.ifname)
        label = arguments.name or (container.name if container else arguments.netns)
        path = f"/proc/{os.getpid()}/fd/{netns}"
        labels = usable_labels(container.config.labels or {}) if container else {}
        labels |= dict(arguments.label)
        call = attachment.call("ADD", netns=path, label=label, labels=labels, address=arguments.address)
        with suppress(UserError):  # only the API tells of an older agent, which would ignore what it does not know
            agent_of(arguments, timeout_s=0).ask(READY)
        answer = _request(arguments, call, netns)
    result = json.loads(answer.stdout)
    addresses = [entry["address"].partition("/")[0] for entry in result["ips"]]
    print_json({"addresses": addresses}) if arguments.json else print("\n".join(addresses))
    return 0


def detach(arguments: argparse.Namespace) -> int:
    """Remove the interface. It is no error if there is none."""
    container = asyncio.run(_docker_container(arguments.netns, None))
    if container and container.netns is None:  # a stopped container keeps its address
        container_id = container.id
    else:
        with _opened(arguments.netns) as netns:
            container_id = _container_id(asyncio.run(_docker_container(arguments.netns, netns)), netns)
    for network in NETWORKS:
        _request(arguments, Attachment(network, container_id, arguments.ifname).call("DEL"))
    print_sentences([f"{arguments.netns} is detached"], as_json=arguments.json)
    return 0


def ps(arguments: argparse.Namespace) -> int:
    """List the pods and containers of this host; with words, only those that contain one of the words."""
    if arguments.all:
        return _ps_all(arguments)
    client = agent_of(arguments)
    words = arguments.words
    named = _addresses(client, words)
    shown = [
        pod
        for pod in client.ask(STATUS, BRIEF).pods
        if not words or pod.addresses[0] in named or any(_matches(pod, word) for word in words)
    ]
    if arguments.json:
        print_json(shown)
        return 0
    rows = [[short_container_id(pod.ident), pod.pod or "-", *(*pod.addresses, "")[:2]] for pod in shown]
    if rows:
        print(tabulate(rows, headers=["CONTAINER", "POD", "IPV4", "IPV6"], tablefmt="plain", disable_numparse=True))
    else:
        _note_none("no pod or container of this host", arguments.words, "`weavemesh ps --all` lists the whole mesh")
    return 0


def _ps_all(arguments: argparse.Namespace) -> int:
    """List what runs in the whole mesh."""
    client = agent_of(arguments)
    names, words = ask_names(client), arguments.words
    named = _addresses(client, words)
    rows = [
        (
            f"{one.namespace}/{one.name}" if one.namespace else one.name,
            one.kind,
            one.nickname or one.peer,
            *(*one.addresses, "")[:2],
            ",".join(f"{key}={value}" for key, value in one.labels.items()),
        )
        for one in names
    ]
    shown = [not words or row[3] in named or any(word in " ".join(row) for word in words) for row in rows]
    if arguments.json:
        print_json(list(compress(names, shown)))
    elif any(shown):
        table = [[printable(text) for text in row] for row in compress(rows, shown)]
        print(
            tabulate(
                table,
                headers=["NAME", "KIND", "HOST", "IPV4", "IPV6", "LABELS"],
                tablefmt="plain",
                disable_numparse=True,
            )
        )
    else:
        _note_none("no host, pod or container", arguments.words, "`weavemesh status` shows whether hosts are missing")
    return 0


def _addresses(client: ApiClient, words: Sequence[str]) -> set[str]:
    """The IPv4 addresses of those words that are names in the mesh."""
    if not words:
        return set()
    names, domain = ask_names(client, *words), domain_of(client.ask(STATUS, BRIEF))
    return {one.addresses[0] for word in words for one in names_called(names, word, domain=domain)}


def _note_none(subject: str, words: Sequence[str], hint: str) -> None:
    print_note(f"{subject} {'matches ' + ' or '.join(map(repr, words)) if words else 'is in the mesh'}; {hint}")


def _matches(pod: PodStatus, word: str) -> bool:
    return word in pod.ident or word in (pod.pod or "") or word in pod.addresses


def _container_id(container: Container | None, netns: int) -> str:
    return container.id if container else f"netns-{os.fstat(netns).st_ino}"


async def _docker_container(word: str, netns: int | None) -> Container | None:
    """The Docker container with this namespace, or with this name or id if `netns` is None. None without Docker."""
    try:
        named = None if "/" in word else await engine_api.inspect(word)
        if netns is None or (named and _has_netns(named, netns)):
            return named
        for listed in await engine_api.containers():
            found = await engine_api.inspect(listed.id)
            if found and _has_netns(found, netns):
                return found
    except (OSError, TimeoutError):
        pass
    return None


def _has_netns(container: Container, netns: int) -> bool:
    return container.netns is not None and os.path.samestat(container.netns.stat(), os.fstat(netns))


@contextmanager
def _opened(word: str) -> Iterator[int]:
    """A descriptor of the network namespace that a path, a name, a process id or a container stands for."""
    path = _path_of(word)
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC | os.O_NONBLOCK)
    except OSError as error:
        if isinstance(error, PermissionError):
            raise _not_root() from error
        raise UserError(
            f"{path} cannot be opened ({error.strerror})",
            remedy="name an existing network namespace, process or container",
        ) from error
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _path_of(word: str) -> Path:
    if "/" in word:
        return Path(word)
    if (NETNS_FOLDER / word).exists():
        return NETNS_FOLDER / word
    if re.fullmatch(r"[1-9][0-9]{0,9}", word):
        return Path(f"/proc/{word}/ns/net")
    return Path(f"/proc/{_process_of(word)}/ns/net")


def _process_of(container: str) -> int:
    """The id of a container's first process, from one of the container engines on this host. UserError."""
    installed = [name for name in ENGINES if shutil.which(name)]
    if container.startswith("-"):  # the engines would read it as an option
        installed = []
    failures = []
    for program in installed:
        try:
            done = subprocess.run(
                ENGINES[program](container), capture_output=True, text=True, timeout=INSPECT_TIMEOUT_S, check=False
            )
        except (OSError, subprocess.SubprocessError) as error:
            failures.append(f"{program}: {getattr(error, 'strerror', None) or 'it does not answer'}")
            continue
        if done.returncode != 0 and done.stderr and not _UNKNOWN_CONTAINER.search(done.stderr):
            failures.append(f"{program}: {program_error(done.stderr, status=done.returncode)}")
        if done.returncode == 0 and re.fullmatch(r"[1-9][0-9]*", done.stdout.strip()):
            return int(done.stdout)
    if os.geteuid() != 0:  # the engines may have refused to answer
        raise _not_root()
    engines = f", nor a running container of {' or '.join(installed)}" if installed else ""
    engines += "".join(f" ({failure})" for failure in failures)
    raise UserError(
        f"{container!r} is neither a network namespace nor a process id{engines}",
        remedy="give a path, a name of `ip netns`, a process id or a container",
    )


def _not_root() -> UserError:
    return UserError("only root can attach and detach", remedy="run it as root")


def _request(arguments: argparse.Namespace, call: tuple[Mapping[str, str], bytes], netns: int | None = None) -> Answer:
    """Send a CNI request to the agent, as a container runtime does. UserError if it fails."""
    path = run_dir(arguments) / CNI_SOCKET
    request = encode_request(*call, has_netns=netns is not None)
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.settimeout(REQUEST_TIMEOUT_S)
            connection.connect(os.fspath(path))
            socket.send_fds(connection, [request], [] if netns is None else [netns])
            frame = b""
            while (answer := decode_answer(frame)) is None:
                chunk = connection.recv(_RECEIVE_BYTES)
                if not chunk:
                    raise FrameError("the agent stopped before it answered")
                frame += chunk
    except (FileNotFoundError, NotADirectoryError, ConnectionRefusedError) as error:
        raise AgentNotRunning(path) from error
    except PermissionError as error:
        raise _not_root() from error
    except (OSError, FrameError) as error:
        raise UserError(f"the agent did not answer: {error}", remedy="see `weavemesh status`") from error
    if answer.status != 0:
        failure = json.loads(answer.stdout)
        raise UserError(failure["msg"], remedy=failure.get("details") or "see the agent's log")
    return answer
