"""`--on` with real ssh and real agents."""

import json
import signal
import subprocess
from contextlib import contextmanager

import pytest

from tests.toolkit.agent import share_secret, wait_until_well
from tests.toolkit.lab import BIN, interrupt, running, wait_until
from tests.toolkit.login import HOME, admit, install, ssh_server

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

WEAVEMESH = str(BIN / "weavemesh")
CLOSED = "policies: {closed: {for: app=db, in: none}}"


@pytest.fixture(scope="module")
def machines(module_lab):
    """A laptop outside the mesh, and two hosts: one with web, two with db. The login script of two prints text."""
    laptop, one, two = module_lab.lan("laptop", "one", "two")
    install({laptop: "192.0.2.1", one: "192.0.2.2", two: "192.0.2.3"})
    laptop.environment["WEAVEMESH_SSH"] = one.environment["WEAVEMESH_SSH"] = "ssh -oConnectTimeout=60"
    share_secret(one, two)
    one.weavemesh("up")
    two.weavemesh("up", "one")
    wait_until_well(one, two)
    two.write_file(f"{HOME}/.bashrc", "echo Welcome\n")
    with ssh_server(one, client=laptop), ssh_server(two, client=laptop):
        yield laptop, one, two


@pytest.fixture(scope="module")
def web_and_db(machines):
    """The first container, and the address of the second."""
    _, one, two = machines
    (web, _), (_, (db, _)) = one.add_container("web"), two.add_container("db")
    wait_until(lambda: "\ndb " in one.weavemesh("ps", "--all").stdout, what="db on one")
    wait_until(lambda: "\nweb " in two.weavemesh("ps", "--all").stdout, what="web on two")
    wait_until(lambda: web.answers(db), what="a path")
    return web, db


def wait_until_nothing_is_left(machines):
    pattern = "^ssh |weavemesh (stdio|capture)|^tcpdump"
    wait_until(lambda: not any(machine.processes(pattern) for machine in machines), what="the end of all processes")


@pytest.mark.long
def test_a_host_whose_nickname_does_not_resolve_is_reached_by_its_address(machines):
    _, one, two = machines
    admit(two, client=one, name="192.0.2.3")
    one.write_file(f"{HOME}/.ssh/config", "Host two\nHostName two.invalid\n")
    lines = [json.loads(line) for line in one.weavemesh("status", "--on", "all", "--json").stdout.splitlines()]
    assert {line["host"]: line["answer"]["agent"]["nickname"] for line in lines} == {"one": "one", "two": "two"}


def test_the_warnings_of_set_reach_the_operator(machines):
    laptop = machines[0]
    warned = laptop.weavemesh("--on", "one,two", "set", "--no-relay").stderr
    laptop.weavemesh("--on", "one,two", "set", "--unset", "no-relay")
    assert warned.count("need another relay") == 1


@pytest.mark.long
def test_a_change_of_the_targets_is_stored_on_that_host(machines):
    laptop, _, two = machines
    two.weavemesh("set", "--targets=one")
    for command in ("connect", "forget"):
        assert "options-changed" not in str(two.status()["problems"])
        assert "192.0.2.9:6783" in laptop.weavemesh("--on", "two", command, "192.0.2.9").stdout
        assert ("192.0.2.9" in two.weavemesh("set").stdout) == (command == "connect")
    two.weavemesh("set", "--unset=targets")
    two.weavemesh("stop")
    two.weavemesh("up", "one")
    wait_until_well(two)


def test_both_ends_of_a_denied_connection_are_asked(machines, web_and_db):
    (laptop, _, _), (web, db) = machines, web_and_db
    laptop.run(WEAVEMESH, "--on", "one,all", "policy", "apply", "-", stdin=CLOSED)
    try:
        assert "ingress is denied: closed" in laptop.weavemesh("--on", "one,all", "why", "web", "db", "tcp/80").stdout
        follow = laptop.start("sh", "-c", f"exec {WEAVEMESH} --on one,two flows --follow >/run/rows")

        def has_both_rows():
            assert not web.reaches(db, 80, seconds=1)
            rows = [row for row in laptop.run("cat", "/run/rows", check=False).stdout.splitlines() if "tcp/80" in row]
            return {("one", False), ("two", True)} <= {(row.split()[0], "denied by closed" in row) for row in rows}

        with running(follow, stop=signal.SIGINT):
            wait_until(has_both_rows, what="a row of each host")
        wait_until_nothing_is_left(machines)
    finally:
        laptop.weavemesh("--on", "one,two", "policy", "delete", "closed")


