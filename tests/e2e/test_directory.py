"""All hosts know what runs on the others: names and labels follow the containers, and survive restarts."""

import json

import pytest

from tests.toolkit.agent import bring_up, kill_agent
from tests.toolkit.lab import wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


def names(machine):
    """What a host knows, by name."""
    return {one["name"]: one for one in json.loads(machine.weavemesh("ps", "--all", "--json").stdout)}


def test_hosts_know_names_and_labels_of_all_containers(pair):
    one, other = pair
    bring_up(one, other)
    far = other.add_pod("web")
    other.ip("netns", "add", "byhand")
    address = other.weavemesh("attach", "byhand", "--name", "db", "--label", "tier=data").stdout.split()[0]
    wait_until(lambda: names(one).keys() >= {"web", "db", "one", "other"}, what="the names")
    known = names(one)
    assert known["web"]["addresses"] == [str(far.ipv4), str(far.ipv6)]
    assert (known["web"]["kind"], known["web"]["namespace"], known["web"]["nickname"]) == ("pod", "demo", "other")
    assert (known["db"]["kind"], known["db"]["labels"]) == ("container", {"tier": "data"})

    assert one.weavemesh("ipam", "lookup", "demo/web").stdout == f"{far.ipv4}\n"
    assert f"{address} belongs to db on " in one.weavemesh("ipam", "lookup", address).stdout
    assert f"{address} (db) is on " in one.weavemesh("why", "db").stdout
    assert "tier=data" in one.weavemesh("ps", "--all", "db").stdout

    kill_agent(other)
    other.weavemesh("up")
    assert names(other).keys() >= {"web", "db", "one", "other"}, "it has them in its state"
    # After a slow restart, the other host counts the names only when the tunnel has answered again.
    db = wait_until(lambda: names(one).get("db"), what="the name after the restart")
    assert names(other)["db"]["labels"] == db["labels"] == {"tier": "data"}

    far.cni("DEL")
    wait_until(lambda: "web" not in names(one), what="the end of the name")
    kill_agent(other)
    other.ip("link", "set", "eth0", "down")
    wait_until(lambda: names(one).keys() == {"pod1", "one"}, what="the end of the names of a dead host")
