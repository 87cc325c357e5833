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
from contextlib import contextmanager, suppress
from pathlib import Path

from weavemesh.api.client import AgentNotRunning
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import program_error
from weavemesh.containers.cni.frame import Answer, FrameError, decode_answer, encode_request
from weavemesh.containers.docker import engine_api
from weavemesh.containers.docker.engine_api import Container
from weavemesh.linux import container_host
from weavemesh.mesh.directory.names import SHORT_ID_CHARACTERS

CNI_SOCKET = "cni.sock"
REQUEST_TIMEOUT_S = 60.0
INSPECT_TIMEOUT_S = 20.0
NETNS_DIR = Path("/run/netns")
_PID_AND_NAME = "{{.State.Pid}} {{.Name}}"
ENGINES: dict[str, Callable[[str], list[str]]] = {
    "docker": lambda name: ["docker", "inspect", "--type=container", "-f", _PID_AND_NAME, name],
    "podman": lambda name: ["podman", "inspect", "--type=container", "-f", _PID_AND_NAME, name],
    "nerdctl": lambda name: ["nerdctl", "inspect", "-f", _PID_AND_NAME, name],
    "crictl": lambda name: ["crictl", "inspect", "-o", "go-template", "--template", "{{.info.pid}}", name],
}
"""For each container engine, builds the command that prints the PID of a container's init process, and its name."""

_UNKNOWN_CONTAINER = re.compile(r"(?i)no such (container|object)|not ?found")

_PID = re.compile(r"[0-9]{1,10}")
_SHORT_PREFIX = re.compile(rf"[0-9a-f]{{1,{SHORT_ID_CHARACTERS - 1}}}")
"""Matches a word that the engines also take for the beginning of an ID, although it may be a name such as `db`."""

_RECEIVE_BYTES = 65536


def container_id(container: Container | None, netns: int) -> str:
    return container.id if container else f"netns-{os.fstat(netns).st_ino}"


async def docker_container(word: str, netns: int | None) -> Container | None:
    """Return the Docker container that uses `netns`, or the one with the name or ID `word` if `netns` is None.

    Returns None if there is no such container or Docker is unreachable. Raises UserError if `word` stands for `netns`,
    but is also the name of a container that runs in another namespace.
    """
    try:
        named = None if "/" in word else await engine_api.inspect(word)
        if named and _is_mistaken(word, name=named.name):
            named = None
        if netns is None or (named and _has_netns(named, netns)):
            return named
        if named and named.netns:
            raise ambiguous(word, named)
        for listed in await engine_api.containers():
            container = await engine_api.inspect(listed.id)
            if container and _has_netns(container, netns):
                return container
    except (OSError, TimeoutError):
        pass
    return None


def ambiguous(word: str, container: Container) -> UserError:
    """Return the error for the name of a Docker container that also stands for another network namespace."""
    return UserError(
        f"{word!r} is the name of a Docker container, but also stands for another network namespace",
        remedy=f"write {container.id[:SHORT_ID_CHARACTERS]} for the container, or {_netns_path(word)} for the other",
    )


def _is_mistaken(word: str, *, name: str) -> bool:
    """Return whether an engine has found the container `name` only because its ID happens to begin with `word`."""
    return _SHORT_PREFIX.fullmatch(word) is not None and word != name.removeprefix("/")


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
    if word and (NETNS_DIR / word).exists():
        return NETNS_DIR / word
    if word in ("", "0"):
        raise UserError(
            f"{word!r} is not a process id, but what `inspect` prints for a container that does not run",
            remedy="start the container, and give its name",
        )
    if _PID.fullmatch(word):
        return Path(f"/proc/{word}/ns/net")
    return Path(f"/proc/{_container_pid(word)}/ns/net")


def _container_pid(container: str) -> int:
    """Return the PID of a container's init process. Raises UserError unless exactly one such container runs here."""
    if container_host.is_reachable() and (pid := _pid_on_container_host(container)):
        return pid
    installed = [name for name in ENGINES if shutil.which(name)]
    # Do not pass a name with a leading dash to a container engine such as Docker, which would parse it as an option.
    if container.startswith("-"):
        installed = []
    failures: list[str] = []
    found: dict[int, str] = {}
    for program in installed:
        # crictl knows only IDs, which no two engines share.
        if not (found and program == "crictl") and (pid := _ask_engine(program, container, failures)):
            found.setdefault(pid, program)
    if len(found) > 1:
        choices = " or ".join(f"{pid} for {program}" for pid, program in found.items())
        raise UserError(
            f"{' and '.join(found.values())} each run a container called {container!r}",
            remedy=f"write the process id instead: {choices}",
        )
    if found:
        return next(iter(found))
    # The container engines may have failed to find the container only because the user is not root.
    if os.geteuid() != 0:
        raise _not_root()
    engines = f", nor a running container of {' or '.join(installed)}" if installed else ""
    if container_host.is_reachable():
        engines = ", nor a running container"
    engines += "".join(f" ({failure})" for failure in failures)
    raise UserError(
        f"{container!r} is neither a network namespace nor a process id{engines}",
        remedy="give a path, a name of `ip netns`, a process id, or a container's name or "
        f"{SHORT_ID_CHARACTERS} characters of its ID",
    )


def _ask_engine(program: str, container: str, failures: list[str]) -> int | None:
    """Return the PID of a container that this engine runs, or None. If the engine fails, add that to `failures`."""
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
        return None
    if done.returncode != 0 and done.stderr and not _UNKNOWN_CONTAINER.search(done.stderr):
        failures.append(f"{program}: {program_error(done.stderr, status=done.returncode)}")
    printed = re.fullmatch(r"([1-9][0-9]*) ?(\S*)", done.stdout.strip()) if done.returncode == 0 else None
    return int(printed[1]) if printed and not _is_mistaken(container, name=printed[2]) else None


def _pid_on_container_host(container: str) -> int | None:
    pid = container_host.process_of(container)
    if pid and _SHORT_PREFIX.fullmatch(container):
        with suppress(ValueError, LookupError):
            name = json.loads(container_host.inspect(container) or "")[0]["Name"]
            return None if _is_mistaken(container, name=name) else pid
        return None
    return pid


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
