"""`weavemesh apply` reaches the hosts that run, return or join later, and what a host was given stays."""

import json
import time
from concurrent.futures import ThreadPoolExecutor
from hashlib import sha224

import pytest

from tests.toolkit import agent, office
from tests.toolkit.agent import (
    SECRET_FILE,
    codes_of,
    file_of,
    kill_agent,
    log_lines,
    start_mesh,
    wait_for_code,
    wait_until_well,
)
from tests.toolkit.disks import fill, free, mount_small_disks
from tests.toolkit.lab import BIN, wait_until
from tests.toolkit.mesh_file import DATABASE, KEY_FILE, apply, assert_protected, found_mesh, invite, policies_of
from tests.toolkit.pings import every_ping_answered
from tests.toolkit.remedies import run_remedy
from tests.toolkit.slow_agent import agent_pid, paused
from weavemesh.base.request import TIMEOUT_S

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

ROUTED = f"{DATABASE}routes:\n  {office.NETWORK}: [two]\n"
MANY_NAMES = "names:\n" + "".join(f"  n{sha224(bytes(n)).hexdigest()}: 172.20.0.9\n" for n in range(140))
SIGNED = [("database", "mesh file")]
BACKUP = "tar -C / -czf /run/backup.tar.gz etc/weavemesh var/lib/weavemesh || [ $? = 1 ]"
RESTORE = "rm -rf /var/lib/weavemesh; tar -C / -xzf /run/backup.tar.gz"


def reboot(machine):
    """Take away what a reboot takes from the agent: its run directory, its tunnels and its rules."""
    machine.weavemesh("down")
    machine.run("sh", "-c", "rm -rf /run/weavemesh/*")


def refused_container(machine, name):
    machine.add_netns(name)
    result = machine.weavemesh("attach", name, check=False)
    assert result.returncode == 1, result.stdout
    return result.stderr


@pytest.mark.long
@pytest.mark.kernel_smoke
def test_one_command_reaches_hosts_that_run_return_or_join_later(lab):
    one, two, three, four = lab.lan("one", "two", "three", "four")
    office.office_behind(lab, two)
    found_mesh(one, two, three)
    wait_until_well(one, two, three)
    web, tool = two.add_container("web")[0], two.add_container("tool")[0]
    three.weavemesh("stop")

    assert "+  database:" in apply(one, ROUTED, "--dry-run").stdout and not policies_of(one)
    said = apply(one, ROUTED).stdout
    assert "policy/database created" in said and f"route/{office.NETWORK} created, via two (" in said
    assert "is applied on 2 of 3 hosts" in said and "it reaches three" in said
    assert policies_of(two) == SIGNED and one.answers(office.PRINTER)

    # The host that has signed is off. The new host has only the invitation itself, without the options of its line.
    one.weavemesh("stop")
    three.weavemesh("up", "192.0.2.2")
    four.run(str(BIN / "weavemesh"), "up", env={"WEAVEMESH_INVITATION": invite(two)[2]})
    for machine in (three, four):
        db, addresses = machine.add_container("db")
        assert policies_of(machine) == SIGNED and office.route_of(machine)["sources"] == ["mesh file"]
        for address in addresses:
            assert_protected(address, web=web, tool=tool)
        office.wait_for_answer(db)

    with every_ping_answered(db, office.PRINTER):
        for machine in (four, two):
            kill_agent(machine)
            machine.weavemesh("up")
    one.weavemesh("up")
    wait_until_well(one, two, three, four)
    shown = four.weavemesh("apply", "--show").stdout
    again = json.loads(apply(one, shown, "--json").stdout)
    assert f"revision {again['revision']} is" in said
    assert (again["hosts"], set(again["changes"].values())) == (4, {"unchanged"})

    declined = apply(one, DATABASE, check=False)
    assert declined.returncode == 1 and f"removes route/{office.NETWORK}" in declined.stderr and office.route_of(four)
    assert "there is no admin key" in apply(two, DATABASE, "--yes", check=False).stderr
    assert f"route/{office.NETWORK} deleted" in apply(one, DATABASE, answer="yes\n").stdout
    assert office.route_of(four) is None
    assert one.run("stat", "-c%a", KEY_FILE).stdout == "600\n"
    assert one.run("cat", KEY_FILE).stdout.strip() not in "".join(log_lines(one)) + one.weavemesh("report").stdout


@pytest.mark.long
def test_apply_succeeds_although_the_agent_stalls_after_it_has_accepted_the_revision(lab):
    one, two = lab.lan("one", "two")
    found_mesh(one, two)
    # The command keeps polling, because the second host does not confirm the revision.
    with ThreadPoolExecutor() as threads, paused(agent_pid(two)):
        applying = threads.submit(apply, one, DATABASE)
        wait_until(lambda: policies_of(one) == SIGNED, what="the revision")
        with paused(agent_pid(one)):
            time.sleep(TIMEOUT_S + 2)
    assert "is applied on" in applying.result().stdout


