"""Tests the checks of `weavemesh up` and its handling of a running agent. tests/e2e starts real agents."""

import ctypes
import os
import re
import subprocess

import pytest

from tests.toolkit.stored_options import save_options
from tests.toolkit.waiting import DEADLINE_S
from tests.unit.weavemesh import program
from weavemesh.api.start_deadline import StartDeadline
from weavemesh.cli.main import main
from weavemesh.config.options import Options
from weavemesh.credentials.cluster_secret import ClusterSecret

CLONE_NEWNET = 0x40000000

pytestmark = [
    pytest.mark.root,
    pytest.mark.skipif(os.geteuid() != 0, reason="`weavemesh up` needs the capability NET_ADMIN"),
]


@pytest.fixture(autouse=True)
def own_network():
    """If a check fails to refuse, the agent that starts must not change this machine's network."""
    libc = ctypes.CDLL(None, use_errno=True)
    with open("/proc/thread-self/ns/net") as original:
        assert libc.unshare(CLONE_NEWNET) == 0, os.strerror(ctypes.get_errno())
        try:
            subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
            yield
        finally:
            assert libc.setns(original.fileno(), CLONE_NEWNET) == 0


@pytest.fixture
def where(tmp_path, monkeypatch):
    """Create a valid cluster secret, and return options that confine the agent to the test's directory."""
    for name in [name for name in os.environ if name.startswith("WEAVEMESH_")]:
        monkeypatch.delenv(name)
    monkeypatch.setattr("weavemesh.config.options_file.PATH", tmp_path / "options")
    ClusterSecret.generate().write(tmp_path / "secret")
    monkeypatch.setenv("WEAVEMESH_SECRET_FILE", str(tmp_path / "secret"))
    return ["--state-dir", str(tmp_path / "state"), "--run-dir", str(tmp_path / "run")]


@pytest.mark.parametrize(
    ("words", "status", "sentence"),
    [
        (["host1:x"], 2, "the host 'host1:x' has the port 'x'"),
        (["--port", "0"], 2, "--port (or WEAVEMESH_PORT)"),
        (["--port", "6785"], 2, "needs UDP port 6785 for multicast"),
        (["--port", "6787"], 2, "needs UDP port 6787 for devices"),
        (["--port", "4789"], 2, "needs UDP port 4789 for mirrors"),
        (["--port", "26800"], 2, "needs UDP port 26800 for relaying"),
        (["--metrics-addr", "127.0.0.1:6783"], 2, "needs TCP port 6783 for control links"),
        (["10.32.0.1"], 1, "10.32.0.1 is in the mesh's own range 10.32.0.0/12"),
        (["--advertise", "10.40.0.1"], 1, "10.40.0.1 is in the mesh's own range"),
        (["--secret-file", "/nonexistent/secret"], 1, "there is no cluster secret"),
    ],
)
def test_wrong_options_are_refused_before_anything_starts(where, tmp_path, words, status, sentence, capsys):
    for mode in ([], ["--foreground"]):
        assert main(["up", *words, *mode, *where]) == status
        out, err = capsys.readouterr()
        assert out == ""
        assert err.startswith("weavemesh: ")
        assert sentence in err
        assert len(err.partition("see also `weavemesh help ")[0].splitlines()) == 1
    # A well-formed host is remembered, so that the next start does not create a mesh.
    remembered = ["state"] if words == ["10.32.0.1"] else []
    assert sorted(entry.name for entry in tmp_path.iterdir()) == ["secret", *remembered]


def test_a_secret_that_others_can_read_is_refused(where, tmp_path, capsys):
    (tmp_path / "secret").chmod(0o644)
    assert main(["up", *where]) == 1
    assert "readable by others" in capsys.readouterr().err
    assert not (tmp_path / "state").exists()


def test_a_weak_secret_is_refused(where, capsys, monkeypatch):
    monkeypatch.delenv("WEAVEMESH_SECRET_FILE")
    monkeypatch.setenv("WEAVEMESH_SECRET", "password")
    assert main(["up", *where]) == 1
    assert "--force-weak-secret" in capsys.readouterr().err
    assert os.environ["WEAVEMESH_SECRET"] == "password", "the agent needs it"


