"""A real agent reports a host whose release is not adjacent."""

import pytest

from tests.released.record import releases
from tests.toolkit.agent import wait_for_only, wait_until_well
from weavemesh import __version__

pytestmark = [pytest.mark.long, pytest.mark.root]

TOO_OLD = releases()[0], releases()[-2]
"""The first and the last release that is not adjacent."""


def shown(machine):
    return [line.split()[-1] for line in machine.weavemesh("status", "peers", check=False).stdout.splitlines()[1:3]]


@pytest.mark.parametrize(("release", "old_source"), [(name, name) for name in TOO_OLD], indirect=["old_source"])
def test_a_host_that_is_too_old_is_reported_until_it_is_upgraded(pair, release, old_source):
    new, old = pair
    old.environment["PYTHONPATH"] = str(old_source)
    old.weavemesh("up")
    new.weavemesh("up", "192.0.2.2")
    wait_for_only("versions-apart", new)
    assert shown(new) == [__version__, release]
    assert new.weavemesh("status", check=False).returncode == 1

    old.weavemesh("down")
    del old.environment["PYTHONPATH"]
    old.weavemesh("up")
    wait_until_well(new, old)
