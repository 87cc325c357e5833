"""A real agent survives errors that none of its parts expects."""

import pytest

from tests.toolkit.agent import bring_up, logged_internal_errors
from tests.toolkit.lab import wait_until


@pytest.mark.long
@pytest.mark.usefixtures("internal_errors")
def test_agent_without_file_descriptors_continues_when_it_has_some(trio):
    one, two, three = trio
    bring_up(one, two)
    pid = one.status()["agent"]["pid"]
    one.run("prlimit", f"--pid={pid}", "--nofile=3:")
    one.nft("flush ruleset")
    one.ip("route", "flush", "proto", "87")
    one.ip("address", "add", "192.0.2.101/24", "dev", "eth0")
    two.restart_agent()
    wait_until(lambda: logged_internal_errors(one), what="an error in the log")
    one.run("prlimit", f"--pid={pid}", "--nofile=1024:")

    three.weavemesh("up", "192.0.2.1")
    near, far = one.add_pod("pod2"), three.add_pod("pod2")
    wait_until(lambda: near.answers(str(far.ipv4), seconds=1), what="an answer between new pods")
    wait_until(lambda: "weavemesh-pods" in one.nft("list tables"), what="the packet filter")
    agent = one.status()["agent"]
    assert agent["pid"] == pid
    assert agent["internal_errors"] > 0
