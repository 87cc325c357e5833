"""Tests which agents the live map polls, and when."""

import threading
import time
from contextlib import closing, suppress
from types import SimpleNamespace

import pytest

from tests.toolkit.lab import wait_until
from tests.toolkit.made_up_mesh import MadeUpAgent, MadeUpMesh
from weavemesh.base.errors import UserError
from weavemesh.operations.ui import watch
from weavemesh.operations.ui.watch import Watcher


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    """Replace the watcher's clock with a frozen one that records each sleep and returns almost immediately."""
    clock = SimpleNamespace(now=1000.0, pauses=[], monotonic=lambda: clock.now, suspended_s=0.0)
    clock.time = lambda: clock.now + clock.suspended_s
    clock.sleep = lambda seconds: (clock.pauses.append(seconds), time.sleep(0))
    monkeypatch.setattr(watch, "time", clock)
    return clock


def answering(watcher):
    return {host.name for host in watcher.look().hosts if host.flows is not None}


def test_agents_are_asked_only_while_somebody_looks(clock, monkeypatch):
    mesh, resting = MadeUpMesh(1), threading.Semaphore(0)
    wait = threading.Condition.wait

    def note_rest(condition, timeout=None):
        if threading.current_thread().name == "host" and timeout is None:
            resting.release()
        return wait(condition, timeout)

    monkeypatch.setattr(threading.Condition, "wait", note_rest)
    with closing(Watcher(mesh.hosts())) as watcher:
        assert resting.acquire(timeout=120), "after the first answer"
        first = mesh.requests
        watcher.look()
        wait_until(lambda: mesh.requests > 5 * first, what="more requests")
        while resting.acquire(blocking=False):
            pass
        clock.now += watch.LOOKED_AT_S
        assert resting.acquire(timeout=120), "after the last look"


def test_an_agent_whose_answers_cost_more_gets_longer_pauses(clock, monkeypatch):
    flows = MadeUpAgent.flows

    def costly(agent, query):
        agent.busy_s += 0.125
        return flows(agent, query)

    monkeypatch.setattr(MadeUpAgent, "flows", costly)
    with closing(Watcher(MadeUpMesh(1).hosts())) as watcher:
        watcher.look()
        wait_until(lambda: 0.125 * watch.PAUSE_FACTOR in clock.pauses, what="the long pause")
        assert watch.PAUSE_FACTOR > 100, "1 % of a core"


def test_another_host_tells_of_the_mesh_if_the_first_one_fails():
    mesh = MadeUpMesh(3)
    with closing(Watcher(mesh.hosts())) as watcher:
        lead = watcher.look().mesh.report.agent.name
        mesh.silent = {[peer.name for peer in mesh.peers].index(lead)}
        wait_until(lambda: watcher.look().mesh.report.agent.name != lead, what="another lead")
        assert watcher.agent_of(lead) is None
        mesh.silent = set()
        wait_until(lambda: len(answering(watcher)) == 3, what="the first one again")


def test_a_host_that_hangs_loses_its_old_answer_and_the_lead(clock):
    mesh = MadeUpMesh(3)
    with closing(Watcher(mesh.hosts())) as watcher:
        wait_until(lambda: len(answering(watcher)) == 3, what="all hosts")
        lead = watcher.look().mesh.report.agent
        mesh.hung = {[peer.name for peer in mesh.peers].index(lead.name)}

        def is_dropped():
            clock.now += watch.PAUSE_S_MIN + watch.LATE_S
            return watcher.look().mesh.report.agent != lead and lead.nickname not in answering(watcher)

        wait_until(is_dropped, what="another lead")
        assert watcher.agent_of(lead.name) is None
        mesh.hung = set()
        wait_until(lambda: len(answering(watcher)) == 3, what="the first one again")


@pytest.mark.parametrize("passing", ["now", "suspended_s"])
def test_the_first_look_after_a_pause_never_gets_the_old_mesh(clock, monkeypatch, passing):
    mesh = MadeUpMesh(1)
    with closing(Watcher(mesh.hosts())) as watcher:
        watcher.answers()
        pod = mesh.add_pod("web", 0)
        setattr(clock, passing, getattr(clock, passing) + 600)
        assert pod in watcher.look().mesh.names
        mesh.hung = {0}
        monkeypatch.setattr(watch, "FIRST_S", 0.0)

        def fails():
            setattr(clock, passing, getattr(clock, passing) + 600)
            with suppress(UserError):
                return not watcher.look()
            return True

        wait_until(fails, what="the error")
        mesh.hung = set()


def test_if_no_host_answers_the_error_of_the_first_one_is_told():
    mesh = MadeUpMesh(2)
    mesh.silent = {0, 1}
    with closing(Watcher(mesh.hosts())) as watcher, pytest.raises(UserError, match=r"^node1: ssh"):
        watcher.look()


def test_a_host_that_joins_later_is_asked_too():
    mesh = MadeUpMesh(3)
    with closing(Watcher(mesh.hosts(0, 1), list_again=mesh.hosts)) as watcher:
        wait_until(lambda: answering(watcher) == {"node1", "node2", "node3"}, what="the new host")


def test_an_answer_that_makes_no_sense_fails_only_its_host(monkeypatch):
    mesh, flows = MadeUpMesh(2), MadeUpAgent.flows
    hosts = mesh.hosts()
    monkeypatch.setattr(
        MadeUpAgent, "flows", lambda agent, query: 1 / 0 if agent is hosts.listed[1].agent else flows(agent, query)
    )
    with closing(Watcher(hosts)) as watcher:
        wait_until(lambda: watcher.look().hosts[1].error, what="the error")
        assert answering(watcher) == {"node1"}
