"""This release's `apply` previews a change through an agent of the adjacent release."""

import pytest

from tests.released.record import neighbour
from tests.toolkit.mesh_file import DATABASE, apply, found_mesh

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]


@pytest.mark.parametrize("old_source", [neighbour()], indirect=True)
def test_an_agent_that_still_runs_after_an_upgrade_is_enough(lab, old_source):
    (host,) = lab.lan("one")
    host.environment["PYTHONPATH"] = str(old_source)
    found_mesh(host)
    for name in ("db", "web"):
        host.add_container(name)
    host.apply_policy("policies: {mine: {for: app=web, in: none}}")
    apply(host, DATABASE)
    del host.environment["PYTHONPATH"]
    applied = apply(host, DATABASE.replace("app=web", "app=wbe") + "names: {db.example.com: db}\n")
    assert "closes db tcp/5432: from web\nthis leaves out the local policies of one" in applied.stdout
    assert "the nearest label is `app=web`" in applied.stderr and "another build" in applied.stderr
