"""Where a systemd service is in charge of the agent, the commands work through it."""

import pytest

from tests.toolkit.agent import SECRET_FILE, file_of, kill_agent, leftovers, pod_leftovers, undisturbed, wait_until_well
from tests.toolkit.lab import BIN, wait_until
from tests.toolkit.remedies import follow_remedy, run_remedy
from tests.toolkit.saved_text import STORED_WAYS, WAYS
from tests.toolkit.systemd import LOG, OPTIONS_FILE, shown, systemd_machine
from weavemesh.credentials.cluster_secret import ClusterSecret

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

PEER = "192.0.2.2"
SWITCHES = "/proc/sys/net/ipv4/ip_forward", "/proc/sys/net/netfilter/nf_conntrack_acct"


@pytest.fixture
def host():
    with systemd_machine("host") as machine:
        machine.write_file(SECRET_FILE, ClusterSecret.generate().text())
        yield machine


@pytest.fixture
def peer(lab, host):
    machine = lab.machine("peer")
    lab.wire(host, "eth0=192.0.2.1/24", machine, f"eth0={PEER}/24")
    machine.write_file(SECRET_FILE, host.run("cat", SECRET_FILE).stdout)
    machine.weavemesh("up")
    return machine


def assert_service_runs_the_agent(host, *, unit="weavemesh"):
    assert shown(host, "MainPID", unit=unit) == str(host.status()["agent"]["pid"])


def assert_stopped(host, *, unit="weavemesh"):
    assert shown(host, "ActiveState", unit=unit) in ("inactive", "failed")
    assert host.weavemesh("status", check=False).returncode == 3


@pytest.mark.long
def test_all_commands_that_start_or_end_the_agent(host, peer):
    host.run("systemctl", "enable", "weavemesh")
    host.weavemesh("up", PEER)
    pods = host.add_pod("web"), peer.add_pod("db")
    wait_until_well(host, peer)
    with undisturbed(*pods):
        assert "until `weavemesh up` or the next boot" in host.weavemesh("stop").stdout
        assert_stopped(host)
        host.weavemesh("up")
    host.weavemesh("stop")
    pods[0].cni("DEL")
    host.weavemesh("up")
    wait_until(lambda: not pod_leftovers(host), what="the removal of the pod")
    for command, hosts in ((["down"], []), (["down", "--leave"], [PEER]), (["reset"], [PEER])):
        assert_service_runs_the_agent(host)
        assert host.run("cat", *SWITCHES).stdout == "1\n1\n"
        host.weavemesh(*command)
        assert_stopped(host)
        assert leftovers(host) == []
        assert host.run("cat", *SWITCHES).stdout == "0\n0\n"
        assert host.weavemesh("up", *hosts).stdout.startswith("ready")
        assert PEER in host.weavemesh("status", "targets", check=False).stdout
    kill_agent(host)
    host.weavemesh("stop")
    assert_stopped(host)


@pytest.mark.long
def test_the_service_replaces_an_agent_that_was_started_by_hand(host):
    host.weavemesh("up", "--policy=observe", "--port=7000")
    assert shown(host, "ActiveState") == "inactive", "it is only installed"
    host.run("systemctl", "start", "weavemesh")
    assert_service_runs_the_agent(host)
    assert host.status()["agent"]["options"] == ["--port=7000"]
    host.weavemesh("reset")
    host.weavemesh("up")
    assert_service_runs_the_agent(host)
    host.run("systemctl", "stop", "weavemesh")
    host.weavemesh("up")
    assert shown(host, "ActiveState") == "inactive"


def test_options_come_from_the_file_and_a_change_asks_for_a_restart(host):
    host.run("systemctl", "enable", "weavemesh")
    refused = host.weavemesh("up", "--policy=observe", check=False)
    assert f"{OPTIONS_FILE}; run `weavemesh set --policy=observe`" in refused.stderr
    assert_stopped(host)
    run_remedy(host, refused)
    host.weavemesh("up", "--policy=observe")
    wait_until_well(host)
    host.write_file(OPTIONS_FILE, "#WEAVEMESH_POLICY=observe\n")
    assert any("WEAVEMESH_POLICY" in problem["sentence"] for problem in host.status()["problems"])
    assert "still runs with --policy=observe" in host.weavemesh("up").stderr
    follow_remedy(host, "options-changed")


