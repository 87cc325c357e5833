"""A host whose disk is full starts again and stays connected. It can still take access away."""

import json

import pytest

from tests.toolkit import agent
from tests.toolkit.agent import (
    SECRET_FILE,
    codes_of,
    file_of,
    leftovers,
    logged_internal_errors,
    resolve,
    start_mesh,
    wait_until_well,
)
from tests.toolkit.disks import DISK, RUN, STATE, fill, free, mount_small_disks
from tests.toolkit.lab import wait_until
from tests.toolkit.mesh_file import KEY_FILE, anchor_of, apply, invite, policies_of

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

CLOSED = "policies: {closed: {for: app=db, in: none}}"


def saved_options(machine):
    return json.loads(machine.run("cat", f"{STATE}/last-options.json").stdout)["options"]


def unstored(machine):
    """Return the subjects of the changes that `status` reports as not stored."""
    return {problem["subject"] for problem in machine.status()["problems"] if "not stored yet" in problem["sentence"]}


def assert_stored(machine, command):
    result = machine.weavemesh(*command.split())
    fill(machine)
    assert "not stored yet, so a restart would" not in " ".join((result.stdout + result.stderr).split()), command


def assert_refused(machine, *arguments):
    result = machine.weavemesh(*arguments, check=False)
    assert (result.returncode, result.stdout) == (1, ""), arguments
    assert "`weavemesh help disk-full`" in result.stderr, result.stderr


@pytest.mark.long
def test_a_host_with_a_full_disk(trio):
    one, two, three = trio
    mount_small_disks(two)
    start_mesh(one, two)
    pods = [one.add_pod("pod1"), two.add_pod("pod1")]
    two.weavemesh("down")
    fill(two)

    assert_refused(two, "up", "--interface", "wm1")
    assert "is full" in two.weavemesh("up", "--lease", "2d").stderr
    three.weavemesh("up", "192.0.2.1")
    agent.wait_until_connected(*pods, three.add_pod("pod1"))
    assert "disk-full" in codes_of(two)

    two.run("rm", f"{DISK}/fill")
    two.run("truncate", "-s0", f"{RUN}/agent.log")
    wait_until(lambda: saved_options(two).get("lease") == "2d", what="the options to be saved")
    wait_until_well(two)
    two.add_pod("pod2")
    assert logged_internal_errors(two) == []

    fill(two)
    two.weavemesh("uninstall")
    assert leftovers(two) == []


