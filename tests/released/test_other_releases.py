"""After an upgrade or a downgrade, commands meet the agent of another release, and the agent meets its files."""

import json
import re
from collections.abc import Callable

import pytest

from tests.released import offers, state
from tests.released.record import FOLDER, neighbour, snapshot
from tests.toolkit.agent import file_of, wait_until_well
from weavemesh.base.state_directory import seal, unseal

pytestmark = [pytest.mark.long, pytest.mark.root]


def _newer_seal(content):
    return content.replace(b"weavemesh-state 1 ", b"weavemesh-state 2 ", 1)


def _other_content(_):
    return seal(b"7")


NEWER: list[tuple[str, Callable[[bytes], bytes]]] = [
    *((name, _newer_seal) for name in ("epoch", "ipv6-range", "ring", "relay", "names", "policies", "mirrors")),
    *((name, _other_content) for name in ("names", "policies", "mirrors", "delegated")),
    *((name, lambda _: _newer_seal(seal(b""))) for name in ("delegated", "state-folder")),
    ("ring", lambda content: seal(unseal(content).replace(b"ring 3", b"ring 4"))),
    ("ring", lambda _: seal(b"weavemesh vote 3\n")),
    ("policies", lambda content: seal(unseal(content).replace(b'"for":', b'"when":"daytime","for":'))),
    ("identity.key", lambda content: content.replace(b"key 1", b"key 2")),
    ("wireguard.key", lambda content: content.replace(b"key 1", b"key 2")),
    ("last-options.json", lambda _: b'{"format": 2, "options": []}'),
]


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_a_file_of_a_newer_release_stops_the_start_and_nothing_is_lost(lab):
    one, _ = state.hosts(lab)
    state.restore(FOLDER / neighbour() / "state", one)
    folder = file_of(one, state.STATE)
    options = json.loads((folder / "last-options.json").read_text())
    options["options"]["of_a_newer_release"] = True
    (folder / "last-options.json").write_text(json.dumps(options))

    def stored():
        # Each start counts itself, also in the guard, and copies options that were edited.
        changing = ("lock", "epoch", "epoch.copy", "guard", "guard.copy", "last-options.json.copy")
        changing += ("guard.boot", "guard.boot.copy")
        return {path.name: path.read_bytes() for path in folder.iterdir() if path.name not in changing}

    for name, change in NEWER:
        path = folder / name
        original = path.read_bytes() if path.exists() else b""
        path.touch(mode=0o600)
        path.write_bytes(change(original))
        before = stored(), path.read_bytes()
        refused = one.weavemesh("up", "--foreground", check=False).stderr
        assert re.search(f"{name} was written by a newer weavemesh .*; install that release again", refused), refused
        assert "reset" not in refused
        assert (stored(), path.read_bytes()) == before
        path.write_bytes(original) if original else path.unlink()

    (folder / "mesh").write_bytes(_newer_seal((folder / "mesh").read_bytes()))  # only a cache
    one.weavemesh("up")


@pytest.mark.slow
@pytest.mark.timeout(600)
@pytest.mark.parametrize("old", ["agent", "command"])
@pytest.mark.parametrize("old_source", [neighbour()], indirect=True)
def test_each_command_works_with_the_agent_of_the_adjacent_release(lab, old, old_source):
    one, _ = state.start(lab, FOLDER / neighbour() / "state")
    one.environment["PYTHONPATH"] = str(old_source)
    if old == "agent":
        one.restart_agent(*state.OPTIONS, "192.0.2.2")
        del one.environment["PYTHONPATH"]
        one.add_netns("late")
        for command in (["up"], ["attach", "late"]):
            assert "the running agent is another build than this command; restart it" in one.weavemesh(*command).stderr
        wait_until_well(one)
    released = snapshot("json")
    lines = [line for line in state.OUTPUTS.splitlines() if offers.documented_form(line.split()) in released]
    assert list(state.outputs(one, lines=lines)) == lines
