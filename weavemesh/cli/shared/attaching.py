"""Resolves the network namespace for `attach` and `detach`, and sends CNI requests for it to the agent.

The requests are the same as those of a container runtime, so the agent checks, lists and cleans up these containers
like any other pod.
"""

import json
import os
import re
import shutil
import socket
import subprocess
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from weavemesh.api.client import AgentNotRunning
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import program_error
from weavemesh.containers.cni.frame import Answer, FrameError, decode_answer, encode_request
from weavemesh.containers.docker import engine_api
from weavemesh.containers.docker.engine_api import Container
from weavemesh.linux import container_host

CNI_SOCKET = "cni.sock"
REQUEST_TIMEOUT_S = 60.0
INSPECT_TIMEOUT_S = 20.0
NETNS_DIR = Path("/run/netns")
ENGINES: dict[str, Callable[[str], list[str]]] = {
    "docker": lambda name: ["docker", "inspect", "--type=container", "-f", "{{.State.Pid}}", name],
    "podman": lambda name: ["podman", "inspect", "--type=container", "-f", "{{.State.Pid}}", name],
    "nerdctl": lambda name: ["nerdctl", "inspect", "-f", "{{.State.Pid}}", name],
    "crictl": lambda name: ["crictl", "inspect", "-o", "go-template", "--template", "{{.info.pid}}", name],
}
"""For each container engine, builds the command that prints the PID of a container's init process."""

_UNKNOWN_CONTAINER = re.compile(r"(?i)no such (container|object)|not ?found")

_PID = re.compile(r"[1-9][0-9]{0,9}")

_RECEIVE_BYTES = 65536


def container_id(container: Container | None, netns: int) -> str:
    return container.id if container else f"netns-{os.fstat(netns).st_ino}"


async def docker_container(word: str, netns: int | None) -> Container | None:
    """Return the Docker container that uses `netns`, or the one with the name or ID `word` if `netns` is None.

    Returns None if there is no such container or Docker is unreachable.
    """
    try:
        named = None if "/" in word else await engine_api.inspect(word)
        if netns is None or (named and _has_netns(named, netns)):
            return named
        for listed in await engine_api.containers():
            container = await engine_api.inspect(listed.id)
            if container and _has_netns(container, netns):
                return container
    except (OSError, TimeoutError):
        pass
    return None


def _has_netns(container: Container, netns: int) -> bool:
    return container.netns is not None and os.path.samestat(container.netns.stat(), os.fstat(netns))


@contextmanager
def open_netns(word: str) -> Iterator[int]:
    """Open the network namespace of a path, an `ip netns` name, a PID or a container, and yield its descriptor."""
    path = _netns_path(word)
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


def is_container_name(word: str) -> bool:
    """Return whether the word is neither a path, nor a name of `ip netns`, nor a PID."""
    return not ("/" in word or (NETNS_DIR / word).exists() or _PID.fullmatch(word))


def _netns_path(word: str) -> Path:
    if "/" in word:
        return Path(word)
    if (NETNS_DIR / word).exists():
        return NETNS_DIR / word
    if _PID.fullmatch(word):
        return Path(f"/proc/{word}/ns/net")
    return Path(f"/proc/{_container_pid(word)}/ns/net")


def _container_pid(container: str) -> int:
    """Return the PID of a container's init process. Raises UserError if no engine on this host runs the container."""
    if container_host.is_reachable() and (pid := container_host.process_of(container)):
        return pid
    installed = [name for name in ENGINES if shutil.which(name)]
    # Do not pass a name with a leading dash to a container engine such as Docker, which would parse it as an option.
    if container.startswith("-"):
        installed = []
    failures = []
    for program in installed:
        try:
            done = subprocess.run(
                ENGINES[program](container),
                capture_output=True,
                text=True,
                errors="replace",
                timeout=INSPECT_TIMEOUT_S,
                check=False,
            )
        except (OSError, subprocess.SubprocessError) as error:
            failures.append(f"{program}: {getattr(error, 'strerror', None) or 'it does not answer'}")
            continue
        if done.returncode != 0 and done.stderr and not _UNKNOWN_CONTAINER.search(done.stderr):
            failures.append(f"{program}: {program_error(done.stderr, status=done.returncode)}")
        if done.returncode == 0 and re.fullmatch(r"[1-9][0-9]*", done.stdout.strip()):
            return int(done.stdout)
    # The container engines may have failed to find the container only because the user is not root.
    if os.geteuid() != 0:
        raise _not_root()
    engines = f", nor a running container of {' or '.join(installed)}" if installed else ""
    if container_host.is_reachable():
        engines = ", nor a running container"
    engines += "".join(f" ({failure})" for failure in failures)
    raise UserError(
        f"{container!r} is neither a network namespace nor a process id{engines}",
        remedy="give a path, a name of `ip netns`, a process id or a container",
    )


def _not_root() -> UserError:
    return UserError("only root can attach and detach", remedy="run it as root")


def send(run_dir: Path, call: tuple[Mapping[str, str], bytes], netns: int | None = None) -> Answer:
    """Send a CNI request to the agent, as a container runtime would, and return the response.

    Raises UserError if the agent is unreachable or the request fails.
    """
    path = run_dir / CNI_SOCKET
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
