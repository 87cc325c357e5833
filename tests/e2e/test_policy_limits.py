"""The labels and packets of one member do not use up what the network policies of an honest host need."""

import json
import socket
import sys

import pytest

from tests.toolkit.agent import logged_internal_errors, start_mesh, wait_until_well
from tests.toolkit.inventor import NICKNAME, inventor
from tests.toolkit.lab import running, wait_until
from weavemesh.policy.enforce.denials import KEPT_MAX
from weavemesh.policy.requests import DENIALS

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

PORT = 5432
FLOOD = """
import itertools, socket, sys, time
sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
for count in itertools.count():
    sender.sendto(b"", (sys.argv[1], 1024 + count % 60000))
    time.sleep(0.0002)
"""


def start(one, two, policies):
    """Start a mesh, and a container with the label app=db and these policies on `one`. Returns its address."""
    start_mesh(one, two)
    wait_until_well(one, two)
    _, (address, _) = one.add_container("db")
    one.apply_policy(json.dumps({"policies": policies}))
    return address


def table(machine):
    """The name of the table with the policies. It changes when the table is replaced as a whole."""
    (name,) = (word for word in machine.nft("list", "tables").split() if word.startswith("weavemesh-policy"))
    return name


def elements(machine, name):
    """The number of addresses in a set."""
    listed = json.loads(machine.nft("-j", "list", "set", "inet", table(machine), name))
    return len(listed["nftables"][1]["set"].get("elem", ()))


def test_labels_that_match_a_thousand_selectors_are_limited_and_honest_ones_come_through(trio):
    one, two, three = trio
    selectors = [f"app notin (web, tool, x{number})" for number in range(1000)]
    policies = {f"p{number}": {"for": "app=db", "in": [{"from": text}]} for number, text in enumerate(selectors)}
    db = start(one, two, policies | {"web": {"for": "app=db", "in": [{"from": "app=web"}]}})
    with inventor(three, "192.0.2.1") as member:
        member.say("hosts 40")
        member.say("names 110 pod-{host}-{entry}")

        def is_named():
            problems = (problem["sentence"] for problem in one.status()["problems"])
            return any("labels for network policies" in text and NICKNAME in text for text in problems)

        wait_until(is_named, what="the status names the member")
        (web, _), (tool, _) = two.add_container("web"), two.add_container("tool")
        assert web.reaches(db, PORT, seconds=60)
        assert not tool.reaches(db, PORT, seconds=0.5)
        assert one.add_container("web2", {"app": "web"})[0].reaches(db, PORT)
        assert is_named(), "the invented pods still wait"
    assert not logged_internal_errors(one)


def test_pods_that_come_and_go_elsewhere_do_not_make_a_host_replace_its_table(trio):
    one, two, three = trio
    start(one, two, {"all": {"for": "app=db", "in": [{"from": "app"}]}})
    first, before = table(one), elements(one, "containers/app")
    with inventor(three, "192.0.2.1") as member:
        member.say("hosts 1")
        # Each removal needs another of the 64 numbers for the marks of connections.
        for count in (*[2, 1] * 65, 3):
            member.say(f"names {count} pod-{{entry}}")

            def has_followed(count=count):
                return elements(one, "containers/app") == before + count

            wait_until(has_followed, what=f"{count} pods in the set")
            assert table(one) == first


def test_denied_packets_of_one_member_do_not_hide_those_of_others(trio):
    one, two, three = trio
    db = start(one, two, {"closed": {"for": "app=db", "in": "none"}})
    three.weavemesh("up", "192.0.2.1")
    wait_until_well(one, three)
    (tool, (address, _)), (scanner, _) = two.add_container("tool"), three.add_container("scanner")
    api = one.agent

    def logged():
        return api.ask(DENIALS).known

    def ports():
        return {it.port for it in api.ask(DENIALS).denials if it.client.address == address}

    with running(scanner.start(sys.executable, "-c", FLOOD, db)):
        wait_until(lambda: "noisy-in" in one.nft("list", "ruleset"), what="a limit of its own for the scanner")
        with tool.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as client:
            for port in range(1, 11):
                client.sendto(b"", (db, port))
        wait_until(lambda: len(ports()) == 10, what="all denied packets of the honest host")
        before = logged()
        wait_until(lambda: logged() > before + KEPT_MAX, what="enough packets to fill the table")
        assert len(ports()) == 10
