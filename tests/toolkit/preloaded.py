"""Runs `weavemesh` commands in forks of a process that has already imported the program.

Tests of `--on` and of the kubectl plugin start `weavemesh stdio` for each host, and nearly all of its time goes into
imports. They cannot call it in their own process, because it owns its standard streams and ends with `os._exit`.
So a small client stands in for the command, much as ssh does: it hands its arguments, environment and streams to a
server, which runs the real `main` in a fork.
"""

import importlib
import json
import multiprocessing.connection
import os
import socket
import socketserver
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from weavemesh.cli.main import main

_CALL_BYTES_MAX = 200_000
_CLIENT = """
import json, os, socket, sys
server = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
server.connect(sys.argv[1])
call = {"words": sys.argv[2:], "environment": dict(os.environ), "directory": os.getcwd()}
socket.send_fds(server, [json.dumps(call).encode()], [0, 1, 2])
os._exit(int(server.recv(16)))
"""


@contextmanager
def preloaded_command(folder: Path) -> Iterator[list[str]]:
    """Run the server during the block. Yield the words that replace `weavemesh` in a command line."""
    socket_path = str(folder / "socket")
    command = [sys.executable, "-X", "utf8", "-m", __name__, socket_path]
    with subprocess.Popen(command, cwd=Path(__file__).parents[2], stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout.readline() == b"listening\n"
            yield [sys.executable, "-I", "-S", "-c", _CLIENT, socket_path]
        finally:
            server.terminate()


class _Server(socketserver.ForkingMixIn, socketserver.UnixStreamServer):
    socket_type = socket.SOCK_SEQPACKET
    request_queue_size = 64


class _Handler(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        """Run one command, and send its exit status to the client. If the client is killed, so is the command."""
        message, streams, _, _ = socket.recv_fds(self.request, _CALL_BYTES_MAX, 3)
        process = multiprocessing.get_context("fork").Process(target=_run, args=[streams], kwargs=json.loads(message))
        process.start()
        if process.sentinel not in multiprocessing.connection.wait([process.sentinel, self.request]):
            process.kill()
        process.join()
        with suppress(ConnectionError):
            self.request.send(str(process.exitcode).encode())


def _run(streams: list[int], *, words: list[str], environment: dict[str, str], directory: str) -> None:
    for number, stream in enumerate(streams):
        os.dup2(stream, number)
        os.close(stream)
    # multiprocessing has replaced the standard input.
    sys.stdin = os.fdopen(0)
    os.environ.clear()
    os.environ.update(environment)
    os.chdir(directory)
    sys.exit(main(words))


def _serve(socket_path: str) -> None:
    # The program imports the module of a command only when that command runs.
    importlib.import_module("weavemesh.cli.stdio")
    importlib.import_module("multiprocessing.popen_fork")
    with _Server(socket_path, _Handler) as server:
        print("listening", flush=True)  # noqa: T201
        server.serve_forever()


if __name__ == "__main__":
    _serve(sys.argv[1])
