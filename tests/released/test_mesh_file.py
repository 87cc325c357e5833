"""A mesh file that one release has signed, and another would refuse."""

import pytest

from tests.toolkit.agent import restart_from
from tests.toolkit.lab import PROJECT
from tests.toolkit.mesh_file import apply, assert_protected, found_mesh, invite
from tests.toolkit.office import wait_for_answer

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]


@pytest.mark.parametrize("old_source", ["0.7.0"], indirect=True)
def test_a_signed_file_that_apply_now_refuses_keeps_its_meaning(lab, old_source):
    """The bare word `db` selects by a label, and the exception leaves the rest of fc00::/7 open."""
    one, new = lab.lan("one", "new")
    one.environment["PYTHONPATH"] = str(old_source)
    found_mesh(one)
    text = """policies:
      db: {for: db, in: [{from: app=web, ports: tcp/5432}]}
      job: {for: app=job, out: [{to: [any, "!10.0.0.0/8"]}]}
    """
    apply(one, text, "--yes")
    new.weavemesh(*invite(one))
    restart_from(one, PROJECT)
    web, (tool, tool_addresses) = one.add_container("web")[0], one.add_container("tool")
    for host in (one, new):
        _, addresses = host.add_container(f"db-{host.name}", {"db": "yes"})
        job, _ = host.add_container(f"job-{host.name}", {"app": "job"})
        for address in addresses:
            assert_protected(address, web=web, tool=tool)
        wait_for_answer(job, "192.0.2.2" if host is one else "192.0.2.1")
        assert not any(job.answers(address, seconds=0.5) for address in tool_addresses)
