"""A host whose disk is full starts again and stays connected. Its commands say what they could not store."""

import json

import pytest

from tests.toolkit.agent import leftovers, logged_internal_errors, wait_until_connected, wait_until_well
from tests.toolkit.disks import DISK, RUN, STATE, fill, mount_small_disks
from tests.toolkit.lab import wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


def codes(machine):
    return [problem["code"] for problem in machine.status()["problems"]]


def saved_options(machine):
    return json.loads(machine.run("cat", f"{STATE}/last-options.json").stdout)["options"]


def assert_not_stored(machine, *arguments):
    result = machine.weavemesh(*arguments, check=False)
    assert (result.returncode, result.stdout) == (1, ""), arguments
    assert "`weavemesh help disk-full`" in result.stderr, result.stderr


def test_a_host_with_a_full_disk(trio):
    one, two, three = trio
    mount_small_disks(two)
    one.weavemesh("up")
    two.weavemesh("up", "192.0.2.1")
    pods = [one.add_pod("pod1"), two.add_pod("pod1")]
    two.weavemesh("down")
    fill(two)

    assert_not_stored(two, "up", "--interface", "wm1")
    # The new lease must be stored, so the address pool waits for the disk from the first link on.
    assert "is full" in two.weavemesh("up", "--lease", "2d").stderr
    three.weavemesh("up", "192.0.2.1")
    wait_until_connected(*pods, three.add_pod("pod1"))
    assert "disk-full" in codes(two)

    two.run("rm", f"{DISK}/fill")
    two.run("truncate", "-s0", f"{RUN}/agent.log")
    wait_until(lambda: saved_options(two).get("lease") == "2d", what="the options to be saved")
    wait_until_well(two)
    two.add_pod("pod2")
    assert logged_internal_errors(two) == []

    fill(two)
    two.weavemesh("uninstall")
    assert leftovers(two) == []


def test_commands_on_a_full_disk(pair):
    one, _ = pair
    mount_small_disks(one)
    one.weavemesh("up")
    containers = {name: one.add_container(name)[0] for name in ("web", "db", "collector")}
    for name in ("web", "db"):
        one.weavemesh("mirror", name, "--to", "collector")
    fill(one)

    for command in ("connect 192.0.2.2", "connect 192.0.2.2", "dns add printer 192.168.1.9", "down --leave"):
        assert_not_stored(one, *command.split())
    # These have no effect, also not later.
    for command in ("expose", "ipam allocate spare"):
        assert_not_stored(one, *command.split())

    assert_not_stored(one, "mirror", "web", "--stop")
    assert [mirror["pod"] for mirror in one.status()["mirrors"]] == ["db"]
    one.weavemesh("mirror", "db", "--stop")
    fill(one)
    assert "is full" in one.weavemesh("detach", "web", check=False).stderr
    assert "mesh0" not in containers["web"].run("ip", "link").stdout

    one.run("rm", f"{DISK}/fill")
    wait_until(lambda: saved_options(one).get("targets") == ["192.0.2.2:6783"], what="the host to be saved")
    wait_until(lambda: "disk-full" not in codes(one), what="the ring to be saved")
    assert one.weavemesh("ipam", "lookup", "spare", check=False).returncode == 1
    assert one.weavemesh("hide").stdout == "this host was not exposed\n"

    one.weavemesh("expose")
    fill(one)
    assert_not_stored(one, "hide")
