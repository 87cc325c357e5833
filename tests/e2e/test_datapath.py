"""WireGuard in the kernel and in userspace: key rotation without loss, a change by a restart, and both in one mesh."""

from functools import partial

import pytest

from tests.toolkit.lab import wait_until
from tests.toolkit.pings import Pings

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


def has_kernel_wireguard(machine):
    found = machine.run("ip", "link", "add", "wmtry", "type", "wireguard", check=False).returncode == 0
    if found:
        machine.ip("link", "del", "wmtry")
    return found


def up(machine, path, *hosts):
    """Start the agent with this data path; return its messages. Skips if the kernel has no WireGuard."""
    if path == "kernel" and not has_kernel_wireguard(machine):
        pytest.skip("needs a kernel with WireGuard")
    return machine.weavemesh("up", *hosts, "--datapath", path).stderr


def bring_up(pair, paths):
    one, other = pair
    up(one, paths[0])
    up(other, paths[1], "192.0.2.1")
    mine, theirs = one.add_pod("pod1"), other.add_pod("pod1")
    wait_until(lambda: mine.answers(str(theirs.ipv4)), what="the first answer")
    return mine, theirs


def public_key(machine):
    return machine.run("wg", "show", "wm0", "public-key").stdout.strip()


def has_shaken_hands(machine, key):
    lines = machine.run("wg", "show", "wm0", "latest-handshakes").stdout.splitlines()
    return any(line.split()[0] == key and line.split()[1] != "0" for line in lines)


@pytest.mark.parametrize("paths", [("kernel", "kernel"), ("kernel", "userspace"), ("userspace", "userspace")])
def test_a_key_rotation_loses_no_packet(pair, paths):
    one, other = pair
    mine, theirs = bring_up(pair, paths)
    keys = [public_key(other)]

    with Pings(mine, str(theirs.ipv4)) as flow:
        flow.wait_for_more()
        for machine, peer in ((other, one), (one, other), (other, one)):
            machine.weavemesh("rotate-key")
            keys.append(public_key(machine))
            wait_until(partial(has_shaken_hands, peer, keys[-1]), what="a handshake with the new key")
        flow.wait_for_more()
    assert len(set(keys)) == 4
    assert flow.lost_since_mark() == 0
    for machine, peer in ((one, other), (other, one)):
        assert machine.run("wg", "show", "wm0", "peers").stdout.split() == [public_key(peer)]


def test_a_restart_can_change_the_data_path(pair):
    _, other = pair
    mine, theirs = bring_up(pair, ("kernel", "userspace"))
    for path in ("kernel", "userspace"):
        other.weavemesh("stop")
        assert f"to the {path} data path" in up(other, path)
        wait_until(partial(mine.answers, str(theirs.ipv4)), what="an answer over the new data path")
        assert other.status()["encryption"]["datapath"].startswith(path)
        assert theirs.answers(str(mine.ipv4)) and mine.answers(str(theirs.ipv6))
