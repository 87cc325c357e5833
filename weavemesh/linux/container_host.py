"""Lets a command that runs in a container ask its host to start or stop the agent, or to look up other containers.

The wrapper script that launched the command (deploy/containers/weavemesh-command.sh) reads one-line requests from a
named pipe. It responds on a second pipe with an exit status, a newline, the output and a NUL byte. All calls block.
"""

import os
from pathlib import Path
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import program_error

PIPES_VARIABLE: Final = "WEAVEMESH_HOST_PIPES"
"""Environment variable that names the directory of the two pipes over which a weavemesh command in a container talks to
the shell script that launched it on the host.
"""


def is_reachable() -> bool:
    """Return whether this process was launched in a container by `weavemesh-command.sh`, which runs on the host and
    executes requests there.
    """
    return bool(os.environ.get(PIPES_VARIABLE))


def start_agent() -> None:
    """Start the agent's container without waiting for the agent. Raises UserError if it does not start."""
    status, output = _request("start")
    if status != 0:
        raise UserError(
            f"the agent's container does not start: {program_error(output, status=status)}",
            remedy="set it up as in docs/guides/container-hosts.md",
        )


def stop_agent() -> None:
    """Stop the agent's container and wait for it to exit; it will not be restarted. Raises UserError on failure."""
    status, output = _request("stop")
    if status != 0 and "no such container" not in output.lower():
        raise UserError(
            f"the agent's container does not stop: {program_error(output, status=status)}",
            remedy="see the log of Docker or podman",
        )


def process_of(container: str) -> int | None:
    """Return the PID of a container's init process, or None if the container is not running.

    Raises UserError if the request cannot be sent to the host.
    """
    if not container.isprintable():
        return None
    status, output = _request(f"pid {container}")
    return (int(output) or None) if status == 0 and output.isdigit() else None


def inspect(container: str) -> str | None:
    """Return the engine's description of a container in JSON, or None if there is none.

    Raises UserError if the request cannot be sent to the host.
    """
    if not container.isprintable():
        return None
    status, output = _request(f"inspect {container}")
    return output if status == 0 else None


def _request(request: str) -> tuple[int, str]:
    directory = Path(os.environ[PIPES_VARIABLE])
    try:
        # Open the response pipe read-write, so that the open does not block and reads wait for the host's response.
        with open(directory / "answer", "r+b", buffering=0) as pipe:
            (directory / "request").write_text(f"{request}\n")
            response = b""
            while not response.endswith(b"\0"):
                response += pipe.read(4096)
    except OSError as error:
        raise UserError(f"the request to the host failed: {error}", remedy="run the command again") from error
    status, _, output = response[:-1].decode(errors="replace").partition("\n")
    return int(status), output
