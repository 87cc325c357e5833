"""However the rules are arranged, each packet gets the verdict, the marks and the translation that it got before."""

import pytest

from tests.golden import verdicts
from tests.golden.hosts import REGENERATE

pytestmark = pytest.mark.quick


def test_seeded_packets_get_their_stored_outcomes():
    stored = verdicts.read()
    changes = [
        f"{name}: {outcome} instead of {stored[name, seed]} for {verdicts.packet(grid, seed)}"
        for name, (table, grid, count) in verdicts.samples().items()
        for seed in range(count)
        if (outcome := verdicts.outcome(verdicts.packet(grid, seed), table)) != stored[name, seed]
    ]
    if changes:
        advice = f"If you intend all {len(changes)} changes, run `{REGENERATE}` and commit the files."
        pytest.fail("\n".join((*changes[:20], "", advice)), pytrace=False)
