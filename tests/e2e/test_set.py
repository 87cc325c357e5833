"""`weavemesh set` stores options for every later start, with or without systemd."""

import json
import re
import shlex

import pytest

from tests.toolkit.agent import wait_until_well
from tests.toolkit.disks import make_read_only
from tests.toolkit.lab import BIN
from tests.toolkit.mesh_file import invite
from tests.toolkit.systemd import OPTIONS_FILE, systemd_machine

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]


def listed(host):
    return [tuple(row.values()) for row in json.loads(host.weavemesh("set", "--json").stdout)]


def restarted(host, *words):
    """Restart the agent, and return its options."""
    host.weavemesh("stop")
    host.weavemesh("up", *words)
    return host.status()["agent"]["options"]


def test_the_file_applies_and_yields_to_arguments_and_variables(lab):
    host = lab.machine("one")
    host.write_file(OPTIONS_FILE, "# mine\nWEAVEMESH_LEASE=2h\n")
    assert restarted(host, "--init", "--nickname=it's") == ["--nickname=it's", "--lease=2h"]
    stored = host.weavemesh("set", "--mtu=1380")
    assert "`weavemesh stop` and `weavemesh up`" in stored.stdout
    assert [problem["code"] for problem in host.status()["problems"]] == ["options-changed"]
    assert listed(host) == [
        ("nickname", "it's", "running agent"),
        ("lease", "2h", "options file"),
        ("mtu", "1380", "options file"),
    ]
    host.weavemesh(*shlex.split(re.search("`weavemesh (set .*)`", host.weavemesh("stop").stderr)[1]))
    assert restarted(host) == ["--nickname=it's", "--lease=2h", "--mtu=1380"]
    assert "mtu 1380" in host.ip("link", "show", "wm0") and "# mine\n" in host.run("cat", OPTIONS_FILE).stdout
    host.weavemesh("stop")
    host.run("env", "WEAVEMESH_LEASE=3h", str(BIN / "weavemesh"), "up", "--mtu=1300")
    assert host.status()["agent"]["options"][1:] == ["--lease=3h", "--mtu=1300"]
    wait_until_well(host)


def test_a_rewritten_file_still_applies_and_a_damaged_one_prevents_the_start(lab):
    host = lab.machine("one")
    host.weavemesh("set", "--mtu=1380")
    host.write_file(OPTIONS_FILE, "WEAVEMESH_NICKNAME=other\n")
    assert restarted(host, "--init") == ["--nickname=other"]
    host.weavemesh("stop")
    for damage in (["cp", "/bin/true"], ["mkdir"]):
        host.run(*damage, OPTIONS_FILE)
        refused = host.weavemesh("up", check=False)
        assert refused.returncode and str(OPTIONS_FILE) in refused.stderr
        host.weavemesh("down")
        host.run("rm", "-r", OPTIONS_FILE)
    assert restarted(host) == []


@pytest.mark.long
def test_a_refused_option_changes_nothing(lab):
    host = lab.machine("one")
    host.write_file(OPTIONS_FILE, "WEAVEMESH_NO_DNS=maybe\n")
    host.weavemesh("set", "--unset=no-dns", "--ipalloc-range=10.48.0.0/16")
    host.weavemesh("up", "--init")
    before = host.run("cat", OPTIONS_FILE).stdout
    for words, reason in {
        "--mtu=12": "1280",
        "--mtu=": "empty",
        "--mtu=1300 --unset=mtu": "both set and unset",
        "--metrics-addr=0.0.0.0:6783": "control links",
        "--unset=ipalloc-range": "cannot change",
        "--secret-file=/absent": "/absent",
        f"--secret-file={host.run('cat', '/etc/weavemesh/secret').stdout}": "a secret, not a file",
    }.items():
        refused = host.weavemesh("set", *words.split(), check=False)
        assert refused.returncode and reason in refused.stderr, words
    assert host.run("cat", OPTIONS_FILE).stdout == before
    host.write_file(OPTIONS_FILE, f"{before}WEAVEMESH_PROXY=http://me:hunter2@proxy:1")
    assert ("proxy", "http://me:…@proxy:1", "options file") in listed(host)


@pytest.mark.long
def test_removing_an_option_clears_its_kept_and_invited_values(lab):
    one, other = lab.lan("one", "other")
    one.weavemesh("up", "--init")
    other.weavemesh(*invite(one), "--port=7000", "--interface=wm7", "--no-relay")
    assert {("port", "7000", "kept"), ("no-relay", "yes", "invitation")} <= set(listed(other))
    assert "to keep them" not in other.weavemesh("set", "--unset=port", "--unset=interface", "--unset=no-relay").stderr
    assert not re.search("port|interface|relay", str(restarted(other)))
    assert "wm7" not in other.ip("link")
    wait_until_well(one, other)


@pytest.mark.long
def test_the_service_uses_the_same_options():
    with systemd_machine("one") as host:
        host.weavemesh("up", "--init", "--mtu=1300", "--no-relay", "--port=7000")
        host.weavemesh("set", "--mtu=1380", "--unset=no-relay")
        host.weavemesh("up", "--enable")
        assert host.status()["agent"]["options"] == ["--port=7000", "--mtu=1380"]
        assert host.weavemesh("set", "--unset=port", "--mtu=1360").stderr == ""
        host.run("systemctl", "restart", "weavemesh")
        assert host.status()["agent"]["options"] == ["--mtu=1360"]
        assert listed(host) == [("mtu", "1360", "options file")]
        wait_until_well(host)


def test_a_read_only_file_loses_nothing_that_up_stores(lab):
    with systemd_machine("other") as other:
        one = lab.machine("one")
        lab.wire(one, "eth0=192.0.2.1/24", other, "eth0=192.0.2.2/24")
        one.weavemesh("up", "--init", "--ipalloc-range=10.48.0.0/16")
        other.write_file(OPTIONS_FILE, "WEAVEMESH_TARGETS=192.0.2.9\n")
        make_read_only(other, OPTIONS_FILE)
        other.weavemesh(*invite(one), "--enable", "--interface=wm7", "--no-relay")
        other.weavemesh("forget", "192.0.2.9")
        other.weavemesh("set", "--unset=interface")
        assert "read-only" in other.weavemesh("set", "--mtu=1380", check=False).stderr.lower()
        other.run("systemctl", "restart", "weavemesh")
        options = other.status()["agent"]["options"]
        assert {"--ipalloc-range=10.48.0.0/16", "--no-relay", "192.0.2.1:6783"} <= set(options)
        assert not re.search("wm7|192.0.2.9|mtu", str(options))
        wait_until_well(one, other)
