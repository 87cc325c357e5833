"""Each error is one clear sentence with a remedy and a non-zero exit status, and leaves nothing behind."""

import pytest

from tests.toolkit.agent import SECRET_FILE, leftovers, wait_until_well
from tests.toolkit.lab import BIN, running, wait_until
from weavemesh.credentials.cluster_secret import ClusterSecret

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


def refused(machine, *arguments, says, leaves=False, code=None):
    """`weavemesh …` fails with one line that contains `says`. Nothing is left behind, unless `leaves`."""
    result = machine.weavemesh(*arguments, check=False)
    assert result.returncode not in (0, 3), result.stdout
    lines = [line for line in result.stderr.splitlines() if line.startswith("weavemesh: ")]
    assert len(lines) == 1, result.stderr
    assert "Traceback" not in result.stderr
    assert says in lines[0], lines[0]
    assert ";" in lines[0], f"the remedy is missing: {lines[0]}"
    assert code is None or f"`weavemesh help {code}`" in result.stderr
    if not leaves:
        assert leftovers(machine) == []
    return lines[0]


def test_a_wrong_secret(pair):
    one, other = pair
    one.weavemesh("up")
    other.write_file(SECRET_FILE, ClusterSecret.generate().text())
    refused(other, "up", "192.0.2.1", says="another cluster secret", code="wrong-secret")


def test_no_secret(pair):
    one, _ = pair
    one.run("rm", SECRET_FILE)
    refused(one, "up", says="no cluster secret")


def test_a_secret_that_others_can_read(pair):
    one, _ = pair
    one.run("chmod", "644", SECRET_FILE)
    line = refused(one, "up", says=SECRET_FILE)
    assert "chmod 600" in line


def test_a_weak_secret(pair):
    one, _ = pair
    one.write_file(SECRET_FILE, "password123")
    refused(one, "up", says="weak")


def test_a_taken_port(pair):
    one, _ = pair
    with running(
        one.start("python3", "-c", "import socket, time; s = socket.create_server(('', 6783)); time.sleep(60)")
    ):
        wait_until(lambda: ":6783" in one.run("ss", "-ltn").stdout, what="the port to be taken")
        refused(one, "up", says="6783")


def test_a_taken_udp_port(pair):
    one, _ = pair
    taker = (
        "import socket, time; s = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM); s.bind(('', 6783)); time.sleep(60)"
    )
    with running(one.start("python3", "-c", taker)):
        wait_until(lambda: ":6783" in one.run("ss", "-lun").stdout, what="the port to be taken")
        refused(one, "up", says="6783")


def test_a_range_that_overlaps_a_route_of_the_host(pair):
    one, _ = pair
    one.ip("route", "add", "10.36.0.0/16", "dev", "eth0")
    line = refused(one, "up", says="10.36.0.0/16")
    assert "--ipalloc-range" in line


def test_no_wireguard_at_all(pair):
    one, _ = pair
    if one.run("ip", "link", "add", "wmtry", "type", "wireguard", check=False).returncode == 0:
        pytest.skip("needs a kernel without WireGuard")
    one.environment["PATH"] = "/usr/sbin/nowhere:/bin:/sbin"
    one.run("sh", "-c", "mount -t tmpfs wm /usr/sbin/nowhere 2>/dev/null; true")
    one.run(
        "sh",
        "-c",
        'for p in /usr/bin/wireguard-go /bin/wireguard-go; do mount --bind /dev/null "$p" 2>/dev/null; done; true',
    )
    refused(one, "up", says="WireGuard")


def test_not_root(pair):
    one, _ = pair
    # In a user namespace without a mapping, we have no rights, but can still read the program's files.
    result = one.run("unshare", "--user", str(BIN / "weavemesh"), "up", check=False)
    assert result.returncode == 1
    assert result.stderr.startswith("weavemesh: ") and "root" in result.stderr and "sudo" in result.stderr
    assert leftovers(one) == []


def test_a_state_folder_on_a_full_disk(pair):
    one, _ = pair
    one.run(
        "sh",
        "-c",
        "mkdir /run/full && mount -t tmpfs -o size=16k wm /run/full && head -c 99999 /dev/zero >/run/full/fill || true",
    )
    refused(one, "up", "--state-dir", "/run/full/state", says="full")


def test_a_second_agent_on_the_same_state_folder(pair):
    one, _ = pair
    one.weavemesh("up")
    refused(
        one,
        "up",
        "--run-dir",
        "/run/second",
        "--interface",
        "wm1",
        "--port",
        "7000",
        says="state directory",
        leaves=True,
    )
    wait_until_well(one)
    assert "wm1" not in one.ip("-o", "link")


def test_a_changed_range(pair):
    one, _ = pair
    one.weavemesh("up")
    one.weavemesh("down")
    line = refused(one, "up", "--ipalloc-range", "10.128.0.0/16", says="10.32.0.0/12")
    assert "weavemesh reset" in line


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
        assert result.stderr.endswith("; run it as root\n")


def test_a_torn_identity_without_a_copy(pair):
    one, _ = pair
    one.weavemesh("up")
    one.weavemesh("down")
    one.run("truncate", "-s", "0", "/var/lib/weavemesh/identity.key", "/var/lib/weavemesh/identity.key.copy")
    line = refused(one, "up", says="/var/lib/weavemesh/identity.key is damaged")
    assert "weavemesh reset" in line
    one.weavemesh("reset")
    one.weavemesh("up")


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
