"""After each step, an ordinary host admits nobody new, and does all that it did before weavemesh."""

import pytest

from tests.hosts import histories, roles
from tests.hosts.table import HOSTS
from tests.hosts.visit import visiting
from tests.released.record import neighbour
from tests.released.sources import source_of

pytestmark = [pytest.mark.root, pytest.mark.timeout(1200)]


def rows(history, *, where=lambda _: True):
    chosen = [row for row in HOSTS if history not in row.without and where(row)]
    return pytest.mark.parametrize("row", chosen, ids=lambda row: row.name)


@pytest.fixture(scope="session")
def last_release(tmp_path_factory):
    return source_of(neighbour(), tmp_path_factory.mktemp("wm-release"))


@pytest.mark.parametrize("row", [row for row in HOSTS if row.closed], ids=lambda row: row.name)
def test_only_the_host_keeps_closed_flows_out(lab, row, tmp_path):
    """Otherwise a mistake in a row could hide that weavemesh admits them."""
    with visiting(lab, row, tmp_path) as visit:
        opening = f"{row.opening}; sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1"
        visit.site.run(visit.site.host, opening)
        visit.wait_for_arrivals()


@rows("founds")
def test_a_host_founds_a_mesh(lab, row, tmp_path):
    with visiting(lab, row, tmp_path) as visit:
        histories.founds(visit)


@rows("joins")
def test_a_host_joins_a_mesh(lab, row, tmp_path):
    with visiting(lab, row, tmp_path) as visit:
        histories.joins(visit)


@rows("changes")
def test_a_member_changes_while_its_agent_runs(lab, row, tmp_path):
    with visiting(lab, row, tmp_path) as visit:
        histories.changes(visit)


@rows("moves", where=lambda row: row.overlap)
def test_a_member_moves_into_an_overlapping_network(lab, row, tmp_path):
    with visiting(lab, row, tmp_path) as visit:
        histories.moves(visit)


@rows("takes_all_roles", where=lambda row: row.tries_roles)
def test_a_member_has_all_roles(lab, row, tmp_path):
    with visiting(lab, roles.with_surroundings(row), tmp_path) as visit:
        histories.takes_all_roles(visit)


@rows("is_node", where=lambda row: row.tries_roles)
def test_a_host_is_a_kubernetes_node(lab, row, tmp_path):
    with visiting(lab, roles.as_node(row), tmp_path) as visit:
        histories.is_node(visit)


@rows("upgrades")
def test_a_member_upgrades_from_the_last_release(lab, row, tmp_path, last_release):
    with visiting(lab, row, tmp_path) as visit:
        histories.upgrades(visit, last_release)
