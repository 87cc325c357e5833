"""Tests how `capture` and `mirror` resolve a pod name. tests/e2e/test_captures.py covers capturing real packets."""

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.local_api import DirectClient
from tests.unit.weavemesh.sample import peers, sound_report
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.find_pod import pod_of_this_host
from weavemesh.mesh.directory.requests import NameStatus

THERE = peers()[1]


class Client(DirectClient):
    """A fake API client that reports several local pods, and `shop/db` on another host."""

    def __init__(self, *, node=None):
        self._node = node

    def status(self, _):
        report = sound_report()
        other = replace(THERE, nickname="host2", node=self._node)
        return replace(report, peers=tuple(other if one.name == other.name else one for one in report.peers))

    def names(self, *_):
        db = NameStatus(
            name="db",
            kind="pod",
            namespace="shop",
            labels={},
            ports=(),
            addresses=("10.40.0.9",),
            peer=THERE.name,
            nickname="host2",
        )
        return db, replace(db, name="host2", kind="host", namespace="")


def remedy(client, text):
    with pytest.raises(UserError) as caught:
        pod_of_this_host(client, text, ("capture", text, "tcp", "port 80"))
    return str(caught.value)


def test_a_pod_is_found_by_name_and_address():
    pod = next(one for one in sound_report().pods if one.pod)
    for text in (pod.pod or "", (pod.pod or "").rpartition("/")[2], pod.addresses[0], pod.ident):
        assert pod_of_this_host(Client(), text, ()) == pod


def test_the_error_says_where_else_a_pod_runs_and_how_to_run_the_command_there(monkeypatch):
    again = "weavemesh capture {} tcp 'port 80'"
    for text in ("db", "shop/db", "10.40.0.9"):
        on_host2 = again.format(text).replace("weavemesh", "weavemesh --on host2")
        assert remedy(Client(), text) == f"{text!r} runs on host2; run this there, or over ssh: `{on_host2}`"
    assert remedy(Client(node="uid/n 2"), "db").endswith("run `kubectl weavemesh --on 'n 2' capture db tcp 'port 80'`")
    monkeypatch.setenv("WEAVEMESH_NODE_NAME", "n1")
    line = remedy(Client(node="uid/n 2"), "db")
    assert "kubectl exec -i -n weavemesh $(kubectl get pod -n weavemesh " in line
    assert "--field-selector spec.nodeName='n 2' -o name) -c agent -- " + again.format("db") in line


def test_pods_of_the_same_name_are_told_apart():
    class Two(Client):
        def names(self, *_):
            db = super().names()[0]
            return db, replace(db, addresses=("10.44.0.9",), nickname="host3")

    assert "2 pods are called 'db': 10.40.0.9 on host2 and 10.44.0.9 on host3; use the address" in remedy(Two(), "db")


def test_hosts_and_unknown_names_are_refused():
    assert remedy(Client(), "host2").startswith("'host2' is not a pod or container; ")
    assert remedy(Client(), "nobody").startswith("'nobody' is unknown in the mesh; ")
