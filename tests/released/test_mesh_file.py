"""Earlier releases in a mesh with an admin key: as a guest, as an inviter, as a member, and after a downgrade."""

import pytest

from tests.toolkit.agent import notes_of, restart_from, wait_for_code, wait_for_only
from tests.toolkit.lab import BIN, PROJECT, wait_until
from tests.toolkit.mesh_file import DATABASE, apply, assert_protected, found_mesh, invite, policies_of
from tests.toolkit.skips import require

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]


@pytest.mark.parametrize("old_source", ["0.3.0"], indirect=True)
def test_an_older_host_joins_only_while_the_file_is_empty_and_is_reported_afterwards(lab, old_source):
    one, old, new = lab.lan("one", "old", "new")
    old.environment["PYTHONPATH"] = str(old_source)
    found_mesh(one, old)
    new.weavemesh(*invite(old))
    wait_for_only("versions-apart", one, old, new)
    assert "needs release 0.4" in notes_of(one)

    assert "needs release 0.4" in apply(one, f"{DATABASE}routes:\n  192.0.2.128/25: [one]\n").stdout
    wait_for_code(one, "host-too-old"), wait_for_code(new, "admin-key-missing")
    assert old.weavemesh(*invite(one), check=False).returncode == 2

    # These are the steps of the upgrade guide.
    command = "weavemesh apply --show | sed '/^routes:/,$d' | weavemesh policy apply -"
    one.run("sh", "-c", f"PATH={BIN}:$PATH; {command}")
    restart_from(one, old_source)
    assert policies_of(one) == [("database", "local")]
    restart_from(one, PROJECT)
    assert policies_of(one) == [("database", "local"), ("database", "mesh file")]


@pytest.mark.parametrize("old_source", ["0.4.0"], indirect=True)
def test_pods_cannot_be_selected_while_a_host_would_reject_that(lab, old_source):
    pods = DATABASE.replace("app=web", "{namespace: shop, labels: app=web}")
    one, old = lab.lan("one", "old")
    old.environment["PYTHONPATH"] = str(old_source)
    found_mesh(one, old)
    address, web = old.add_container("db")[1][0], one.add_container("web")[0]
    old.weavemesh("stop")
    restart_from(one, PROJECT)
    for refused in (
        apply(one, pods, "--yes", check=False),
        one.weavemesh("policy", "apply", "/run/mesh.yaml", check=False),
    ):
        assert refused.returncode == 1 and "an older one runs on old" in refused.stderr
    assert policies_of(one) == []

    old.environment["PYTHONPATH"] = str(PROJECT)
    old.weavemesh("up")
    wait_until(lambda: "on 2 of 2" in apply(one, pods, check=False).stdout, what="the revision")
    restart_from(old, old_source)
    wait_for_code(one, "host-too-old")
    assert policies_of(old) == [("mesh-file-unavailable", "mesh file")]
    assert not web.reaches(address, 5432, seconds=0.5)
    assert "needs release 0.5" in apply(one, pods.replace("shop", "lab")).stderr, "access can still be taken away"

    apply(one, DATABASE)
    wait_until(lambda: web.reaches(address, 5432, seconds=1), what="the allowed connection")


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
    restart_from(old, old_source)
    assert_only_the_wildcard_is_missing()
