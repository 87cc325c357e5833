"""`weavemesh apply` signs the ID of each host that a policy names, and never lets the name alone decide."""

import json

import pytest

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.cli.mesh_file_host import KEY, RING_ID, MeshFileHost
from weavemesh.access.admin.mesh_file import host_ids
from weavemesh.access.admin.revision import Content, Revision

NEW = "n" * 16


@pytest.fixture
def host(tmp_path, monkeypatch):
    host = MeshFileHost(tmp_path, monkeypatch)
    host.adopt(Revision.sign(KEY, Content(), number=5, ring_id=RING_ID, parent=None))
    host.change(gateways={"n2": sample.B})
    return host


def apply(host, *options, peer="host:n2", answer="", **sections):
    path = host.key_file.with_name("mesh.json")
    path.write_text(json.dumps({"policies": {"db": {"for": "app=db", "in": [{"from": peer}]}}, **sections}))
    return host.run("apply", str(path), *options, answer=answer)


def signed(host):
    return host_ids(host.revision.content())


def said(capsys):
    return " ".join(" ".join(capsys.readouterr()).split())


def test_the_id_is_signed_and_shown_and_what_is_shown_applies_unchanged(host, capsys):
    assert apply(host, "--dry-run") == 0
    assert f"+# host:n2 is {sample.B}" in said(capsys) and not host.submitted
    assert apply(host, peer="host:N2") == 0
    assert signed(host) == {"n2": sample.B}
    assert f"policy/db created, host:n2 is {sample.B}" in said(capsys)
    host.run("apply", "--show")
    shown = host.key_file.with_name("shown.yaml")
    shown.write_text(capsys.readouterr().out)
    assert host.run("apply", str(shown)) == 0
    assert len(host.submitted) == 1


def test_an_unknown_or_ambiguous_name_is_refused_unless_it_was_signed_before(host, capsys):
    host.change(gateways={"n2": None})
    assert apply(host) == 1
    assert "no host of the mesh is called 'n2', or several are" in said(capsys)
    host.change(gateways={"n2": sample.B})
    apply(host)
    host.change(gateways={"n2": None})
    assert apply(host, peer=["host:n2", "app=web"]) == 0
    assert signed(host) == {"n2": sample.B} and "host:n2 keeps its last ID" in said(capsys)


def test_a_file_cannot_give_the_ids_itself(host):
    assert apply(host, hosts={"n2": NEW}) == 1


def test_a_running_host_keeps_its_rules_when_another_takes_its_name(host, capsys):
    apply(host)
    host.change(gateways={"n2": NEW})
    assert apply(host, "--yes") == 0
    assert signed(host) == {"n2": sample.B} and "still runs and keeps its rules" in said(capsys)


def test_a_rebuilt_host_needs_a_confirmation(host, capsys):
    apply(host)
    host.change(gateways={"n2": NEW})
    host.change_peer(reachable=False, tunnel="silent")
    assert apply(host) == 1
    assert signed(host) == {"n2": sample.B} and f"host:n2 was the host {sample.B}" in said(capsys)
    assert apply(host, answer="yes\n") == 0
    assert signed(host) == {"n2": NEW}


def test_a_bare_host_name_is_refused(host, capsys):
    host.change(gateways={})
    assert apply(host, peer="n2") == 1
    assert "write `from: host:n2` in the mesh file" in said(capsys)