@pytest.mark.long
def test_local_policies_and_routes_stand_beside_those_of_the_file(lab):
    one, two = lab.lan("one", "two")
    office.office_behind(lab, two)
    found_mesh(one, two)
    for machine in (two, one):
        machine.weavemesh("route", "add", office.NETWORK, "--via=two")
        machine.apply_policy(DATABASE)
    web, tool = one.add_container("web")[0], one.add_container("tool")[0]
    address = two.add_container("db")[1][0]
    office.wait_for_answer(web)

    with every_ping_answered(web, office.PRINTER):
        assert "local policies, which can allow what the file does not, apply on one" in apply(one, ROUTED).stdout
        assert office.route_of(one)["sources"] == ["mesh file", "local"]
        wait_until_well(one, two)
        apply(one, DATABASE, "--yes")
        apply(one, ROUTED)
        for machine in (one, two):
            assert "the mesh file still has one" in machine.weavemesh("route", "remove", office.NETWORK).stdout
    assert policies_of(two) == [("database", "local"), *SIGNED]
    assert_protected(address, web=web, tool=tool)
    two.apply_policy(DATABASE.replace("app=web", "app=tool"))
    assert tool.reaches(address, 5432) and web.reaches(address, 5432)
    assert "local policies" in agent.notes_of(one)
    two.weavemesh("policy", "delete", "database")
    assert_protected(address, web=web, tool=tool)
    for command in (
        ("policy", "delete", "database"),
        ("route", "remove", office.NETWORK),
        ("route", "add", "172.20.0.0/16", "--via=two"),
    ):
        assert "mesh file" in two.weavemesh(*command, check=False).stderr

    one.restart_agent("--route=172.20.0.0/25=two", "--policy=observe")
    wait_until(lambda: "policies drop nothing on one" in agent.notes_of(two), what="the note")
    assert wait_for_code(one, "route-shadowed")["subject"] == "172.20.0.0/25"
    # A route over the address at which a host reaches another one must not keep the next revision away.
    one.ip("address", "add", "198.51.100.1/32", "dev", "lo")
    two.ip("route", "add", "default", "via", "192.0.2.1")
    two.weavemesh("connect", "198.51.100.1")
    apply(one, f"{ROUTED}  198.51.100.0/24: [one]\n")
    one.environment["SSH_CONNECTION"] = "203.0.113.5 50000 192.0.2.1 22"
    lockout = apply(one, f"{ROUTED}  198.51.100.0/24: [one]\n  203.0.113.0/24: [two]\n", check=False)
    assert lockout.returncode and "logged in from 203.0.113.5" in " ".join(lockout.stderr.split())
    one.environment.clear()
    assert office.route_of(two, "198.51.100.0/24")["exceptions"] == ["198.51.100.1/32"] and "route-unsafe" in codes_of(
        two
    )


def test_a_restored_host_catches_up_and_one_that_has_lost_its_revision_is_closed(lab):
    one, two = lab.lan("one", "two")
    office.office_behind(lab, one)
    mount_small_disks(two)
    found_mesh(one, two)
    web, tool = two.add_container("web")[0], two.add_container("tool")[0]
    address = two.add_container("db")[1][0]
    two.run("sh", "-c", BACKUP)
    assert KEY_FILE[1:] not in one.run("sh", "-c", f"{BACKUP}; tar -tf /run/backup.tar.gz").stdout
    apply(one, ROUTED.replace("[two]", "[one]"))

    def assert_closed_until_it_catches_up(damage):
        for machine in (one, two):
            machine.weavemesh("stop")
        damage()
        two.weavemesh("up")
        assert "revision-missing" in codes_of(two)
        wait_until(lambda: not web.reaches(address, 5432, seconds=0.5), what="the closed containers")
        assert not tool.reaches(address, 5432, seconds=0.5)
        one.weavemesh("up")
        assert_protected(address, web=web, tool=tool)
        assert "policies-lost" not in codes_of(two)

    def lose_revision():
        two.run("sh", "-c", "rm /var/lib/weavemesh/revision*")

    assert_closed_until_it_catches_up(lambda: two.run("sh", "-c", RESTORE.replace("weavemesh;", "weavemesh/*;")))
    wait_until_well(two)
    assert_closed_until_it_catches_up(lose_revision)

    # A revision that does not fit stays in memory. After a restart, the host must not fall back to the stored one.
    two.run("rm", "/var/lib/weavemesh/reserve")
    fill(two)
    apply(one, ROUTED.replace("[two]", "[one]").replace("tcp/5432", "[tcp/5432, tcp/5433]") + MANY_NAMES)
    assert web.reaches(address, 5433) and "disk-full" in codes_of(two)
    assert_closed_until_it_catches_up(
        lambda: two.run("rm", "-f", "/run/weavemesh/admin.trust", "/etc/weavemesh/admin.trust")
    )
    free(two)
    wait_until_well(two)

    one.weavemesh("stop")
    reboot(two)
    two.weavemesh("up")
    assert policies_of(two) == SIGNED and office.route_of(two)["state"] != "skipped"
    two.write_file(KEY_FILE, file_of(one, KEY_FILE).read_text())
    apply(two, f"routes: {{{office.NETWORK}: one}}", "--yes")
    two.weavemesh("stop")
    lose_revision()
    two.weavemesh("up")
    assert "has lost its revision" in refused_container(two, "late") and office.route_of(two)["state"] != "skipped"
    two.weavemesh("admin", "forget", "--clear")
    assert not policies_of(two) and office.route_of(two) is None


