"""The installers refuse a host that they would leave unprotected, and accept it after the remedy."""

import pytest

from tests.toolkit.lab import PROJECT
from tests.toolkit.systemd import systemd_machine

pytestmark = pytest.mark.root

UNIT = "/etc/systemd/system/weavemesh-guard.service"


def refusal(host, *arguments):
    done = host.run("sh", str(PROJECT / "deploy/debian/preinst"), *arguments, check=False)
    assert bool(done.returncode) == bool(done.stderr)
    return done.stderr


def test_a_release_before_the_adjacent_one_must_be_taken_down():
    with systemd_machine("host") as host:
        host.weavemesh("up", "--init")
        host.add_pod("web")
        host.weavemesh("stop")
        for version in ("0.1.0", "0.6.0~dev12+g1a2b3c4"):
            assert "`weavemesh down`" in refusal(host, "upgrade", version)
        for version in ("", "0.7.0", "0.7.0~dev12+g1a2b3c4", "0.10.0", "1.1.0"):
            assert not refusal(host, "upgrade", version)
        assert not refusal(host, "abort-upgrade", "0.6.0")
        host.weavemesh("down")
        assert not refusal(host, "upgrade", "0.6.0")


def test_a_guard_unit_must_run_the_loader_unless_it_is_masked():
    with systemd_machine("host") as host:
        host.write_file(UNIT, "# weavemesh-guard\n[Service]\nExecStart=/bin/true\n")
        assert "delete it" in refusal(host, "upgrade", "0.7.0") and refusal(host, "install")
        host.run("rm", UNIT)
        assert not refusal(host, "upgrade", "0.7.0")
        host.run("ln", "-s", "/dev/null", UNIT)
        assert not refusal(host, "upgrade", "0.7.0")
