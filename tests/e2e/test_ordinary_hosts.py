"""A few hosts of the table in tests/hosts, on which weavemesh must do no harm. `make test-hosts` runs all."""

import pytest

from tests.hosts import histories
from tests.hosts.table import HOSTS
from tests.hosts.visit import visiting

pytestmark = [pytest.mark.root, pytest.mark.timeout(1200)]


@pytest.mark.parametrize(
    ("name", "history"),
    [
        ("inside-vpc", histories.joins),
        ("private-network", histories.founds),
        ("script-that-restores-the-ruleset", histories.serves),
        ("vpn-that-reconnects", histories.serves),
        ("two-uplinks-by-connection-mark", histories.serves),
    ],
)
def test_a_host_admits_nobody_new_and_does_all_that_it_did_before(lab, tmp_path, name, history):
    (row,) = [row for row in HOSTS if row.name == name]
    with visiting(lab, row, tmp_path) as visit:
        history(visit)
