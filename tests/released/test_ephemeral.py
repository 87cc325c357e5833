"""Ephemeral hosts are safe beside hosts of 0.5.0, which know nothing of them."""

import shlex

import pytest

from tests.toolkit.agent import (
    notes_of,
    restart_from,
    share_secret,
    wait_for_only,
    wait_until_connected,
    wait_until_well,
)
from tests.toolkit.lab import wait_until

pytestmark = [
    pytest.mark.long,
    pytest.mark.root,
    pytest.mark.timeout(900),
    pytest.mark.parametrize("old_source", ["0.5.0"], indirect=True),
]

EPHEMERAL = "--ephemeral", "--lease", "1m"


def owners_of(machine):
    return sorted(entry["nickname"] for entry in machine.status()["ipam"]["entries"])


def ephemeral_owners_of(machine):
    return [entry["nickname"] for entry in machine.status()["ipam"]["entries"] if entry["is_ephemeral"]]


def test_a_new_host_takes_over_what_an_old_one_gave_to_an_ephemeral_one(lab, old_source):
    old, worker, late, new = lab.lan("old", "worker", "late", "new")
    share_secret(old, worker, new)
    for machine in (old, late):
        machine.environment["PYTHONPATH"] = str(old_source)
    old.weavemesh("up")
    worker.weavemesh("up", "192.0.2.1", *EPHEMERAL)
    wait_until_connected(old.add_pod("db"), worker.add_pod("job"))
    assert "upgrade" in notes_of(worker)

    _, *line = shlex.split(worker.weavemesh("invite", "--ephemeral").stdout)
    refused = late.weavemesh(*line, check=False)
    assert refused.returncode == 2 and "--ephemeral" in refused.stderr
    line.remove("--ephemeral")
    late.weavemesh(*line)
    new.weavemesh("up", "192.0.2.1")
    wait_for_only("versions-apart", old, worker, late, new)
    wait_until(lambda: "upgrade" not in notes_of(worker), what="the note to end")

    lab.power_off(worker)
    for machine in (new, old, late):
        wait_until(lambda: owners_of(machine) == ["late", "new", "old"], what="the takeover", seconds=300)  # noqa: B023
    late.weavemesh("forget", "192.0.2.2")
    wait_for_only("versions-apart", old, late, new)


def test_status_promises_no_takeover_while_all_permanent_hosts_are_old(lab, old_source):
    old, worker, vanishing = lab.lan("old", "worker", "vanishing")
    share_secret(old, worker, vanishing)
    old.environment["PYTHONPATH"] = str(old_source)
    old.weavemesh("up")
    for machine in (worker, vanishing):
        machine.weavemesh("up", "192.0.2.1", *EPHEMERAL)
    wait_for_only("versions-apart", worker)
    lab.power_off(vanishing)
    wait_until(lambda: worker.status()["ipam"]["gone"], what="the removal")
    # The release is no longer adjacent, so `status` exits with 1.
    ipam = worker.weavemesh("status", "ipam", check=False).stdout
    assert "stay reserved until a permanent host is upgraded" in ipam
    old.weavemesh("stop")
    del old.environment["PYTHONPATH"]
    old.weavemesh("up")
    wait_until(lambda: owners_of(old) == ["old", "worker"], what="the takeover after the upgrade", seconds=300)
    wait_until_well(old, worker)


def test_an_ephemeral_host_is_permanent_after_a_downgrade(pair, old_source):
    server, worker = pair
    server.weavemesh("up")
    worker.weavemesh("up", "192.0.2.1", *EPHEMERAL)
    pods = server.add_pod("db"), worker.add_pod("job")
    assert ephemeral_owners_of(server) == [worker.name]
    restart_from(worker, old_source)
    wait_until(lambda: not ephemeral_owners_of(server), what="the host to be permanent")
    wait_until_connected(*pods)

    worker.weavemesh("stop")
    del worker.environment["PYTHONPATH"]
    worker.weavemesh("up", *EPHEMERAL)
    wait_until(lambda: ephemeral_owners_of(server) == [worker.name], what="the host to be ephemeral again")
    wait_until_connected(*pods)
    wait_until_well(*pair)
