"""A new host joins with the line that `weavemesh invite` prints, and each bad invitation has its own error."""

import json
import socket
import ssl
import subprocess
import sys
from contextlib import suppress

import msgspec
import pytest

from tests.toolkit.agent import SECRET_FILE, addresses_of, file_of, kill_agent, log_lines, wait_until_well
from tests.toolkit.lab import BIN, running, wait_until
from tests.toolkit.mesh_file import invite
from tests.toolkit.nat import Internet
from tests.toolkit.office import NETWORK, office_behind, route_of
from tests.toolkit.systemd import systemd_machine
from weavemesh.access.invitations.token import Invitation
from weavemesh.credentials.identity import Identity
from weavemesh.mesh.control.transport import framing
from weavemesh.mesh.control.transport.tls import TlsChannel

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


@pytest.fixture
def hosts(lab):
    """`one` runs a mesh. The others have nothing."""
    machines = lab.lan("one", "two", "three")
    machines[0].weavemesh("up", "--init")
    return machines


def refusal(machine, arguments):
    """The error of a command that changes nothing, except that a new host remembers whom it was told to join."""
    files = "find /etc/weavemesh /var/lib/weavemesh -type f ! -name last-options.json ! -name lock"
    listing = ("sh", "-c", f"{files} -exec cksum {{}} + 2>/dev/null; ip -o link")
    before = machine.run(*listing).stdout
    result = machine.weavemesh(*arguments, check=False)
    assert result.returncode in (1, 2) and machine.run(*listing).stdout == before
    assert "wmi1-" not in result.stderr and "Traceback" not in result.stderr
    return result.stderr


def test_a_host_behind_a_nat_joins_with_the_ranges_and_the_options_of_the_mesh(lab):
    internet = Internet(lab)
    first, new = internet.public("first"), internet.behind("new", "symmetric")
    first.weavemesh("up", "--init", "--ipalloc-range=10.48.0.0/16", "--dns-domain=shop.test", "--port=7000")
    first.weavemesh("route", "add", "172.20.0.0/24", "--via=first")
    arguments = invite(first)
    name = first.status()["agent"]["name"]
    assert arguments[3:] == ["--dns-domain=shop.test", f"--route=172.20.0.0/24={name}"]
    assert "will not start after a reboot" in new.weavemesh(*arguments).stderr
    wait_until(lambda: new.answers(addresses_of(first)[0], seconds=1), what="the tunnel")
    assert addresses_of(new)[0].startswith("10.48.")
    assert new.run("stat", "-c%a", SECRET_FILE).stdout == "600\n"

    pid = new.status()["agent"]["pid"]
    kept = new.run("sh", "-c", f"cat /proc/{pid}/cmdline /proc/{pid}/environ /var/lib/weavemesh/last-options.json")
    assert "wmi1-" not in kept.stdout + "".join(log_lines(new) + log_lines(first))
    assert "was used from" in first.weavemesh("status", "--details", check=False).stdout
    new.weavemesh("stop")
    assert "already a member" in new.weavemesh(*arguments).stderr


def test_each_bad_invitation_has_its_own_error_and_changes_nothing(hosts):
    one, two, three = hosts
    used, expired, revoked, spare = invite(one), invite(one, "--expires=1s"), invite(one), invite(one)
    two.run(str(BIN / "weavemesh"), "up", env={"WEAVEMESH_INVITATION": used[2]})
    assert "wmi1-" not in two.run("cat", f"/proc/{two.status()['agent']['pid']}/environ").stdout
    one.weavemesh("invite", "--revoke", Invitation.parse(revoked[2]).name)
    one.run("sleep", "1")
    kill_agent(one)
    assert "cannot be reached" in refusal(three, spare)
    one.weavemesh("up")
    assert "already used" in refusal(three, used)
    assert "has expired" in refusal(three, expired)
    assert "was revoked" in refusal(three, revoked)
    assert "mistyped" in refusal(three, [*spare[:2], spare[2][:-1]])
    assert "--invitation" in refusal(three, ["up", spare[2]])
    assert "--mtu" in refusal(three, [*spare, "--mtu=7"])
    assert "--init" in refusal(three, ["up", "--init", "192.0.2.1"])

    three.weavemesh("secret", "--write")
    assert "a different mesh" in refusal(three, spare)
    three.run("rm", SECRET_FILE)
    one.weavemesh("secret", "rotate")
    assert "change of the cluster secret" in refusal(three, spare)
    assert "being changed" in one.weavemesh("invite", check=False).stderr
    one.run("rm", f"{SECRET_FILE}.next")
    one.restart_agent()
    assert "change of the cluster secret" in refusal(three, spare)
    listed = one.status()["invitations"]
    assert [entry["used_from"] for entry in listed] == [["192.0.2.2"], [], [], []]
    one.weavemesh("reset")
    one.weavemesh("up", "--init")
    assert "does not know the invitation" in refusal(three, spare)


def test_of_two_hosts_that_race_for_one_use_exactly_one_joins(hosts):
    one, *others = hosts
    command = (str(BIN / "weavemesh"), *invite(one))
    racers = [machine.start(*command, stderr=subprocess.PIPE) for machine in others]
    errors = [racer.communicate(timeout=120)[1] for racer in racers]
    assert sorted(racer.returncode for racer in racers) == [0, 1]
    assert sum("already used" in error for error in errors) == 1
    assert sum(file_of(machine, SECRET_FILE).exists() for machine in others) == 1
    assert len(one.status()["peers"]) == 2


def test_uses_are_counted_and_a_host_that_lost_the_answer_may_ask_again(hosts):
    one, two, three = hosts
    arguments = invite(one, "--uses=2")
    two.weavemesh(*arguments)
    two.weavemesh("stop")
    two.run("rm", SECRET_FILE)
    two.weavemesh(*arguments)
    three.weavemesh(*arguments)
    wait_until_well(*hosts)
    assert len(one.status()["peers"]) == 3


