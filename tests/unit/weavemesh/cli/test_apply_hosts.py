"""Policies for hosts are signed apart from the others, and never for a host that would ignore them."""

import json

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.cli.mesh_file_host import CONTENT, KEY, RING_ID, MeshFileHost
from weavemesh.access.admin.decision import DENY_ALL, decide
from weavemesh.access.admin.replica import Replica
from weavemesh.access.admin.revision import Revision
from weavemesh.credentials.admin_key import TrustAnchor

SSH = {"for": "host:*", "in": [{"from": "role=admin", "ports": "tcp/22"}]}
DB = {"for": "app=db", "in": "none"}


@pytest.fixture
def host(tmp_path, monkeypatch):
    host = MeshFileHost(tmp_path, monkeypatch)
    host.peers = [replace(peer, reachable=True, version="0.8.0.dev1") for peer in host.peers]
    host.change(gateways={"n1": sample.A, "n2": sample.B})
    return host


def apply(host, *words, **policies):
    path = host.key_file.with_name("mesh.json")
    path.write_text(json.dumps({"policies": policies}))
    return host.run(*words or ("apply", "--yes"), str(path))


def downgrade(host, **fields):
    host.change_peer(version="0.7.0", config=replace(host.peers[1].config, hosts_fingerprint=None), **fields)


def test_they_have_a_section_of_their_own_and_are_shown_with_the_others(host, capsys):
    assert apply(host, db=DB, servers=SSH | {"for": "host:N2"}) == 0
    content = host.revision.content()
    assert content.policies.keys() == {"db"} and content.host_policies["servers"]["hosts"] == {"n2": sample.B}
    capsys.readouterr()
    host.run("apply", "--show")
    path = host.key_file.with_name("shown.yaml")
    path.write_text(capsys.readouterr().out)
    assert host.run("apply", str(path)) == 0 and host.revision.content() == content


@pytest.mark.parametrize("option", ["--yes", "--dry-run"])
def test_none_is_introduced_for_a_host_with_an_older_release(host, capsys, option):
    downgrade(host)
    assert apply(host, "apply", option, servers=SSH) != 0 and not host.submitted
    assert "would not protect n2" in capsys.readouterr().err
    assert apply(host, "apply", option, servers=SSH | {"for": "host:n1"}) == 0


def test_neither_an_older_node_nor_a_late_joiner_holds_up_a_change(host):
    downgrade(host, node="cluster/n2")
    assert apply(host, servers=SSH) == 0
    downgrade(host, node=None)
    assert apply(host, db=DB, servers=SSH | {"in": "none"}) == 0


def test_a_local_policy_cannot_select_a_host(host, capsys):
    assert apply(host, "policy", "apply", servers=SSH) != 0 and not host.submitted
    assert "weavemesh apply FILE" in " ".join(capsys.readouterr().err.split())


def decision_for(**host_policies):
    documents = {name: {"policies": {name: policy}} for name, policy in host_policies.items()}
    revision = Revision.sign(KEY, replace(CONTENT, host_policies=documents), number=6, ring_id=RING_ID, parent=None)
    replica = Replica(revision, anchor=TrustAnchor(KEY.public, 6))
    replica.set_ring(RING_ID)
    return decide(replica, protected_by=revision.tag)


def test_an_unreadable_one_closes_neither_the_host_nor_its_containers():
    assert len(decision_for(servers=SSH).policies) == 2
    decision = decision_for(servers=SSH, later=SSH | {"when": "weekdays"})
    assert decision.policies == [*CONTENT.policies.values()] and DENY_ALL not in decision.policies
    assert decision.unknown