def test_up_says_which_options_are_stored_and_which_are_not(where, tmp_path, capsys):
    save_options(tmp_path / "state", Options(targets=("host1",), port="7000", policy="observe"))
    (tmp_path / "secret").unlink()
    assert main(["up", *where]) == 1
    assert capsys.readouterr().err.startswith(
        "using the stored options --port=7000 host1\nnot given again, so no longer in effect: --policy=observe\n"
    )


def test_no_resume_keeps_nothing(where, tmp_path, capsys):
    (tmp_path / "state").mkdir(mode=0o700)
    save_options(tmp_path / "state", Options(port="0"))
    assert main(["up", "--no-resume", "--mtu", "1", *where]) == 2
    assert capsys.readouterr().err.startswith("weavemesh: --mtu")


def test_up_with_a_running_agent_says_which_options_need_a_restart(where, tmp_path, capsys, monkeypatch):
    with program.running(tmp_path):
        assert main(["up", "--policy=enforce", "--port=6783", *where]) == 0, "these are the defaults"
        assert "still runs with --nickname=n1" in capsys.readouterr().err
        monkeypatch.setenv("WEAVEMESH_POLICY", "observe")
        assert main(["up", *where]) == 1
        assert "with another --policy" in capsys.readouterr().err


def test_up_with_a_running_agent_connects_it_to_more_hosts(where, tmp_path, capsys):
    with program.running(tmp_path) as agent:
        assert main(["up", *where]) == 0
        assert capsys.readouterr().out == (f"the agent already runs (process {agent.pid})\nready: n1 has 10.32.0.1\n")
        assert main(["up", "host2", *where]) == 0
        assert capsys.readouterr().out == "connecting to host2:6783\nready: n1 has 10.32.0.1\n"
        assert main(["up", "host2", "--nickname", "n1", *where]) == 0
        assert f"(process {agent.pid}) already connects to host2:6783\n" in capsys.readouterr().out
        assert main(["up", "--port", "7000", *where]) == 1
        assert "with another --port; stop it first" in capsys.readouterr().err


def test_up_with_a_running_agent_ignores_no_input(where, tmp_path, capsys, monkeypatch):
    with program.running(tmp_path):
        monkeypatch.setenv("WEAVEMESH_TARGETS", "host2")
        assert main(["up", "--no-resume", *where]) == 0
        printed = capsys.readouterr()
        assert "connecting to host2:6783" in printed.out
        assert "--no-resume has no effect" in printed.err
        assert main(["up", *where, "--state-dir", str(tmp_path / "other")]) == 1
        assert "with another --state-dir" in capsys.readouterr().err


def test_up_names_options_without_effect(where, tmp_path, capsys):
    # Without a secret, the command prints its notes and then fails instead of starting an agent.
    (tmp_path / "secret").unlink()
    advertised = [f"--advertise=192.0.2.{number}" for number in range(1, 12)]
    assert main(["up", "--no-dns", "--dns-domain=example.internal", *advertised, *where]) == 1
    notes = capsys.readouterr().err
    assert "--dns-domain has no effect" in notes
    assert "--advertise has no effect from 192.0.2.11:6783 on" in notes


def test_up_says_what_a_running_agent_waits_for(where, tmp_path, capsys):
    with program.starting("waits", tmp_path) as agent:
        steps = []
        while not steps:
            agent.wait(StartDeadline(0), on_progress=steps.append)
        assert main(["up", "--wait", "0.1", *where]) == 1
        assert re.search("still starting.*: waiting for the first host; it keeps trying", capsys.readouterr().err)
        assert main(["up", "--wait", "0", *where]) == 0
        assert f"the agent starts (process {agent.pid})" in capsys.readouterr().out


def test_up_says_at_once_that_the_peer_was_removed(where, tmp_path, capsys):
    with program.starting("removed", tmp_path) as agent:
        agent.wait(StartDeadline(DEADLINE_S), on_progress=None)
        assert main(["up", "--nickname=n1", *where]) == 1
        assert capsys.readouterr().err.startswith("weavemesh: this host was removed; begin as a new host\n")


def test_a_second_agent_in_the_foreground_is_refused(where, tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)
    before = os.umask(0o077)
    try:
        with program.running(tmp_path) as agent:
            assert main(["up", "--foreground", *where]) == 1
            assert f"is already running in {tmp_path / 'run'} (process {agent.pid})" in capsys.readouterr().err
    finally:
        os.umask(before)