@pytest.mark.long
def test_the_service_gets_its_options_however_they_were_saved(host):
    path, secret = file_of(host, OPTIONS_FILE), file_of(host, SECRET_FILE)
    secret.write_bytes(WAYS["powershell"](secret.read_text()))
    for way in ("notepad", "powershell", "windows-1252"):
        path.write_bytes(
            STORED_WAYS[way]("WEAVEMESH_POLICY=observe\nexport WEAVEMESH_NICKNAME=zürich\nWEAVEMESH_NO_DNS=1 # c")
        )
        host.run("systemctl", "restart", "weavemesh")
        assert host.status()["agent"]["options"] == ["--no-dns", "--policy=observe", "--nickname=zürich"], way
    path.write_bytes(b"WEAVEMESH_POLICY=observe\n" + WAYS["powershell"]("WEAVEMESH_NO_DNS=1\n"))
    host.run("systemctl", "restart", "weavemesh", check=False)
    assert_stopped(host)
    assert f"{OPTIONS_FILE} is not text" in host.run("cat", LOG).stdout


@pytest.mark.long
def test_up_tells_why_the_service_fails_and_a_boot_creates_no_second_mesh(host, peer):
    del peer
    host.run("systemctl", "enable", "weavemesh")
    host.write_file(SECRET_FILE, ClusterSecret.generate().text())
    assert "different cluster secret" in host.weavemesh("up", PEER, check=False).stderr
    assert_stopped(host)
    assert host.run("systemctl", "start", "weavemesh", check=False).returncode
    assert host.weavemesh("set").stdout.split()[3:] == ["targets", PEER, "kept"]


@pytest.mark.long
def test_systemd_tries_again_as_long_as_that_can_help(host):
    host.run("mv", SECRET_FILE, "/etc/elsewhere")
    host.run("systemctl", "start", "weavemesh", check=False)
    assert_stopped(host)
    assert "no cluster secret" in host.run("cat", LOG).stdout

    host.write_file(OPTIONS_FILE, "WEAVEMESH_SECRET_FILE=/etc/elsewhere\nWEAVEMESH_RUN_DIR=/run/weavemesh/other\n")
    host.ip("route", "add", "10.32.5.0/24", "dev", "lo")
    host.run("systemctl", "start", "weavemesh", check=False)
    wait_until(lambda: int(shown(host, "NRestarts")) > 5, what="more attempts than systemd makes by default")
    host.ip("route", "delete", "10.32.5.0/24", "dev", "lo")
    wait_until_well(host)
    host.weavemesh("secret", "fingerprint")


@pytest.mark.long
def test_systemd_does_not_try_again_with_an_option_that_can_never_work(host):
    host.run("systemctl", "start", "weavemesh")
    host.write_file(f"{OPTIONS_FILE}.shared", ClusterSecret.generate().text(), mode=0o644)
    for line, remedy in {
        "WEAVEMESH_IPALLOC_RANGE=10.128.0.0/16": "weavemesh set --ipalloc-range 10.32.0.0/12",
        "WEAVEMESH_IPALLOC_RANGE6=fd00:1::/64": "weavemesh set --unset ipalloc-range6",
        "WEAVEMESH_SECRET=password": "--force-weak-secret",
        f"WEAVEMESH_SECRET_FILE={OPTIONS_FILE}.shared": "chmod 600",
        "WEAVEMESH_STATE_DIR=/var/lib/elsewhere": "ReadWritePaths=",
    }.items():
        host.write_file(OPTIONS_FILE, line)
        host.run("systemctl", "restart", "weavemesh", check=False)
        assert_stopped(host)
        assert remedy in host.run("cat", LOG).stdout
    host.write_file(OPTIONS_FILE, "WEAVEMESH_IPALLOC_RANGE6=fd00:1::/64")
    host.run("systemctl", "enable", "weavemesh")
    assert host.weavemesh("up", check=False).returncode == 1, "only systemd sees the status that prevents a restart"


def test_the_service_starts_with_a_stored_port_that_up_refuses(host):
    host.write_file(OPTIONS_FILE, "WEAVEMESH_PORT=6785")
    host.run("systemctl", "start", "weavemesh")
    assert host.status()["agent"]["port"] == 6785
    assert "warning: --port: weavemesh needs UDP port 6785" in host.run("cat", LOG).stdout


@pytest.mark.long
def test_docker_starts_after_the_agent_but_does_not_wait_for_ever(host):
    docker = "[Service]\nType=oneshot\nExecStart=/bin/test -S /run/weavemesh/agent.sock\n"
    host.write_file("/etc/systemd/system/docker.service", docker)
    host.run("systemctl", "add-wants", "docker.service", "weavemesh")
    host.run("systemctl", "enable", "weavemesh")
    host.weavemesh("up", PEER, "--wait=0")
    host.weavemesh("stop")
    host.run("systemctl", "start", "docker", timeout_s=200)
    assert not host.status()["agent"]["ready"]

    # What the status recommends now.
    host.restart_agent("--no-resume")
    assert_service_runs_the_agent(host)


