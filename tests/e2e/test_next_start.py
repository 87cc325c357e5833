"""Whatever would stop the agent's next start is refused, or is a problem now."""

import sys

import pytest

from tests.toolkit.agent import SECRET_FILE, wait_until_well
from tests.toolkit.lab import running, wait_until
from tests.toolkit.remedies import follow_remedy
from tests.toolkit.systemd import OPTIONS_FILE, systemd_machine

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]


def only_problem(host, code):
    (problem,) = host.status()["problems"]
    assert problem["code"] == code
    return problem


def check_hand_edits(host):
    host.ip("link", "add", "wmtaken", "type", "veth")
    with running(host.start(sys.executable, "-m", "http.server", "7000", "--bind=127.0.0.1", "--directory=/var/empty")):
        wait_until(lambda: ":7000" in host.run("ss", "-Hltn").stdout, what="the other server")
        check_wrong_lines(host)
    host.ip("link", "delete", "wmtaken")


def check_wrong_lines(host):
    for line in (
        "WEAVEMESH_LOG_LEVEL=verbose",
        "WEAVEMESH_IPALLOC_RANGE=10.128.0.0/16",
        "WEAVEMESH_IPALLOC_RANGE6=fd00:1::/64",
        "WEAVEMESH_SECRET_FILE=/etc/absent",
        "WEAVEMESH_INTERFACE=wmtaken",
        "WEAVEMESH_PORT=7000",
    ):
        host.write_file(OPTIONS_FILE, f"{line}\n")
        (problem,) = host.status()["problems"]
        assert "next start would fail" in problem["sentence"], line
        follow_remedy(host, problem)
        assert host.status()["problems"] == [], line


def test_a_hand_edit_is_a_problem_before_the_restart(lab):
    host = lab.machine("one")
    host.weavemesh("up", "--init", "--ipalloc-range=10.48.0.0/16")
    wait_until_well(host)
    check_hand_edits(host)
    host.write_file(OPTIONS_FILE, "WEAVEMESH_LOG_LEVEL=verbose\nWEAVEMESH_NICKNAME=office  # note\n")
    assert "next start would fail: WEAVEMESH_LOG_LEVEL in" in host.weavemesh("stop").stderr
    host.weavemesh("set", "--unset=log-level")
    assert "ready: office has" in host.weavemesh("up").stdout


@pytest.mark.long
def test_a_lost_secret_or_proxy_password_is_a_problem_until_it_is_back(lab):
    host = lab.machine("one")
    host.write_file("/etc/weavemesh/proxy-password", "hunter2")
    host.weavemesh("up", "--init", "--proxy=http://me@127.0.0.1:3128")
    wait_until_well(host)
    for path in (SECRET_FILE, "/etc/weavemesh/proxy-password"):
        for damage, repair in (
            (f"mv {path} /etc/away", f"mv /etc/away {path}"),
            (f"chmod 644 {path}", f"chmod 600 {path}"),
        ):
            host.run(*damage.split())
            (problem,) = host.status()["problems"]
            assert path in problem["sentence"] and "--init" not in problem["remedy"]
            host.run(*repair.split())
            wait_until_well(host)


@pytest.mark.long
def test_an_emptied_file_is_a_change_except_for_what_up_has_stored(lab):
    host = lab.machine("one")
    host.weavemesh("set", "--no-relay", "--ipalloc-range=10.48.0.0/16")
    host.weavemesh("up", "--init")
    wait_until_well(host)
    host.write_file(OPTIONS_FILE, "")
    problem = only_problem(host, "options-changed")
    assert "of WEAVEMESH_NO_RELAY in" in problem["sentence"]
    assert "`weavemesh set --no-relay`" in host.weavemesh("stop").stderr
    assert "no longer in effect: --no-relay" in host.weavemesh("up").stderr
    assert host.status()["agent"]["options"] == ["--ipalloc-range=10.48.0.0/16"]
    wait_until_well(host)


@pytest.mark.long
def test_the_service_has_the_same_problems():
    with systemd_machine("one") as host:
        host.weavemesh("up", "--init", "--enable", "--no-relay")
        wait_until_well(host)
        host.run("rm", OPTIONS_FILE)
        follow_remedy(host, only_problem(host, "options-changed"))
        check_hand_edits(host)
        host.write_file(OPTIONS_FILE, "WEAVEMESH_STATE_DIR=/var/lib/elsewhere\n")
        assert "cannot write" in only_problem(host, "options-invalid")["sentence"]
        host.write_file(OPTIONS_FILE, "")
        host.write_file("/etc/systemd/system/weavemesh.service.d/mtu.conf", "[Service]\nEnvironment=WEAVEMESH_MTU=1\n")
        host.run("systemctl", "daemon-reload")
        wait_until(lambda: "MTU in the service's unit" in str(host.status()["problems"]), what="the unit")
        assert "next start would fail" in host.weavemesh("stop").stderr


@pytest.mark.long
def test_a_file_that_the_sandbox_hides_is_refused():
    # The lab shows the home directories to the service, because Python may be there. This hides another directory.
    prepare = r"printf '[Service]\nInaccessiblePaths=/etc/hidden\n' >$units/weavemesh.service.d/x.conf"
    with systemd_machine("one", prepare=f"mkdir /etc/hidden; {prepare}") as host:
        host.weavemesh("up", "--init")
        host.run("cp", SECRET_FILE, "/etc/hidden/file")
        host.run("ln", "-s", "hidden/file", "/etc/link")
        wrong = (
            ["--secret-file=/etc/hidden/file"],
            ["--secret-file=/etc/link"],
            ["--proxy=http://me@127.0.0.1:3128", "--proxy-password-file=/etc/hidden/file"],
        )
        for command in (["up", "--enable"], ["set"], ["up"]):
            for words in wrong:
                refused = host.weavemesh(*command, *words, check=False)
                assert refused.returncode == 2 and "sandbox hides /etc/hidden" in refused.stderr, (command, words)
            host.weavemesh("up", "--enable")
            host.weavemesh("stop")
        assert "sandbox hides" in host.weavemesh("up", "--state-dir=/etc/hidden/state", check=False).stderr
