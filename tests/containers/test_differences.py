"""A container is no worse off than in Docker's own network, or the manual gives the difference and its remedy."""

import pytest

from tests.containers.model import PODMAN
from tests.containers.table import ROWS

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]


def cases():
    for row in ROWS:
        for network, server in row.settings():
            name = f"{row.name}-{network}{'-across-hosts' * (server == 'far')}"
            # In CI, tests/e2e/test_mixed_engines.py runs Podman.
            is_long = row.is_long or network == PODMAN
            yield pytest.param(row, network, server, id=name, marks=[pytest.mark.long] * is_long)


@pytest.mark.parametrize(("row", "network", "server"), list(cases()))
def test_outcome_is_dockers_or_documented(site, row, network, server):
    for program in row.steps.needs:
        site.programs.provide(program)
    scene = site.scene(network, server)
    outcome = scene.in_words(row.steps.function(scene))
    expected, manual = row.differences.get(network, (row.outcome, None))
    if outcome != expected:
        pytest.fail(f"{outcome!r} instead of {expected!r}", pytrace=False)
    if manual and not manual.exists():
        pytest.fail(
            f"{outcome!r} instead of Docker's {row.outcome!r}, and the manual lacks {manual.link}", pytrace=False
        )
