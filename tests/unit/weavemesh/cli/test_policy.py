"""Tests `weavemesh policy`, and `weavemesh why` with a port argument, against a fake agent."""

import io
import json
import sys
from pathlib import Path

import pytest
import yaml

from tests.toolkit.saved_text import WAYS
from tests.unit.weavemesh.cli.commands import run
from tests.unit.weavemesh.sample import SampleAgent
from weavemesh.cli.main import main
from weavemesh.policy.formats.read import read
from weavemesh.policy.requests import ConnectionRequest

TWO = """\
policies: {a: {for: any, in: none}}
---
---
{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: b}, spec: {podSelector: {}}}
"""
CLUSTER = """
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: c}
spec: {tier: Admin, priority: 1, subject: {namespaces: {}}}
"""


def test_all_documents_of_all_files_are_applied_together(tmp_path, monkeypatch, capsys):
    agent, file = SampleAgent(), tmp_path / "two.yaml"
    file.write_text(TWO)
    monkeypatch.setattr(sys, "stdin", io.StringIO(CLUSTER))
    assert run(tmp_path, agent, "policy", "apply", "-f", str(file), "-") == 0
    assert capsys.readouterr().out == "policy/0 created\npolicy/1 created\npolicy/2 created\n"
    assert [one.get("kind") for one in agent.policy_api.documents] == [None, "NetworkPolicy", "ClusterNetworkPolicy"]


@pytest.mark.parametrize(
    ("content", "message"),
    [
        ("a: [", "is not valid YAML: "),
        ("policies: {a: {for: any, in: none, in: any}}", "is not valid YAML: 'in' is there twice "),
        ("just text", "has no network policies; "),
        (None, "cannot be read: "),
    ],
)
def test_an_unusable_file_is_an_error_in_one_line(tmp_path, content, message, capsys):
    agent, good, bad = SampleAgent(), tmp_path / "good.yaml", tmp_path / "bad.yaml"
    good.write_text(TWO)
    if content is not None:
        bad.write_text(content)
    assert run(tmp_path, agent, "policy", "apply", str(good), str(bad)) == 1
    (line,) = capsys.readouterr().err.splitlines()
    assert f"{bad} {message}" in line
    assert not agent.policy_api.documents


def test_a_file_in_a_code_page_is_refused_with_its_line(tmp_path, capsys):
    file = tmp_path / "two.yaml"
    file.write_bytes(f"# Zürich\n{TWO}".encode("cp1252"))
    assert run(tmp_path, SampleAgent(), "policy", "apply", str(file)) == 1
    assert "line 1 has another encoding" in capsys.readouterr().err


@pytest.mark.parametrize("way", WAYS)
def test_a_file_and_standard_input_are_read_however_they_were_saved(tmp_path, monkeypatch, way):
    agent, file = SampleAgent(), tmp_path / "two.yaml"
    file.write_bytes(WAYS[way](f"# Zürich\n{TWO}"))
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(WAYS[way](CLUSTER))))
    assert run(tmp_path, agent, "policy", "apply", "-f", str(file), "-f", "-") == 0
    assert list(agent.policy_api.documents) == [one for one in yaml.safe_load_all(f"{TWO}---{CLUSTER}") if one]


@pytest.mark.parametrize(
    ("words", "names"),
    [
        ("-f .", "ab"),
        ("-R -f .", "abc"),
        ("-f a.yaml,inner -f b.json", "acb"),
        ("--filename=*.json a.yaml ./a.yaml", "ab"),
    ],
)
def test_files_are_named_as_for_kubectl(tmp_path, monkeypatch, words, names):
    monkeypatch.chdir(tmp_path)
    Path("inner").mkdir()
    for file in map(Path, ("a.yaml", "b.json", "inner/c.yml", "d.txt")):
        file.write_text(json.dumps({"policies": {file.stem: {"for": "any", "in": "none"}}}))
    agent = SampleAgent()
    assert run(tmp_path, agent, "policy", "apply", *words.split()) == 0
    assert "".join(name for one in agent.policy_api.documents for name in one["policies"]) == names


def test_a_chart_is_refused(tmp_path, capsys):
    (tmp_path / "Chart.yaml").write_text("name: shop")
    assert run(tmp_path, SampleAgent(), "policy", "apply", str(tmp_path)) == 1
    assert f"helm template {tmp_path} |" in capsys.readouterr().err


