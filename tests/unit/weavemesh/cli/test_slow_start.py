"""Commands say that a slow agent is still starting, and `weavemesh up` waits for it without restarting it."""

import itertools
from functools import partial

import pytest
from msgspec.structs import replace

from weavemesh.agent import systemd_service
from weavemesh.api.start_deadline import StartDeadline
from weavemesh.config.options import Options
from weavemesh.linux import systemd


class SlowSystemd:
    """Accepts the start of the service, but runs its agent only after the command has paused several times."""

    def __init__(self, host):
        self.verbs = []
        self.pauses_until_release = None
        """None if the agent never runs."""
        self._host = host
        self._fast_systemctl = systemd._systemctl

    def systemctl(self, verb, *names):
        self.verbs.append(verb)
        if verb == "start":
            self._host.unit = replace(self._host.unit, is_started=True)
        else:
            self._fast_systemctl(verb, *names)

    def pause(self, _):
        if self.pauses_until_release is not None:
            self.pauses_until_release -= 1
            if self.pauses_until_release == 0:
                self._fast_systemctl("start")


@pytest.fixture
def slow(plain_host, monkeypatch):
    plain_host.install_service()
    slow = SlowSystemd(plain_host)
    monkeypatch.setattr(systemd, "_systemctl", slow.systemctl)
    monkeypatch.setattr("weavemesh.cli.starting.through_service.time.sleep", slow.pause)
    # Each look at the clock takes 10 s.
    monkeypatch.setattr(
        "weavemesh.cli.starting.start.StartDeadline", partial(StartDeadline, clock=itertools.count(0, 10).__next__)
    )
    return slow


def test_enable_succeeds_after_more_than_30_s(plain_host, slow):
    slow.pauses_until_release = 5
    assert "still starting" in plain_host.run("up", "--enable")
    assert plain_host.pid is not None


@pytest.mark.parametrize(("words", "status"), [([], 1), (["--wait=5"], 1), (["--wait=0"], 0)])
def test_up_leaves_a_slow_service_running_and_says_how_to_wait(plain_host, slow, words, status):
    printed = plain_host.run("up", *words, status=status)
    assert "still starting" in printed and "`weavemesh up` waits" in printed
    assert slow.verbs[-1] == "start"


def test_a_second_up_keeps_the_start_and_its_hosts(plain_host, slow):
    plain_host.run("up", "192.0.2.1", "--wait=0")
    slow.verbs.clear()
    slow.pauses_until_release = 1
    plain_host.run("up")
    assert "stop" not in slow.verbs
    assert plain_host.config.options.targets == ("192.0.2.1",)


@pytest.mark.usefixtures("slow")
def test_other_hosts_replace_the_start(plain_host):
    plain_host.run("up", "192.0.2.1", "--wait=0")
    plain_host.run("up", "192.0.2.2", "--wait=0")
    assert systemd_service.start_request(plain_host.run_dir).options == Options(targets=("192.0.2.2",))


@pytest.mark.usefixtures("slow")
def test_set_and_stop_work_during_the_start(plain_host):
    plain_host.run("up", "--wait=0")
    assert "still starting" in plain_host.run("set", "--mtu=1380")
    plain_host.run("stop")
    assert not plain_host.unit.is_started


@pytest.mark.parametrize("is_stale", [False, True])
def test_enable_first_makes_systemd_forget_the_unit_of_a_former_installation(plain_host, slow, is_stale):
    plain_host.install_service(is_stale=is_stale)
    plain_host.run("up", "--enable", "--wait=0")
    assert slow.verbs[0] == ("daemon-reload" if is_stale else "enable")
