"""A mesh adopts an admin key and replaces it, and `status` names the hosts that differ."""

import json
import shlex
from contextlib import ExitStack

import pytest

from tests.toolkit import agent
from tests.toolkit.agent import SECRET_FILE, file_of, notes_of, undisturbed, wait_for_code, wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.login import install, ssh_server
from tests.toolkit.mesh_file import DATABASE, KEY_FILE, anchor_of, apply, assert_protected, found_mesh, policies_of
from tests.toolkit.systemd import OPTIONS_FILE, systemd_machine

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

SIGNED = [("database", "mesh file")]


@pytest.mark.long
def test_a_mesh_adopts_a_key_from_a_laptop_and_replaces_it_without_losing_a_packet(lab):
    *hosts, laptop = machines = lab.lan("one", "two", "three", "laptop")
    one, two, three = hosts
    install({machine: f"192.0.2.{number}" for number, machine in enumerate(machines, start=1)})
    agent.share_secret(*hosts)
    for machine in hosts:
        machine.weavemesh("up", *(() if machine is one else ("one",)))
    web, tool = one.add_container("web")[0], one.add_container("tool")[0]
    address = three.add_container("db")[1][0]
    pods = two.add_pod("pod"), three.add_pod("pod")
    wait_until_well(*hosts)

    def create(*options):
        """Return the arguments that give the new key to all hosts."""
        arguments = shlex.split(laptop.weavemesh("--on", "one", "admin", "create", *options).stdout)[1:]
        assert arguments[:2] == ["--on", "one,all"]
        return arguments

    with ExitStack() as stack:
        for machine in hosts:
            stack.enter_context(ssh_server(machine, client=laptop))
        stack.enter_context(undisturbed(*pods))
        assert "admin create" in apply(laptop, DATABASE, "--on=two", check=False).stderr
        assert laptop.weavemesh(*create()).stdout.count("has revision 1") == 3
        assert "3 of 3 hosts" in apply(laptop, DATABASE, "--on=two").stdout
        assert not any(file_of(machine, KEY_FILE).exists() for machine in hosts)
        assert "--replace" in laptop.weavemesh("--on=one", "admin", "create", check=False).stderr

        # One host misses the replacement. It keeps its policies, and is named on both sides.
        trust = create("--replace")
        laptop.weavemesh("--on=two", *trust[2:])
        assert wait_for_code(one, "admin-key-differs")["peers"] == [three.status()["agent"]["name"]]
        assert anchor_of(one).partition("@")[0] not in json.dumps(wait_for_code(three, "admin-key-differs"))
        leaked = apply(laptop, "policies: {}", "--on=two", "--yes", f"--key={KEY_FILE}.old", check=False)
        assert "trusts a different admin key" in leaked.stderr
        said = json.loads(apply(laptop, DATABASE.replace("tcp/5432", "tcp"), "--on=one", "--json").stdout)
        assert [(host["nickname"], host["reason"]) for host in said["missing"]] == [("three", "other-key")]
        assert_protected(address, web=web, tool=tool)

        # That host is no basis for another key, because it lacks the newest revision.
        assert "go on?" in laptop.weavemesh("--on=three", "admin", "create", "--replace", check=False).stderr

        # The old key signs a later revision there. Its number must not keep the new key's revision out.
        apply(laptop, DATABASE.replace("5432", "1"), "--on=three", f"--key={KEY_FILE}.old")
        assert f"has revision {said['revision']}" in laptop.weavemesh("--on=three", *trust[2:]).stdout
        wait_for_code(one, "revision-overridden")
        apply(laptop, DATABASE, "--on=one")
        wait_until_well(*hosts)
    assert_protected(address, web=web, tool=tool)


@pytest.mark.long
def test_a_missing_key_is_a_note_until_the_file_has_content_and_hides_no_other_host(lab):
    one, copy, three = lab.lan("one", "copy", "three")
    found_mesh(one)
    for machine in (copy, three):
        machine.write_file(SECRET_FILE, file_of(one, SECRET_FILE).read_text())
    # The last host has a control link only to the one without a key, which passes no revision on.
    drop = "tcp dport 6783 drop; tcp sport 6783 drop;".replace("tcp", "ip saddr 192.0.2.1 tcp")
    three.nft(f"table inet wm {{ chain in {{ type filter hook input priority 0; {drop} }}; }}")
    copy.weavemesh("up", "192.0.2.1")
    three.weavemesh("up", "192.0.2.2", "--admin", anchor_of(one).partition("@")[0])
    wait_until_well(one, copy, three)
    assert "no admin key" in notes_of(one) and "no admin key" in notes_of(copy)
    copy.add_container("early")

    assert "does not apply on copy" in apply(one, DATABASE).stdout
    wait_until(lambda: policies_of(three) == SIGNED, what="the revision behind the host without a key")
    for machine in (one, copy):
        wait_for_code(machine, "admin-key-missing")
    assert "go on?" in copy.weavemesh("admin", "create", "--replace", check=False).stderr
    private = file_of(one, KEY_FILE).read_text().strip()
    assert private not in apply(one, DATABASE, f"--key={private}", check=False).stderr
    assert "will not get the mesh file" in copy.weavemesh("invite").stderr
    copy.add_netns("late")
    assert "trusts no admin key" in copy.weavemesh("attach", "late", check=False).stderr
    copy.weavemesh("stop")
    assert "no agent runs" in copy.weavemesh("admin", "trust", anchor_of(one)).stdout
    copy.weavemesh("up")
    wait_until_well(one, copy, three)
    assert policies_of(copy) == SIGNED
    copy.weavemesh("attach", "late")


@pytest.mark.long
def test_without_a_key_a_host_that_lacks_the_others_policies_and_routes_gets_a_note(pair):
    one, other = pair
    one.weavemesh("up")
    assert "warning" not in one.weavemesh("invite").stderr
    one.apply_policy(DATABASE)
    one.weavemesh("route", "add", "192.0.2.128/25", "--via=one")
    assert "will not get the policies" in one.weavemesh("invite").stderr
    other.weavemesh("up", "192.0.2.1")
    wait_until_well(one, other)
    for machine in pair:
        assert "policies exist on other hosts, but not on other" in notes_of(
            machine
        ) and "routes exist on other hosts" in notes_of(machine)


def test_an_options_file_gives_the_key_and_does_not_bring_a_replaced_one_back(lab):
    with systemd_machine("host") as host:
        first = lab.machine("first")
        lab.wire(host, "eth0=192.0.2.2/24", first, "eth0=192.0.2.1/24")
        found_mesh(first)
        apply(first, DATABASE)
        host.write_file(SECRET_FILE, file_of(first, SECRET_FILE).read_text())
        host.write_file(OPTIONS_FILE, f"WEAVEMESH_TARGETS=192.0.2.1\nWEAVEMESH_ADMIN={anchor_of(first)}\n")
        host.run("systemctl", "enable", "--now", "weavemesh")
        assert policies_of(host) == SIGNED

        anchor = json.loads(first.weavemesh("admin", "create", "--replace", "--json").stdout)["admin"]
        host.weavemesh("admin", "trust", anchor)
        host.run("systemctl", "restart", "weavemesh")
        assert anchor_of(host) == anchor and "has no effect" in notes_of(host)
        wait_until_well(host, first)
