"""What a release offered is still there: commands, options, variables, the API, metrics, exit statuses, files."""

import json
from functools import cache

import pytest

from tests.released import offers
from tests.released.record import FOLDER, releases

ADVICE = """
A released interface stays, and does what it did, until the next major release. To deprecate one, hide it from the help
(argparse.SUPPRESS), name its successor in CHANGELOG.md, and let both work. If only the code has moved, adapt
tests/released/offers.py, and never the recorded files."""

present = cache(offers.all_offers)


@pytest.mark.parametrize("release", releases())
@pytest.mark.parametrize("kind", ["api", "commands", "exit-statuses", "files", "metrics", "variables"])
def test_everything_that_was_released_is_still_offered(release, kind):
    released = json.loads((FOLDER / release / f"{kind}.json").read_text())
    missing = offers.broken(released, present()[kind])
    assert not missing, "\n".join([f"not as in {release}:", *missing, ADVICE])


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
