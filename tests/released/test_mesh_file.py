"""Mesh files that one release accepts, and another refuses or cannot read."""

import pytest

from tests.toolkit.agent import restart_from, wait_for_code
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.mesh_file import DATABASE, apply, assert_protected, found_mesh, invite
from tests.toolkit.office import wait_for_answer
from tests.toolkit.skips import require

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


@pytest.mark.parametrize("old_source", ["0.6.0"], indirect=True)
def test_a_host_without_wildcard_names_reports_them_and_applies_the_rest(lab, old_source):
    require("dig")
    one, old = lab.lan("one", "old")
    old.environment["PYTHONPATH"] = str(old_source)
    found_mesh(one, old)
    address, web, tool = old.add_container("db")[1][0], old.add_container("web")[0], old.add_container("tool")[0]

    def resolve(name):
        return web.run("dig", "+short", "+tries=1", "+time=1", "@169.254.1.1", name, check=False).stdout.split()

    def assert_only_the_wildcard_is_missing():
        wait_for_code(old, "revision-unsupported")
        assert_protected(address, web=web, tool=tool)
        wait_until(lambda: resolve("db.example.com") == [address], what="the exact name")
        assert address not in resolve("a.apps.example.com")

    text = f'{DATABASE}names: {{"*.apps.example.com": db, db.example.com: db}}\n'
    assert "will be resolved publicly on old" in " ".join(apply(one, text).stderr.split())
    assert_only_the_wildcard_is_missing()
    assert "a section of a later release" in apply(old, DATABASE, check=False).stderr

    restart_from(old, PROJECT)
    wait_until(lambda: resolve("a.apps.example.com") == [address], what="the wildcard after the upgrade")
    wait_until(lambda: "publicly" not in apply(one, text).stderr, what="the end of the warning")
