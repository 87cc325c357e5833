"""Release 0.6.0 in a mesh whose file has what that release cannot read."""

import pytest

from tests.toolkit.agent import restart_from, wait_for_code
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.mesh_file import DATABASE, apply, assert_protected, found_mesh
from tests.toolkit.skips import require

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]


@pytest.mark.parametrize("old_source", ["0.6.0"], indirect=True)
def test_a_host_on_which_an_ipv4_exception_leaves_ipv6_open_is_named(lab, old_source):
    one, old = lab.lan("one", "old")
    old.environment["PYTHONPATH"] = str(old_source)
    found_mesh(one, old)
    (_, (ipv4, ipv6)), (job, _) = one.add_container("db"), old.add_container("job")
    wait_until(lambda: "app=job" in one.weavemesh("ps", "--all").stdout, what="the labels")
    text = 'policies: {job: {for: app=job, out: [{to: [any, "!10.0.0.0/8"]}]}}'
    (warning,) = (line for line in apply(one, text).stderr.splitlines() if "leave IPv6 open on old" in line)
    assert job.reaches(ipv6, 80) and not job.reaches(ipv4, 80, seconds=0.5)
    assert one.status()["policy"]["fingerprint"] == old.status()["policy"]["fingerprint"]
    answer = one.weavemesh("why", "job", "db", "tcp/80").stdout
    assert "denied" not in answer and "runs a release before 0.7" in answer

    advised = warning.split('"')[1]
    assert "leave IPv6 open" not in apply(one, text.replace("any", f'any, "{advised}"')).stderr
    assert not job.reaches(ipv6, 80, seconds=0.5)
    assert one.weavemesh("why", "job", "db", "tcp/80").stdout.startswith("egress is denied")

    apply(one, text)
    assert job.reaches(ipv6, 80)
    restart_from(old, PROJECT)
    wait_until(lambda: not job.reaches(ipv6, 80, seconds=0.5), what="the denial after the upgrade")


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
