"""The IPv6 range of pods can be chosen, and is the same in the whole mesh."""

from ipaddress import IPv6Network

import pytest

from tests.toolkit.agent import leftovers, wait_until_well
from tests.toolkit.remedies import run_remedy

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

CHOSEN = "fd00:10:32::/64"


def test_a_host_with_another_ipv6_range_cannot_join(pair):
    one, other = pair
    one.weavemesh("up", "--ipalloc-range6", CHOSEN)

    # The second start has the address ring from the first one, and must still ask the other hosts.
    for options in ((), ("--ipalloc-range6", "fd00:10:33::/64")):
        refused = other.weavemesh("up", "192.0.2.1", *options, check=False)
        assert refused.returncode == 1
        assert "weavemesh set --ipalloc-range6 fd00:10:32::/96" in refused.stderr
        assert leftovers(other) == []

    other.weavemesh("up", "192.0.2.1", "--ipalloc-range6", CHOSEN)
    a, b = one.add_pod("a"), other.add_pod("b")
    assert a.ipv6 in IPv6Network(CHOSEN) and b.ipv6 in IPv6Network(CHOSEN)
    assert a.answers(str(b.ipv6)) and b.answers(str(a.ipv6)) and a.answers(str(b.ipv4))
    wait_until_well(one)

    other.weavemesh("stop")
    changed = other.weavemesh("up", "192.0.2.1", "--no-resume", check=False)
    assert changed.returncode == 1 and "weavemesh set --ipalloc-range6 fd00:10:32::/96" in changed.stderr
    run_remedy(other, changed)
    other.weavemesh("up")
    assert b.answers(str(a.ipv6))
