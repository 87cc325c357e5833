"""All that the user docs of the last release show is still there: commands, options, variables, fields, metrics."""

import re
from functools import cache

import pytest

from tests.released import offers, state
from tests.released.record import SNAPSHOT, releases, snapshot
from tests.released.removed import REMOVED
from tests.toolkit.lab import PROJECT
from weavemesh import NEXT_RELEASE

KINDS = sorted({path.stem for path in SNAPSHOT.glob("*.json")} - {"messages"})
ADVICE = """\
A program that follows the user docs of the last release keeps working (docs/reference/compatibility.md). If users gain
from this change, add it to tests/released/removed.py and CHANGELOG.md, with an upgrade step. If only the code has
moved, adapt tests/released/offers.py, but never the snapshot."""

present = cache(offers.all_offers)


@pytest.mark.parametrize("kind", KINDS)
def test_what_the_last_release_documents_is_still_offered(kind):
    if complaints := offers.complaints(kind, snapshot(kind), present()[kind]):
        pytest.fail("\n".join([*complaints, ADVICE]), pytrace=False)


@pytest.mark.parametrize("kind", KINDS)
def test_a_missing_interface_is_named(kind):
    released = snapshot(kind)
    name = next(iter(released))
    without = {other: parts for other, parts in released.items() if other != name}
    assert offers.complaints(kind, released, without) == [f"{kind}: `{name}` is missing"]


def test_the_changelog_names_each_deliberate_removal():
    _, unreleased, *_ = (PROJECT / "CHANGELOG.md").read_text().split("\n## ")
    assert [name for name in REMOVED if f"`{name}`" not in unreleased] == []


def test_no_recorded_release_is_deleted():
    changelog = (PROJECT / "CHANGELOG.md").read_text()
    assert set(re.findall(r"^## (\d+\.\d+\.\d+)$", changelog, re.MULTILINE)) - {NEXT_RELEASE} <= set(releases())


def test_the_json_of_each_command_is_recorded():
    lines = [f"weavemesh {line} " for line in state.OUTPUTS.splitlines()]
    commands = {name for name, options in present()["commands"].items() if "--json" in options}
    missing = {name for name in commands if not any(line.startswith(f"{name} ") for line in lines)}
    # The first four print sentences, as `down` does. The last never ends, and prints one line for each connection.
    known = {f"weavemesh {name}" for name in ("admin trust", "expel", "rmpeer", "uninstall", "policy watch")}
    # This one needs Docker, so tests/e2e/test_compose_files.py checks its fields.
    known.add("weavemesh compose")
    assert missing <= known, "add it to OUTPUTS in tests/released/state.py"


BEFORE = {
    "up": {"--port": "value", "argument 1": "nothing | value", "answer": "object", "answer.state": "'new' | 'old'"}
}


@pytest.mark.parametrize(
    ("change", "sentence"),
    [
        ({"--port": None}, "`up` has no `--port`"),
        ({"--port": "switch"}, "`--port` of `up` was `value`, and is `switch`"),
        ({"argument 2": "value"}, "`up` now needs `argument 2`"),
        ({"answer.state": "'new'"}, "`answer.state` of `up` was `'new' | 'old'`, and is `'new'`"),
        ({"--port": "repeatable | value", "--more": "value", "answer.state": "'new' | 'old' | 'odd'"}, None),
    ],
)
def test_only_what_breaks_a_program_is_reported(change, sentence):
    now = {part: kind for part, kind in {**BEFORE["up"], **change}.items() if kind is not None}
    assert offers.broken(BEFORE, {"up": now}) == ([sentence] if sentence else [])