def test_an_invitation_opens_no_control_link(hosts):
    one, two, _ = hosts
    invitation = Invitation.parse(json.loads(one.weavemesh("invite", "--json").stdout)["invitation"])
    one.weavemesh("invite", "--revoke")
    context = invitation.issuer(Identity.generate(nickname="guest")).contexts().dial

    def exchange(server_name):
        received = b""
        connection = two.call(lambda: socket.create_connection(("192.0.2.1", 6783), timeout=60))
        with context.wrap_socket(connection, server_hostname=server_name) as tls, suppress(ConnectionError):
            tls.sendall(framing.encode_message(framing.Hello()))
            while chunk := tls.recv(65536):
                received += chunk
        return received

    frames = framing.FrameDecoder().feed(exchange(invitation.name))
    (sealed,) = (frame for frame in frames if not frame.is_message)
    assert b"revoked" not in sealed.content and msgspec.msgpack.decode(invitation.unseal(sealed.content)) == "revoked"
    for name in (None, "another"):
        with pytest.raises(ssl.SSLError):
            exchange(name)
    stranger = TlsChannel(context, outbound=True, server_name="placeholder")
    stranger.start()
    with two.call(lambda: socket.create_connection(("192.0.2.1", 6783), timeout=60)) as connection:
        connection.sendall(stranger.outgoing().replace(b"placeholder", b"\xff" * len("placeholder")))
        connection.recv(1)
    assert "Traceback" not in "".join(log_lines(one))
    assert len(one.status()["peers"]) == 1 and not one.status()["router"]["connections"]


def test_enable_without_systemd_uses_no_invitation(hosts):
    one, two, _ = hosts
    arguments = invite(one)
    assert "needs systemd" in refusal(two, [*arguments, "--enable"])
    assert "is open for 1 more" in one.weavemesh("status").stdout


@pytest.mark.long
def test_what_an_invitation_gave_stays_until_a_command_removes_it(lab):
    one, two, three = lab.lan("one", "two", "three")
    office_behind(lab, one)
    one.weavemesh("up", "--init", "--dns-domain=shop.test")
    one.weavemesh("route", "add", NETWORK, "--via=one")
    two.weavemesh(*invite(one), "--nickname=second")
    line = invite(two)
    three.weavemesh(*line, "--lease=12h")

    def restart(*options):
        three.restart_agent(*options)
        return three.status()["agent"]["options"]

    assert {"--dns-domain=shop.test", "--lease=12h"} <= {*restart()}
    assert route_of(three)["sources"] == ["local"]
    assert "already a member" in three.weavemesh(*line, "--lease=12h").stderr
    assert {"--lease=2h", "--no-relay"} <= {*restart("--lease=2h", "--no-relay")}
    assert "--lease=12h" in (options := restart("--unset=dns-domain")) and "--no-relay" not in options
    three.weavemesh("route", "add", NETWORK, "--via=one,second")
    three.weavemesh("route", "remove", NETWORK)
    assert "--dns-domain=shop.test" not in restart()
    assert route_of(three) is None


@pytest.mark.long
def test_with_the_service_the_options_of_an_invitation_apply_and_its_routes_are_ordinary(lab):
    with systemd_machine("host") as host:
        first = lab.machine("first")
        lab.wire(host, "eth0=192.0.2.2/24", first, "eth0=192.0.2.1/24")
        office_behind(lab, first)
        first.weavemesh("up", "--init", "--dns-domain=shop.test")
        first.weavemesh("route", "add", NETWORK, "--via=first")
        host.weavemesh(*invite(first))
        host.restart_agent("--enable")
        assert "shop.test" in (stored := host.weavemesh("set").stdout) and "route" not in stored
        assert host.status()["dns"]["domain"] == "shop.test"
        host.weavemesh("route", "remove", NETWORK)
        host.weavemesh("up", "--enable", "--unset=dns-domain")
        assert host.status()["dns"]["domain"] == "mesh.internal"


def test_the_install_line_fits_the_signature_and_the_url_of_the_release(lab):
    host = lab.machine("host")
    host.weavemesh("up", "--init")
    host.environment["no_proxy"] = "*"
    for name in ("unsigned/UNSIGNED", "signed/SHA256SUMS.asc"):
        host.write_file(f"/run/www/{name}", "")
    for name in ("home", "mirror"):
        host.write_file(f"/run/www/{name}/URL", "http://127.0.0.1:8000/home\n")

    def line(release):
        return host.weavemesh("invite", "--endpoint=192.0.2.1", f"--install=http://127.0.0.1:8000/{release}").stdout

    with running(host.start(sys.executable, "-m", "http.server", "-b", "127.0.0.1", "-d", "/run/www")):
        wait_until(lambda: host.run("ss", "-Hltn", "sport = :8000").stdout, what="the web server")
        assert "/unsigned --unsigned --invitation " in line("unsigned")
        assert "--unsigned" not in line("signed") + line("missing")
        assert "| sh -s -- --invitation " in line("home/")
        assert "| sh -s http://127.0.0.1:8000/mirror --invitation " in line("mirror")
        host.write_file("/etc/weavemesh/release-key", "")
        assert "--unsigned" not in line("unsigned")


@pytest.mark.long
def test_an_invitation_replaces_the_stored_range_of_a_former_mesh(hosts):
    one, two, _ = hosts
    two.weavemesh("set", "--ipalloc-range", "10.112.0.0/12")
    two.weavemesh(*invite(one))
    two.restart_agent()
    wait_until_well(two)
    assert addresses_of(two)[0].startswith("10.47.")