def test_names_that_yaml_reads_as_something_else_are_text(tmp_path):
    agent, file = SampleAgent(), tmp_path / "policies.yaml"
    file.write_text("policies: {no: {for: any, in: none}, 1: {for: any, in: none}}")
    assert run(tmp_path, agent, "policy", "apply", str(file)) == 0
    assert list(agent.policy_api.documents[0]["policies"]) == ["no", "1"]


def test_a_file_without_policies_is_an_error(tmp_path, capsys):
    file = tmp_path / "policies.yaml"
    file.write_text("")
    assert run(tmp_path, SampleAgent(), "policy", "apply", str(file)) == 1
    assert capsys.readouterr().err.startswith("weavemesh: no network policy is in ")


def test_policies_are_listed_and_deleted(tmp_path, capsys):
    assert run(tmp_path, SampleAgent(), "policy", "list") == 0
    assert capsys.readouterr().out.splitlines()[1].split() == ["database", "2", "this", "host", "app=db"]
    assert run(tmp_path, SampleAgent(), "policy", "list", "--json") == 0
    assert json.loads(capsys.readouterr().out)[0]["source"] == "local"
    assert run(tmp_path, SampleAgent(), "policy", "delete", "database") == 0
    assert capsys.readouterr().out == "policy/database deleted\n"


def test_why_explains_policies_and_then_the_path(tmp_path, capsys):
    agent = SampleAgent()
    assert run(tmp_path, agent, "why", "n1", "n2", "tcp/80") == 0
    egress, ingress, *path = capsys.readouterr().out.splitlines()
    assert egress == "egress is allowed: no policy restricts it"
    assert ingress == "ingress is unknown: n2 decides; run the same command on n2"
    assert path
    assert agent.policy_api.asked == [
        ConnectionRequest(client="10.32.0.1", server="10.40.0.1", protocol="tcp", port=80)
    ]


@pytest.mark.parametrize(("typed", "server"), [("n2:22", "10.40.0.1"), ("[fd32::a28:1]:22", "fd32::a28:1")])
def test_why_takes_a_tcp_port_behind_a_colon(tmp_path, typed, server):
    agent = SampleAgent()
    run(tmp_path, agent, "why", "n1", typed)
    assert agent.policy_api.asked[0] == ConnectionRequest(client="10.32.0.1", server=server, protocol="tcp", port=22)


@pytest.mark.parametrize("words", [("host:n2", "tcp/22"), ("host:n2:22",)])
def test_why_takes_hosts_as_apply_prints_them(tmp_path, words):
    agent = SampleAgent()
    assert run(tmp_path, agent, "why", "host:n1", *words) == 0
    (asked, *_) = agent.policy_api.asked
    assert asked == ConnectionRequest(client="10.32.0.1", server="10.40.0.1", protocol="tcp", port=22)


def test_why_explains_no_path_to_the_outside(tmp_path, capsys):
    assert run(tmp_path, SampleAgent(), "why", "n1", "198.51.100.7", "icmp") == 0
    assert len(capsys.readouterr().out.splitlines()) == 2


def test_the_example_in_the_help_is_a_valid_policy(capsys):
    assert main(["policy", "apply", "--help"]) == 0
    example = capsys.readouterr().out.partition("database.yaml\n")[2].partition("Exit status")[0]
    policy, payment = read(yaml.safe_load(example), is_local=True)
    assert payment.domains
    assert (policy.name, policy.ingress is None, policy.egress) == ("database", False, None)


def test_an_invalid_policy_is_named_with_its_file(tmp_path, capsys):
    file = tmp_path / "policies.yaml"
    file.write_text("policies: {database: {for: any, inn: none}}")
    agent = SampleAgent()
    assert run(tmp_path, agent, "policy", "apply", str(file)) == 1
    error = capsys.readouterr().err
    assert error.startswith(f"weavemesh: {file}: ") and "unknown field `inn`" in error
    assert not agent.policy_api.documents


def test_a_rule_that_leaves_ipv6_open_is_refused(tmp_path, capsys):
    agent, file = SampleAgent(), tmp_path / "job.yaml"
    file.write_text('policies: {job: {for: any, out: [{to: [any, "!10.0.0.0/8"]}]}}')
    assert run(tmp_path, agent, "policy", "apply", str(file), "--json") == 1
    assert "!fc00::/7" in "".join(capsys.readouterr())
    assert not agent.policy_api.documents
