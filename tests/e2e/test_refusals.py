"""Each error is one clear sentence with a remedy and a non-zero exit status, and leaves nothing behind."""

import socket

import pytest

from tests.toolkit.agent import SECRET_FILE, kill_agent, leftovers, start_mesh, wait_until_well
from tests.toolkit.lab import BIN
from tests.toolkit.remedies import run_remedy

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


def refused(machine, *arguments, says, leaves=False):
    """`weavemesh …` fails with one line that contains `says`. Nothing is left behind, unless `leaves`."""
    result = machine.weavemesh(*arguments, check=False)
    assert result.returncode not in (0, 3), result.stdout
    lines = [line for line in result.stderr.splitlines() if line.startswith("weavemesh: ")]
    assert len(lines) == 1, result.stderr
    assert "Traceback" not in result.stderr
    assert says in lines[0], lines[0]
    assert ";" in lines[0], f"the remedy is missing: {lines[0]}"
    if not leaves:
        assert leftovers(machine) == []
    return lines[0]


@pytest.mark.long
@pytest.mark.parametrize(
    ("preparation", "says", "remedy"),
    [
        (f"rm {SECRET_FILE}", "no cluster secret", "weavemesh"),
        (f"chmod 644 {SECRET_FILE}", SECRET_FILE, "chmod 600"),
        ("ip route add 10.36.0.0/16 dev eth0", "10.36.0.0/16", "--ipalloc-range"),
        ("mount -t tmpfs -o size=16k wm /var/lib; ! cat /dev/zero >/var/lib/fill", "full", "free"),
    ],
)
def test_a_host_that_is_not_prepared(pair, preparation, says, remedy):
    pair[0].run("sh", "-ec", preparation)
    assert remedy in refused(pair[0], "up", says=says).partition(";")[2]


@pytest.mark.long
@pytest.mark.parametrize(
    ("preparation", "says", "choice"),
    [
        (f"rm {SECRET_FILE}", "no cluster secret", "--init"),
        (f"rm {SECRET_FILE}", "no cluster secret", "--write"),
        (f"chmod 644 {SECRET_FILE}", "readable by others", "chmod"),
        (f"chown 65534 {SECRET_FILE}", "belongs to user", "chown"),
        ("install -d -o 65534 /var/lib/weavemesh", "belongs to user", "chown"),
    ],
)
def test_the_remedy_prepares_the_host(pair, preparation, says, choice):
    one, _ = pair
    one.run("sh", "-ec", preparation)
    run_remedy(one, refused(one, "up", says=says).partition("; ")[2], choose=choice)
    one.weavemesh("up")
    wait_until_well(one)


@pytest.mark.long
@pytest.mark.parametrize("kind", [socket.SOCK_STREAM, socket.SOCK_DGRAM], ids=["tcp", "udp"])
def test_a_taken_port(pair, kind):
    with pair[0].call(lambda: socket.socket(type=kind)) as taken:
        taken.bind(("", 6783))
        refused(pair[0], "up", says="6783")


def test_no_wireguard_at_all(pair):
    one, _ = pair
    if one.run("ip", "link", "add", "wmtry", "type", "wireguard", check=False).returncode == 0:
        pytest.skip("needs a kernel without WireGuard")
    one.run("sh", "-c", "mount --bind /dev/null $(command -v wireguard-go)")
    refused(one, "up", says="WireGuard")


def test_not_root(pair):
    one, _ = pair
    # In a user namespace without a mapping, we have no rights, but can still read the program's files.
    result = one.run("unshare", "--user", str(BIN / "weavemesh"), "up", check=False)
    assert result.returncode == 1
    assert result.stderr.startswith("weavemesh: ") and "root" in result.stderr and "sudo" in result.stderr
    assert leftovers(one) == []


@pytest.mark.long
def test_commands_with_other_directories_leave_a_running_agent_alone(pair):
    one, _ = pair
    one.weavemesh("up")
    pod = one.add_pod("pod1")
    before = leftovers(one)
    directories = "--run-dir=/run/wm-second", "--state-dir=/var/lib/wm-second"
    up = "up", "--interface=wm1", "--port=7000", "--ipalloc-range=10.128.0.0/16"
    for command in (up, (*up, "--foreground"), ("down",), ("reset",), ("uninstall",), ("kubernetes", "agent")):
        refused(one, *command, *directories, says="another weavemesh agent runs", leaves=True)
    assert one.run("sh", "-c", "ls -d /run/wm-second /var/lib/wm-second", check=False).stdout == ""
    assert leftovers(one) == before
    assert pod.answers("192.0.2.1")
    wait_until_well(one)

    # wireguard-go outlives the agent, and must not have inherited its lock.
    kill_agent(one)
    one.weavemesh("up")


@pytest.mark.long
def test_a_changed_range(pair):
    one, _ = pair
    one.weavemesh("up")
    one.weavemesh("down")
    line = refused(one, "up", "--ipalloc-range", "10.128.0.0/16", says="10.32.0.0/12")
    assert "weavemesh reset" in line
    run_remedy(one, line)
    one.weavemesh("up")


@pytest.mark.long
def test_a_user_who_cannot_read_the_folders(pair):
    one, _ = pair
    one.run("install", "-d", "-m", "700", "/var/lib/weavemesh", "/run/bin")
    # The user changes after the imports, because only root may be able to read Python and the project.
    program = "import os, sys, weavemesh.cli.main as cli;"
    program += "cli.ROOT.get_command(None, sys.argv[1]); os.seteuid(65534); sys.exit(cli.main())"
    for command in ("reset", "down --leave", "cni install --bin-dir /run/bin"):
        result = one.run(str(BIN / "python"), "-c", program, *command.split(), check=False)
        assert result.returncode == 1
        assert result.stderr.startswith("weavemesh: ")
        assert result.stderr.splitlines()[0].endswith("; run it as root")


@pytest.mark.long
def test_a_torn_identity_without_a_copy(pair):
    one, other = pair
    start_mesh(one, other)
    one.weavemesh("down")
    one.run("truncate", "-s", "0", "/var/lib/weavemesh/identity.key", "/var/lib/weavemesh/identity.key.copy")
    line = refused(one, "up", says="/var/lib/weavemesh/identity.key is damaged")
    run_remedy(one, line, HOST="192.0.2.2")
    assert one.status()["ipam"]["ring_id"] == other.status()["ipam"]["ring_id"]


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        (("up", "host:99999"), "99999"),
        (("up", "--ipalloc-range", "10.32.0.1/12"), "10.32.0.1/12"),
        (("up", "--interface", "eth7"), "eth7"),
        (("up", "--ipalloc-default-subnet", "10.64.0.0/16"), "not inside the range 10.32.0.0/12"),
        (("up", "--initial-peers", "none"), "--initial-peers"),
        (("up", "--mtu", "100"), "100"),
        (("up", "--advertise", "nowhere"), "nowhere"),
    ],
)
def test_bad_arguments(pair, arguments, says):
    one, _ = pair
    refused(one, *arguments, says=says)