@pytest.mark.long
@pytest.mark.parametrize("end", ["kill", "closed pipe"])
def test_a_capture_ends_on_its_host_with_the_client(machines, web_and_db, end):
    (laptop, _, _), (web, db) = machines, web_and_db
    with running(laptop.start(WEAVEMESH, "--on", "one,all", "capture", "db", stdout=subprocess.PIPE)) as capture:
        with running(web.start("ping", db)):
            first = subprocess.run(["tcpdump", "-c1", "-nr", "-", "icmp"], stdin=capture.stdout, capture_output=True)
        assert b"ICMP echo" in first.stdout
        if end == "kill":
            interrupt(capture, stop=signal.SIGKILL)
        else:
            capture.stdout.close()
        wait_until_nothing_is_left(machines)
    capture.stdout.close()


@contextmanager
def frozen_ssh_server(machine):
    """The kernel still accepts connections and acknowledges data, but nothing answers."""
    servers = [str(pid) for pid in machine.processes("^dropbear")]
    machine.run("kill", "-STOP", *servers)
    try:
        yield
    finally:
        machine.run("kill", "-CONT", *servers, check=False)


@contextmanager
def hanging_login_script(machine):
    machine.write_file(f"{HOME}/.bashrc", "exec cat >/dev/null\n")
    try:
        yield
    finally:
        machine.write_file(f"{HOME}/.bashrc", "echo Welcome\n")


@pytest.mark.long
@pytest.mark.parametrize("hang", [frozen_ssh_server, hanging_login_script])
def test_a_login_that_hangs_costs_only_the_answer_of_its_host(machines, hang):
    laptop, _, two = machines
    with hang(two):
        result = laptop.weavemesh("--on", "one,all", "status", "--json", check=False, timeout_s=200)
    lines = {line["host"]: line for line in map(json.loads, result.stdout.splitlines())}
    assert (result.returncode, lines["one"]["answer"]["ok"], lines["two"]["error"]["code"]) == (1, True, "no-access")
    assert "no answer within" in lines["two"]["error"]["sentence"]
    wait_until_nothing_is_left(machines)


@pytest.mark.long
@pytest.mark.usefixtures("web_and_db")
def test_why_waits_for_a_hanging_host_only_once(machines):
    laptop, _, two = machines
    counting = 'WEAVEMESH_SSH=sh -c \'echo "$@" >>/run/logins; exec ssh -oConnectTimeout=60 "$@"\' ssh'
    with frozen_ssh_server(two):
        result = laptop.run("env", counting, WEAVEMESH, "--on", "one,all", "why", "web", "db", "tcp/80", timeout_s=300)
    assert "ingress is allowed" in result.stdout
    assert laptop.run("cat", "/run/logins").stdout.count(" -- two ") == 1
    wait_until_nothing_is_left(machines)


@pytest.mark.long
def test_a_session_that_hangs_is_reported_while_the_others_go_on(machines, web_and_db):
    (laptop, _, two), (web, db) = machines, web_and_db

    def shows(port, host):
        assert web.reaches(db, port)
        rows = laptop.run("cat", "/run/hanging", check=False).stdout.splitlines()
        return any(row.startswith(host) and f"tcp/{port}" in row for row in rows)

    follow = laptop.start("sh", "-c", f"exec {WEAVEMESH} --on one,all flows --follow >/run/hanging 2>/run/notes")
    with running(follow, stop=signal.SIGINT):
        wait_until(lambda: shows(81, "two"), what="a row of the second host")
        with frozen_ssh_server(two):
            wait_until(lambda: "two: no answer" in laptop.run("cat", "/run/notes").stdout, what="the timeout")
            wait_until(lambda: shows(82, "one"), what="a later row of the first host")
            assert len(laptop.processes("^ssh ")) == 1
    wait_until_nothing_is_left(machines)


@pytest.mark.long
def test_an_agent_that_is_started_over_ssh_outlives_the_login(machines):
    laptop, one, two = machines
    laptop.weavemesh("--on", "two", "stop")
    stopped = laptop.weavemesh("--on", "two", "status", check=False)
    assert (stopped.returncode, stopped.stderr.startswith("weavemesh: two: no weavemesh agent")) == (3, True)
    started = laptop.weavemesh("--on", "two", "up").stdout
    assert ("ready: two" in started, "Welcome" in started) == (True, False)
    wait_until_nothing_is_left(machines)
    wait_until_well(one, two)
