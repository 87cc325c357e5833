"""A dockerd without the usual PID file is found, without reading every process of the host again and again."""

from collections import Counter
from types import SimpleNamespace

import pytest

from weavemesh.containers.docker import daemon


@pytest.fixture
def host(monkeypatch):
    host = SimpleNamespace(processes={"1": "init", "2": "sleep"}, reads=Counter(), now=0)
    search = daemon._Search()

    def is_dockerd(pid):
        host.reads[pid] += 1
        return host.processes[pid] == "dockerd"

    def find_later(*, socket_time=0):
        host.now += daemon.SEARCH_INTERVAL_S
        return search.find(socket_time)

    monkeypatch.setattr(daemon, "_is_dockerd", is_dockerd)
    monkeypatch.setattr(daemon, "os", SimpleNamespace(listdir=lambda _: ["self", *host.processes]))
    monkeypatch.setattr(daemon, "time", SimpleNamespace(monotonic=lambda: host.now))
    host.find_later = find_later
    return host


def test_a_process_is_read_twice_and_may_become_dockerd_in_between(host):
    assert {host.find_later() for _ in range(5)} == {None}
    host.processes["3"] = "sh"
    assert host.find_later() is None
    host.processes["3"] = "dockerd"
    assert {host.find_later() for _ in range(5)} == {"3"}
    assert host.reads["1"] == host.reads["2"] == 2


def test_a_new_socket_has_all_processes_read_again(host):
    assert {host.find_later() for _ in range(5)} == {None}
    host.processes["2"] = "dockerd"
    assert host.find_later(socket_time=1) == "2"
