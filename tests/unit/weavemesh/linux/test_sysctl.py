"""Tests that only sysctls with a wrong value are written, and that failed writes are reported."""

from pathlib import Path

import pytest

from weavemesh.linux.sysctl import Settings


@pytest.fixture
def tree(tmp_path):
    """Return a fake /proc/sys for a host on which eth0 accepts router advertisements."""
    write(tmp_path, "net/ipv4/ip_forward", "0\n")
    write(tmp_path, "net/ipv6/conf/all/forwarding", "0\n")
    for interface, accept_ra in (
        ("all", "1"),
        ("default", "1"),
        ("lo", "1"),
        ("eth0", "1"),
        ("eth1", "0"),
        ("eth2", "2"),
    ):
        write(tmp_path, f"net/ipv6/conf/{interface}/accept_ra", f"{accept_ra}\n")
    write(tmp_path, "net/ipv6/conf/wm0/disable_ipv6", "0\n")
    write(tmp_path, "net/ipv4/conf/all/rp_filter", "0\n")
    write(tmp_path, "net/ipv4/conf/wm0/rp_filter", "0\n")
    return tmp_path


def write(root, key, value):
    path = root / key
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_text(value)


def test_forwarding_is_enabled_and_router_advertisements_are_still_accepted(tree):
    first, second = Settings(root=tree), Settings(root=tree)
    first.prepare_host()
    assert list(map(str, first.changed)) == [
        "net.ipv4.ip_forward set from 0 to 1",
        "net.ipv6.conf.default.accept_ra set from 1 to 2",
        "net.ipv6.conf.eth0.accept_ra set from 1 to 2",
        "net.ipv6.conf.all.forwarding set from 0 to 1",
    ]
    second.prepare_host()
    assert (second.changed, second.problems) == ([], [])


def test_a_host_that_already_forwards_still_ignores_router_advertisements(tree):
    write(tree, "net/ipv6/conf/all/forwarding", "1\n")
    settings = Settings(root=tree)
    settings.prepare_host()
    assert settings.read("net/ipv6/conf/eth0/accept_ra") == "1"


def test_an_interface_that_already_forwards_still_ignores_router_advertisements(tree):
    write(tree, "net/ipv6/conf/eth0/forwarding", "1\n")
    settings = Settings(root=tree)
    settings.prepare_host()
    assert settings.read("net/ipv6/conf/eth0/accept_ra") == "1"


def test_ipv6_is_not_forwarded_if_this_loses_router_advertisements(tree, monkeypatch):
    deny(monkeypatch, "eth0/accept_ra")
    settings = Settings(root=tree)
    settings.prepare_host()
    assert settings.read("net/ipv6/conf/all/forwarding") == "0"
    (problem,) = settings.problems
    assert (problem.code, problem.subject) == ("sysctl-failed", "net.ipv6.conf.eth0.accept_ra")
    assert "sysctl -w net.ipv6.conf.eth0.accept_ra=2" in problem.remedy


def test_correct_settings_need_no_write_permission(tree, monkeypatch):
    write(tree, "net/ipv4/ip_forward", "1\n")
    write(tree, "net/ipv6/conf/all/forwarding", "1\n")
    deny(monkeypatch, "")
    settings = Settings(root=tree)
    settings.prepare_host()
    settings.prepare_interface("wm0")
    assert (settings.changed, settings.problems) == ([], [])


@pytest.mark.parametrize(
    ("everywhere", "own", "after"),
    [("0", "0", "0"), ("1", "0", "2"), ("0", "1", "2"), ("1", "2", "2"), ("2", "1", "1")],
)
def test_the_reverse_path_filter_is_never_strict(tree, everywhere, own, after):
    write(tree, "net/ipv4/conf/all/rp_filter", everywhere)
    write(tree, "net/ipv4/conf/wm0/rp_filter", own)
    settings = Settings(root=tree)
    settings.prepare_interface("wm0")
    assert settings.read("net/ipv4/conf/wm0/rp_filter") == after


def test_ipv6_and_forwarding_are_enabled_on_the_tunnel_device(tree):
    write(tree, "net/ipv4/ip_forward", "1\n")
    write(tree, "net/ipv6/conf/wm0/disable_ipv6", "1\n")
    write(tree, "net/ipv4/conf/wm0/forwarding", "0\n")
    settings = Settings(root=tree)
    settings.enable_ipv6("wm0")
    settings.prepare_interface("wm0")
    assert list(map(str, settings.changed)) == [
        "net.ipv6.conf.wm0.disable_ipv6 set from 1 to 0",
        "net.ipv4.conf.wm0.forwarding set from 0 to 1",
    ]


def test_settings_that_do_not_exist_are_no_failure(tmp_path):
    write(tmp_path, "net/ipv4/ip_forward", "1")
    settings = Settings(root=tmp_path)
    settings.prepare_host()
    settings.prepare_interface("wm0")
    assert not settings.has_ipv6()
    assert (settings.changed, settings.problems) == ([], [])


def deny(monkeypatch, part):
    """Make writes to paths that contain `part` fail, as on a read-only /proc/sys. File modes would not stop root."""
    original = Path.write_text

    def write_text(self, data, encoding=None):
        if part in str(self):
            raise OSError(30, "Read-only file system")
        return original(self, data, encoding=encoding)

    monkeypatch.setattr(Path, "write_text", write_text)