def test_access_is_taken_away_at_once_and_for_good(lab):
    one, guest = lab.lan("one", "guest")
    mount_small_disks(one)
    one.weavemesh("up", "--init")
    (web, _), (tool, _), (_, [closed, _]) = (one.add_container(name) for name in ("web", "tool", "db"))
    for name in ("web", "db"):
        one.weavemesh("mirror", name, "--to", "tool")
    exposed = json.loads(one.weavemesh("expose", "--json").stdout)["addresses"][0]
    one.weavemesh("device", "add", "phone")
    one.weavemesh("dns", "add", "printer", "192.168.1.9")
    one.weavemesh("connect", "192.0.2.9")
    one.weavemesh("route", "add", "192.0.2.2", "--via=one")
    invitation = invite(one)
    one.write_file("/run/closed.yaml", CLOSED)
    assert web.answers(closed) and web.answers(exposed) and resolve(web, "printer")
    fill(one)

    # What gives access has no effect, also not later.
    for command in ("dns add scanner 192.168.1.8", "invite", "mirror tool --to web", "down --leave"):
        assert_refused(one, *command.split())
    assert "cannot record the use" in guest.weavemesh(*invitation, check=False).stderr
    for command in ("device add laptop", "route add 192.0.2.3 --via=one"):
        assert_refused(one, *command.split())
    assert not unstored(one) - {"the address ring"}
    assert_refused(one, "ipam", "allocate", "spare")

    assert_stored(one, "policy apply /run/closed.yaml")
    assert not web.answers(closed, seconds=0.5)
    assert_stored(one, "hide")
    assert not web.answers(exposed, seconds=0.5)
    assert_refused(one, "expose")
    assert_stored(one, "mirror web --stop")
    assert "web to" not in one.nft("list", "table", "netdev", "weavemesh-mirror")
    assert_stored(one, "invite --revoke")
    assert "revoked" in guest.weavemesh(*invitation, check=False).stderr
    assert_stored(one, "dns remove printer")
    assert not resolve(web, "printer")
    assert_stored(one, "forget 192.0.2.9")
    assert_stored(one, "route remove 192.0.2.2")
    assert_stored(one, "device set phone --label role=guest --expires 1h")
    assert_refused(one, "device", "set", "phone", "--expires", "never")
    assert_stored(one, "device remove phone")
    # The phone's new label did not fit into the file of names, which the agent tries again once a second.
    wait_until(lambda: not unstored(one), what="the names without the phone")
    assert "wmdevices" not in one.ip("link") and not one.status()["routes"]
    assert_stored(one, "detach web")
    assert "mesh0" not in web.run("ip", "link").stdout
    assert not unstored(one) and logged_internal_errors(one) == []

    agent.kill_agent(one)
    free(one)
    one.weavemesh("up")
    wait_until_well(one)
    assert not saved_options(one).get("targets")
    status = one.status()
    assert [mirror["pod"] for mirror in status["mirrors"]] == ["db"]
    assert [(entry["state"], entry["used_from"]) for entry in status["invitations"]] == [("revoked", [])]
    assert sorted(pod["pod"] for pod in status["pods"]) == ["db", "tool"]
    assert not status["routes"] and "phone" not in one.weavemesh("device", "list").stdout
    assert policies_of(one) == [("closed", "local")] and not tool.answers(exposed, seconds=0.5)
    assert not resolve(tool, "printer") and not resolve(tool, "scanner")


def test_secrets_and_keys_are_replaced_on_a_full_disk(lab):
    one, bad = lab.lan("one", "bad")
    mount_small_disks(one)
    for folder in ("/etc/weavemesh", "/var/lib/weavemesh-admin"):
        one.run("sh", "-c", f"mkdir -p {DISK}{folder} {folder} && mount --bind {DISK}{folder} {folder}")
    one.weavemesh("up", "--init")
    bad.weavemesh(*invite(one)[:3])
    _, (address, _) = one.add_container("db")
    wait_until(lambda: bad.answers(address, seconds=1), what="the tunnel")

    def on_full_disk(command):
        fill(one)
        return one.weavemesh(*command.split(), check=False)

    fill(one)
    address = agent.addresses_of(one)[0]
    assert "not stored yet" not in " ".join(apply(one, CLOSED).stderr.split())
    assert not unstored(one) and ("closed", "mesh file") in policies_of(bad)
    for command in ("rotate-key", "admin create --replace --yes", "secret rotate"):
        assert on_full_disk(command).returncode == 0, command
    assert anchor_of(one).partition("@")[0] in file_of(one, "/etc/weavemesh/admin.trust").read_text()
    wait_until(lambda: bad.answers(address, seconds=1), what="the tunnel with the new key")
    assert on_full_disk("secret rotate --forget").returncode == 0
    wait_until(lambda: not bad.answers(address, seconds=0.5), what="the end of the tunnel")

    # Without a reserve, nothing changes, and the error says what else cuts the access.
    one.run("rm", "-f", f"{STATE}/reserve")
    key = file_of(one, KEY_FILE).read_text()
    assert "admin forget" in on_full_disk("admin create --replace --yes").stderr
    assert "weavemesh down" in on_full_disk("secret rotate").stderr
    assert file_of(one, KEY_FILE).read_text() == key and not file_of(one, f"{SECRET_FILE}.next").exists()
    assert_stored(one, "rmpeer bad")

    for command in ("admin forget --clear", "stop", "down"):
        assert on_full_disk(command).returncode == 0, command
    assert not file_of(one, f"{STATE}/revision").exists()
