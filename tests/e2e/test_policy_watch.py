"""Denied connections are seen with names, and counted."""

import json
import socket
import subprocess
from contextlib import contextmanager

import pytest

from tests.toolkit.lab import BIN, running

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

POLICY = "policies: {database: {for: app=db, in: [{from: app=web, ports: tcp/5432}]}}"


@contextmanager
def watching(machine):
    """What `weavemesh policy watch --json` prints."""
    watch = machine.start(str(BIN / "weavemesh"), "policy", "watch", "--json", stdout=subprocess.PIPE)
    assert watch.stdout is not None
    with watch.stdout, running(watch):
        yield map(json.loads, watch.stdout)


def test_denied_connections_are_seen_and_counted(lab):
    machine = lab.machine("host")
    machine.weavemesh("secret", "--write")
    machine.weavemesh("up")
    (web, _), (tool, (tool4, tool6)), (db, (db4, db6)) = map(machine.add_container, ("web", "tool", "db"))
    machine.apply_policy(POLICY)
    with watching(machine) as denials:
        assert web.reaches(db4, 5432) and web.reaches(db6, 5432)
        for client, server in ((tool4, db4), (tool6, db6)):
            assert not tool.reaches(server, 5432, seconds=0.1)
            denial = next(denials)
            assert denial["client"] == {"address": client, "name": "tool", "is_device": False}
            assert denial["server"] == {"address": server, "name": "db", "is_device": False}
            assert (denial["protocol"], denial["port"], denial["direction"]) == ("tcp", 5432, "ingress")
            assert (denial["policies"], denial["dropped"]) == (["database"], True)
    assert machine.status()["policy"]["denied_ingress"] >= 2
    assert machine.status()["policy"]["denied_egress"] == 0

    # What the server still sends on a connection that is now forbidden belongs to this connection.
    with db.call(lambda: socket.create_server((db4, 5432))) as listener:
        near = web.call(lambda: socket.create_connection((db4, 5432)))
        far, _ = listener.accept()
        with near, far, watching(machine) as denials:
            machine.apply_policy(POLICY.replace("5432", "80"))
            far.send(b"late")
            denial = next(one for one in denials if one["client"]["name"] == "web")
            assert (denial["server"]["address"], denial["port"]) == (db4, 5432)

    machine.restart_agent("--policy", "observe")
    with watching(machine) as denials:
        assert tool.reaches(db4, 5432)
        assert next(denials)["dropped"] is False