def test_a_new_host_starts_no_container_below_the_revision_of_its_invitation(lab):
    one, stale, new = lab.lan("one", "stale", "new")
    found_mesh(one, stale)
    apply(one, "policies: {database: {for: app=db, in: any}}")
    stale.weavemesh("stop")
    number = json.loads(apply(one, DATABASE, "--json").stdout)["revision"]
    anchor = next(word for word in invite(one) if word.startswith("--admin="))
    assert anchor.endswith(f"@{number}")
    one.weavemesh("stop")
    stale.weavemesh("up")

    # With the secret alone, the host would have no policies.
    new.write_file(SECRET_FILE, file_of(one, SECRET_FILE).read_text())
    new.weavemesh("up", "192.0.2.2")
    assert "trusts no admin key" in refused_container(new, "keyless")
    new.weavemesh("stop")
    new.weavemesh("up", "192.0.2.2", anchor)
    assert f"until this host has revision {number}" in refused_container(new, "early") and not policies_of(new)
    assert "revision-missing" in codes_of(new)
    one.weavemesh("up")
    wait_until_well(one, stale, new)

    # Neither a plain start nor a reset makes the host forget the key.
    new.weavemesh("stop")
    assert "no longer in effect" not in new.weavemesh("up").stderr
    new.weavemesh("reset")
    new.weavemesh("up", "192.0.2.1")
    assert policies_of(new) == SIGNED


@pytest.mark.long
@pytest.mark.parametrize("count", [2, 18])
def test_the_last_apply_of_two_partitions_wins_and_the_lost_one_is_reported(lab, count):
    one, two = lab.lan("one", "two")
    found_mesh(one, two)
    two.write_file(KEY_FILE, file_of(one, KEY_FILE).read_text())
    # The first revision is signed before the hosts have noticed the partition.
    office.cut(two)
    for port in range(count):
        apply(one, DATABASE.replace("5432", str(1 + port)))
    apply(two, DATABASE.replace("database", "other"))
    office.restore(two)
    wait_for_code(one, "revision-overridden"), wait_for_code(two, "revision-overridden")
    assert policies_of(one) == policies_of(two) == [("other", "mesh file")]
    one.write_file("/run/intended.yaml", one.weavemesh("apply", "--show").stdout)
    applied = run_remedy(one, wait_for_code(one, "revision-overridden"), FILE="/run/intended.yaml")
    assert "is applied on 2 of 2" in applied.stdout
    wait_until_well(one, two)

    # A host that was merely off has lost nothing.
    two.weavemesh("stop")
    for port in range(count):
        apply(one, DATABASE.replace("5432", str(100 + port)), "--yes")
    two.weavemesh("up")
    wait_until(lambda: f"tcp/{99 + count}" in two.weavemesh("apply", "--show").stdout, what="the last revision")
    wait_until_well(one, two)


@pytest.mark.long
def test_a_running_gateway_keeps_its_route_when_another_host_takes_its_name(lab):
    one, two, three = lab.lan("one", "two", "three")
    office.office_behind(lab, two)
    found_mesh(one, two, three)
    wait_until_well(one, two, three)
    apply(one, ROUTED)
    ids = {peer["nickname"]: peer["name"] for peer in one.status()["peers"]}

    def wait_for(host, **wanted):
        wanted["name"] = ids[host]
        wait_until(lambda: any(wanted.items() <= peer.items() for peer in one.status()["peers"]), what=str(wanted))

    for machine, host, nickname in ((two, "two", "renamed"), (three, "three", "two")):
        machine.restart_agent(f"--nickname={nickname}")
        wait_for(host, nickname=nickname, reachable=True)
    warned = apply(one, ROUTED, "--yes").stderr
    assert office.route_of(one)["peers"] == [ids["two"]] and ids["three"] in warned
    two.weavemesh("stop")
    wait_for("two", reachable=False)
    apply(one, ROUTED.replace("two", "Two"), "--yes")
    assert office.route_of(one)["peers"] == [ids["two"]]

    two.weavemesh("down")
    wait_until(lambda: "is now another one" in " ".join(apply(one, ROUTED, "--yes").stderr.split()), what="the switch")
    assert office.route_of(one)["peers"] == [ids["three"]]


@pytest.mark.long
def test_a_mesh_that_is_reset_starts_again_as_released(lab):
    one, two = machines = lab.lan("one", "two")
    found_mesh(one, two)
    for machine in machines:
        machine.weavemesh("reset")
    start_mesh(one, two)
    for machine in machines:
        machine.add_container("web")
    wait_until_well(*machines)
