"""A query has the same outcome with and without the server, which runs nothing but the known queries."""

import asyncio
import os
from contextlib import aclosing, asynccontextmanager

import pytest

from tests.toolkit.waiting import until
from weavemesh.base.unix_socket import listen_privately
from weavemesh.containers.podman import queries, query_server

ID = "ab" * 32
PODMAN = """#!/bin/sh
case $1 in
container) printf '["%s"]' "$3"; echo "Error: no such container" >&2; exit 125 ;;
ps) echo "Error: database is locked" >&2; exit 125 ;;
pod) echo "a warning" >&2; echo [] ;;
events) echo $$; exec sleep 600 ;;
esac
"""


@pytest.fixture(params=["direct", "sandboxed"])
def podman(request, tmp_path, monkeypatch):
    (program := tmp_path / "podman").write_text(PODMAN)
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(queries, "SOCKET", "podman.sock")
    monkeypatch.setattr(os, "access", lambda *_: request.param == "direct")

    @asynccontextmanager
    async def served():
        with listen_privately(type(tmp_path)(queries.SOCKET)) as listener:
            async with asyncio.TaskGroup() as group:
                server = group.create_task(query_server.serve(listener))
                yield
                server.cancel()

    return served


async def test_output_and_errors_arrive(podman):
    async with podman():
        assert await queries.ask(list[str], "pods") == []
        assert await queries.ask(list[str], "inspect", ID) == [ID]
        with pytest.raises(queries.QueryFailed, match="database is locked"):
            await queries.ask(list[str], "list")


@pytest.mark.parametrize("words", [("run", ID), ("inspect", "--root=/tmp"), ("inspect", "web")])
async def test_other_commands_and_options_are_refused(podman, words):
    async with podman():
        with pytest.raises(queries.QueryFailed, match="invalid"):
            await queries.ask(list[str], *words)


async def test_the_command_ends_with_its_reader(podman):
    async with podman():
        async with aclosing(queries.lines("events")) as lines:
            process = f"/proc/{int(await anext(lines))}"
        await until(lambda: not os.path.exists(process))