@pytest.mark.long
def test_up_without_waiting_accepts_a_service_that_starts_slowly(host):
    host.write_file("/etc/systemd/system/weavemesh.service.d/slow.conf", "[Service]\nExecStartPre=/bin/sleep 11\n")
    host.run("systemctl", "enable", "weavemesh")
    host.weavemesh("up", PEER, "--wait=0")
    assert_service_runs_the_agent(host)


@pytest.mark.long
def test_up_waits_for_a_slow_service_without_restarting_it(host, peer):
    del peer
    gate = "[Service]\nExecStartPre=/bin/sh -c 'until [ -e /run/go ]; do sleep 0.2; done'\n"
    host.write_file("/etc/systemd/system/weavemesh.service.d/slow.conf", gate)
    host.run("systemctl", "enable", "weavemesh")
    late = host.weavemesh("up", PEER, "--wait=1", check=False, timeout_s=300)
    assert late.returncode == 1 and "still starting" in late.stderr
    start = shown(host, "InvocationID")
    # The service is held until the second command has outlasted its default of 30 s.
    script = f"""
        {BIN}/weavemesh up 2>/run/notes &
        until grep -q 'still starting' /run/notes; do sleep 0.2; done
        touch /run/go
        wait $!
    """
    assert "with 1 other host" in host.run("sh", "-c", script, timeout_s=400).stdout
    assert shown(host, "InvocationID") == start


@pytest.mark.long
def test_a_unit_that_the_operator_has_written(host):
    commands = f"ExecStart={BIN}/weavemesh up --foreground --nickname mine\nExecStop={BIN}/weavemesh stop\n"
    host.write_file("/etc/systemd/system/mesh.service", f"[Service]\nType=notify\nRestart=always\n{commands}")
    host.run("systemctl", "start", "mesh")
    host.weavemesh("stop")
    assert_stopped(host, unit="mesh")
    assert "no longer in effect" not in host.weavemesh("up").stderr
    assert_service_runs_the_agent(host, unit="mesh")


@pytest.mark.long
def test_enable_keeps_the_options_of_a_running_agent_and_the_lines_of_the_file(host, peer):
    host.write_file(OPTIONS_FILE, '# mine\nWEAVEMESH_TARGETS="192.0.2.2:6783"\nWEAVEMESH_LEASE=7d\n')
    assert "after a reboot" in host.weavemesh("up", PEER, "--nickname=a$b\\c").stderr
    pods = host.add_pod("web"), peer.add_pod("db")
    wait_until_well(host, peer)
    with undisturbed(*pods):
        assert "after a reboot" not in host.weavemesh("up", "--enable", PEER, "--wait=200", timeout_s=300).stderr
    assert_service_runs_the_agent(host)
    assert shown(host, "UnitFileState") == "enabled"
    text = host.run("cat", OPTIONS_FILE).stdout
    assert text.startswith("# mine\n") and f'"{PEER}:6783 {PEER}"' in text
    assert {"--lease=7d", "--nickname=a$b\\c"} <= set(host.status()["agent"]["options"])


def targets(host):
    return [target["address"] for target in host.status()["router"]["targets"]]


@pytest.mark.long
def test_changes_of_the_targets_outlast_a_restart(host, peer):
    def assert_lasting(*expected):
        assert "options-changed" not in str(host.status()["problems"])
        host.run("systemctl", "restart", "weavemesh")
        assert targets(host) == [f"{address}:6783" for address in expected]

    host.weavemesh("up", "--enable", PEER)
    host.weavemesh("connect", "192.0.2.9")
    host.weavemesh("forget", "peer")
    host.weavemesh("up", "192.0.2.8")
    assert_lasting("192.0.2.9", "192.0.2.8")
    host.weavemesh("connect", "--replace", PEER)
    wait_until_well(host, peer)
    peer.weavemesh("down")
    assert_lasting(PEER)
    host.weavemesh("rmpeer", "peer")
    assert_lasting()
    assert "no connection" not in str(host.status()["problems"])


@pytest.mark.long
def test_a_host_that_has_left_does_not_start_at_boot(host, peer):
    host.weavemesh("up", "--enable", PEER)
    wait_until_well(host, peer)
    left = host.weavemesh("down", "--leave")
    assert shown(host, "UnitFileState") == "disabled" and "or the next boot" not in left.stdout
    host.weavemesh("up", "--enable")
    assert shown(host, "UnitFileState") == "enabled" and targets(host) == [f"{PEER}:6783"]
