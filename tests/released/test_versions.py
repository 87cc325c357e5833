"""Real agents show each other's versions, and name the differences that matter."""

import shutil

import pytest

from tests.released import state
from tests.toolkit.agent import codes_of, wait_until_well
from tests.toolkit.lab import PROJECT, wait_until

pytestmark = [
    pytest.mark.long,
]


def source_called(version, folder):
    """The present source with another version."""
    for package in ("weavemesh", "gossip", "ipam_crdt"):
        shutil.copytree(PROJECT / package, folder / package)
    (folder / "weavemesh" / "version.txt").write_text(version)
    return str(folder)


def shown(machine):
    return [line.split()[-1] for line in machine.weavemesh("status", "peers", check=False).stdout.splitlines()[1:3]]


@pytest.mark.parametrize("old_source", ["0.1.0"], indirect=True)
def test_a_neighbouring_release_is_a_problem_only_for_what_it_lacks(pair, old_source, tmp_path):
    new, old = pair
    neighbour = "0.2.0.dev1234+g1a2b3c4.dirty"
    new.environment["PYTHONPATH"] = source_called(neighbour, tmp_path / "neighbour")
    old.environment["PYTHONPATH"] = str(old_source)
    old.weavemesh("up")
    new.weavemesh("up", "192.0.2.2")
    new.add_container("web", {f"label{number}": "yes" for number in range(65)})
    wait_until_well(new, old)
    assert shown(new) == [neighbour, "0.1.0"]
    assert [peer["version"] for peer in old.status()["peers"]] == ["0.1.0", neighbour]

    old.apply_policy(state.POLICIES)
    wait_until(lambda: codes_of(new) == ["host-too-old"], what="the old host to be named")

    old.weavemesh("stop")
    old.environment["PYTHONPATH"] = source_called("0.4.0", tmp_path / "later")
    old.weavemesh("up")
    wait_until(lambda: codes_of(new) == codes_of(old) == ["versions-apart"], what="both hosts to name the difference")
    assert shown(new) == [neighbour, "0.4.0"]
    assert new.weavemesh("status", check=False).returncode == 1
