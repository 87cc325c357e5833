"""Tests how `weavemesh attach` finds a network namespace. Attaching itself is covered in tests/e2e."""

import json
import os

import pytest

from weavemesh.base.errors import UserError
from weavemesh.cli.main import main
from weavemesh.cli.shared import attaching, other_engines
from weavemesh.linux import container_host


def engine(folder, name, script):
    (folder / name).write_text(f"#!/bin/sh\n{script}\n")
    (folder / name).chmod(0o755)


@pytest.fixture
def programs(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", f"{tmp_path}:/bin:/usr/bin")
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(
        attaching, "ENGINES", {"docker": attaching.ENGINES["docker"], "nerdctl": attaching.ENGINES["nerdctl"]}
    )
    return tmp_path


def attach(tmp_path, word):
    return main(["attach", word, "--run-dir", str(tmp_path)])


def test_a_container_is_found_through_any_engine(programs):
    engine(programs, "docker", "echo no such container >&2; exit 1")
    engine(programs, "nerdctl", f'[ "$4" = web ] && echo {os.getpid()}')
    assert attach(programs, "web") == 3, "the container is found, but no agent runs"


@pytest.mark.parametrize("script", ["exit 1", "echo 0", "echo '<nil>'", "echo 1; echo 2"])
def test_an_unknown_container_is_an_error(programs, script, capsys):
    engine(programs, "docker", script)
    assert attach(programs, "web") == 1
    assert "docker" in capsys.readouterr().err


def test_the_failure_of_an_engine_is_reported(programs, capsys):
    engine(programs, "docker", "echo Cannot connect to the Docker daemon >&2; exit 1")
    assert attach(programs, "web") == 1
    assert "(docker: Cannot connect to the Docker daemon)" in capsys.readouterr().err


def test_without_root_the_error_says_so(programs, monkeypatch, capsys):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    engine(programs, "docker", "echo permission denied >&2; exit 1")
    assert attach(programs, "web") == 1
    assert "run it as root" in capsys.readouterr().err


@pytest.mark.parametrize("word", ["4194304", "/proc/self/nothing", "no-such-thing"])
def test_a_missing_namespace_is_an_error_in_one_line(programs, word, capsys):
    assert attach(programs, word) == 1
    assert len(capsys.readouterr().err.splitlines()) == 1


def test_without_an_agent_it_fails(programs):
    for word in (str(os.getpid()), "/proc/self/ns/net"):
        assert attach(programs, word) == 3


@pytest.mark.parametrize("word", ["web", str(os.getpid())], ids=["name", "PID"])
def test_the_labels_of_another_engines_container_are_found(programs, word):
    pod = {"State": {"Pid": os.getpid(), "StartedAt": "1"}, "Config": {"Labels": {"app": "web"}}}
    member = {"State": {"Pid": os.getpid(), "StartedAt": "2"}, "Config": {"Labels": None}}
    listed = json.dumps([pod] if word == "web" else [member, pod])
    engine(programs, "podman", f"if [ $1 = ps ]; then echo a b; else echo '{listed}'; fi")
    with open("/proc/self/ns/net") as netns, open(os.devnull) as other:
        assert other_engines.labels_of(word, netns.fileno()) == {"app": "web"}
        assert other_engines.labels_of(word, other.fileno()) == {}


def test_a_container_only_host_reads_the_labels_through_its_script_or_refuses(monkeypatch, capsys):
    described = json.dumps([{"State": {"Pid": 1}, "Config": {"Labels": {"app": "web"}}, "Pod": "p"}])
    responses = iter([(0, described), (1, "this script does not know the request inspect")])
    monkeypatch.setenv(container_host.PIPES_VARIABLE, "/pipes")
    monkeypatch.setattr(container_host, "_request", lambda _: next(responses))
    assert other_engines.labels_of("web", 0) == {"app": "web"}
    assert "labels of the container's pod" in capsys.readouterr().err
    with pytest.raises(UserError, match="would not protect it"):
        other_engines.labels_of("web", 0)


@pytest.mark.parametrize("word", ["0", "00", "", "db", "4d2"])
def test_a_word_is_not_taken_for_the_beginning_of_another_containers_id(programs, word):
    engine(programs, "docker", f"echo {os.getpid()} /other")
    assert attach(programs, word) == 1


@pytest.mark.parametrize(("word", "name"), [("db", "/db"), ("db", "db"), ("db0123456789", "/other")])
def test_a_name_may_look_like_the_beginning_of_an_id(programs, word, name):
    engine(programs, "docker", f"echo {os.getpid()} {name}")
    assert attach(programs, word) == 3


def test_a_name_that_two_engines_have_is_refused(programs, capsys):
    engine(programs, "docker", "echo 41 /web")
    engine(programs, "nerdctl", "echo 42 web")
    assert attach(programs, "web") == 1
    assert "41 for docker or 42 for nerdctl" in capsys.readouterr().err


def test_a_container_only_host_checks_the_name_too(monkeypatch):
    responses = {"pid db": (0, str(os.getpid())), "inspect db": (0, '[{"Name": "/other"}]')}
    monkeypatch.setenv(container_host.PIPES_VARIABLE, "/pipes")
    monkeypatch.setattr(container_host, "_request", responses.get)
    monkeypatch.setattr(attaching, "ENGINES", {})
    with pytest.raises(UserError), attaching.open_netns("db"):
        pass
    responses["inspect db"] = 0, '[{"Name": "db"}]'
    with attaching.open_netns("db") as netns:
        assert os.path.samestat(os.fstat(netns), os.stat("/proc/self/ns/net"))
