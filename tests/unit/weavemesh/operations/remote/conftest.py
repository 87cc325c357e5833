"""Fixtures that provide hosts with sample agents, and a fake ssh that reaches them."""

import asyncio
import os
import shlex
import threading
from contextlib import AsyncExitStack

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.local_api import serving
from tests.unit.weavemesh.program import PROJECT
from tests.unit.weavemesh.sample import SampleAgent, sound_report
from weavemesh.cli.main import main
from weavemesh.operations.remote import client, hosts, ssh

PROGRAMS = {
    "ssh": """
echo "$*" >>"$FOLDER/logins"
while [ "$1" != -- ]; do shift; done
export WEAVEMESH_RUN_DIR="$FOLDER/${2#*@}"
[ -d "$WEAVEMESH_RUN_DIR" ] || { echo "ssh: Could not resolve hostname $2" >&2; exit 255; }
[ -f "$WEAVEMESH_RUN_DIR/login" ] && . "$WEAVEMESH_RUN_DIR/login"
exec sh -c "$3"
""",
    "sudo": 'shift; exec "$@"',
}


class Mesh:
    """The agents of n1, n2 and n3. Commands run as if on a laptop, unless `run` is given a host."""

    def __init__(self, folder, capsys):
        self.folder, self._capsys = folder, capsys
        self.agents = {peer.nickname: SampleAgent(state=self._report_of(peer)) for peer in sound_report().peers}

    @staticmethod
    def _report_of(own):
        report = sound_report()
        peers = tuple(replace(peer, ourselves=peer.name == own.name) for peer in report.peers)
        return replace(report, peers=peers, agent=replace(report.agent, name=own.name, nickname=own.nickname))

    def run(self, line, *, on="laptop"):
        """Run weavemesh, and return its exit status, standard output and standard error."""
        os.environ["WEAVEMESH_RUN_DIR"] = str(self.folder / on)
        return main(shlex.split(line)), *self._capsys.readouterr()

    def login_script(self, host, script):
        (self.folder / host).mkdir(exist_ok=True)
        (self.folder / host / "login").write_text(script)

    def logins(self):
        """Return the arguments of each ssh invocation."""
        return [line.split() for line in (self.folder / "logins").read_text().splitlines()]

    def destinations(self):
        return sorted(words[words.index("--") + 1] for words in self.logins())


@pytest.fixture
def mesh(tmp_path_factory, monkeypatch, capsys, preloaded_weavemesh):
    # Use a short directory name, because the path of a Unix socket is limited in length.
    folder = tmp_path_factory.mktemp("mesh")
    (folder / "bin").mkdir()
    weavemesh = f'cd {shlex.quote(str(PROJECT))} && exec {shlex.join(preloaded_weavemesh)} "$@"'
    for name, script in {**PROGRAMS, "weavemesh": weavemesh}.items():
        (folder / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (folder / "bin" / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{folder}/bin:{os.environ['PATH']}")
    monkeypatch.setenv("FOLDER", str(folder))
    monkeypatch.setenv("WEAVEMESH_RUN_DIR", str(folder / "laptop"))
    monkeypatch.delenv(ssh.VARIABLE, raising=False)
    # Allow extra time, because the machine may be slow.
    monkeypatch.setattr(ssh, "START_S", 10 * client.START_S)
    monkeypatch.setattr(hosts, "SLOW_S", 10 * client.START_S)
    mesh, stack, loop = Mesh(folder, capsys), AsyncExitStack(), asyncio.new_event_loop()
    listening, finished = threading.Event(), asyncio.Event()

    async def serve():
        async with stack:
            for name, agent in mesh.agents.items():
                (folder / name).mkdir()
                await stack.enter_async_context(serving(folder / name, agent))
            listening.set()
            await finished.wait()

    thread = threading.Thread(target=loop.run_until_complete, args=[serve()], daemon=True)
    thread.start()
    assert listening.wait(60)
    yield mesh
    loop.call_soon_threadsafe(finished.set)
    thread.join()
    loop.close()
