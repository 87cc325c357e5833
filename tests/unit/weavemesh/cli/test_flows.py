"""Tests the output of `weavemesh flows`."""

import json

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.cli import commands
from tests.unit.weavemesh.sample import SampleAgent
from tests.unit.weavemesh.sample_flow_api import FLOW
from weavemesh.base.table import Table
from weavemesh.cli.flows import COLUMNS, row
from weavemesh.mesh.directory.requests import NameStatus
from weavemesh.operations.flows.requests import Flows

DENIED = replace(
    FLOW, state=None, source="10.32.0.9", source_name="shop/tool", connections=None, packets=3, bytes_=None,
    verdict="denied", policies=("shop/database",),
)  # fmt: skip


WEB = NameStatus(
    name="web",
    kind="pod",
    namespace="shop",
    labels={},
    ports=(),
    addresses=("10.32.0.2",),
    peer="b" * 16,
    nickname="n2",
)
UNANSWERED = replace(FLOW, state="unanswered", source="10.32.0.7", source_name="shop/job")


def run(folder, *words, held=None, news=()):
    """Run `weavemesh flows` against a fake agent with the given flows and updates, and return the exit status."""

    agent = SampleAgent(named=(WEB,))
    agent.flow_api.held = held or Flows(flows=(FLOW, DENIED, UNANSWERED))
    agent.flow_api.news_answers += news
    return commands.run(folder, agent, "flows", *words)


def test_a_table_shows_who_talks_with_whom(tmp_path, capsys):
    assert run(tmp_path) == 0
    printed = capsys.readouterr()
    header, open_flow, denied, unanswered = printed.out.splitlines()
    assert header.split() == ["TIME", "STATE", "SOURCE", "DESTINATION", "PORT", "PACKETS", "BYTES", "VERDICT"]
    assert "open        shop/web (10.32.0.2)   shop/db-0 (10.40.0.3)  tcp/5432       12  3.4 KiB  allowed" in open_flow
    assert denied.endswith(
        "shop/tool (10.32.0.9)  shop/db-0 (10.40.0.3)  tcp/5432        3           denied by shop/database"
    )
    assert unanswered.endswith("allowed here, no answer")
    assert "`weavemesh why 10.32.0.7 10.40.0.3 tcp/5432`" in printed.err


@pytest.mark.parametrize(
    ("words", "sources"),
    [
        (["--dropped"], ["10.32.0.9", "10.32.0.7"]),
        (["--pod", "web"], ["10.32.0.2"]),
        (["--pod", "shop/db-0"], ["10.32.0.2", "10.32.0.9", "10.32.0.7"]),
        (["--pod", "10.32.0.9"], ["10.32.0.9"]),
        (["--to", "db-0"], ["10.32.0.2", "10.32.0.9", "10.32.0.7"]),
        (["--to", "web"], []),
        (["--pod", "other/web"], []),
    ],
)
def test_flows_are_chosen(tmp_path, words, sources, capsys):
    assert run(tmp_path, "--json", *words) == 0
    assert [flow["source"] for flow in json.loads(capsys.readouterr().out)] == sources


def test_what_is_not_shown_is_said(tmp_path, capsys):
    assert run(tmp_path, held=Flows(flows=(), missed=7, notes=("bytes are not counted",))) == 0
    printed = capsys.readouterr()
    assert printed.out == ""
    assert printed.err.splitlines() == [
        "this host has no such connections",
        "bytes are not counted",
        "7 more are left out, of the clients with the most; narrow the list with --pod or --to",
    ]


def test_a_name_that_nothing_has_is_said(tmp_path, capsys):
    note = "nothing in the mesh is called 'wep'; `weavemesh ps --all` lists all names and addresses"
    for words in (["--pod", "wep"], ["--to", "wep"], ["--follow", "--pod", "wep"]):
        run(tmp_path, *words, news=(Flows(flows=(), known=1),))
        assert note in capsys.readouterr().err
    run(tmp_path, "--follow", "--pod", "web", news=(Flows(flows=(), known=1),))
    assert (
        "'web' runs on n2; run this there, or over ssh: `weavemesh --on n2 flows --follow --pod web`"
        in capsys.readouterr().err
    )
    for name in ("web", "198.51.100.7", "fd00::7"):
        run(tmp_path, "--follow", "--to", name, news=(Flows(flows=(), known=1),))
        assert "nothing in the mesh" not in capsys.readouterr().err


def test_news_are_printed_until_the_agent_ends(tmp_path, capsys):
    note = "bytes are not counted"
    new = replace(FLOW, state="new", packets=None, bytes_=None)
    news = (
        Flows(flows=(), known=1, notes=(note,)),
        Flows(flows=(new,), known=2, notes=(note,)),
        Flows(flows=(DENIED,), missed=5, known=8),
    )
    assert run(tmp_path, "--follow", news=news) == 1
    printed = capsys.readouterr()
    assert [line.split()[-1] for line in printed.out.splitlines()] == ["VERDICT", "allowed", "shop/database"]
    assert printed.err.count(note) == 1
    assert "5 events are missing here" in printed.err
    assert run(tmp_path, "--follow", "--json", news=news) == 1
    assert [json.loads(line)["state"] for line in capsys.readouterr().out.splitlines()] == ["new", None]


@pytest.mark.parametrize(
    ("flow", "cell", "text"),
    [
        (replace(FLOW, connections=12), 1, "open \N{MULTIPLICATION SIGN}12"),
        (replace(FLOW, source_name=None), 2, "10.32.0.2"),
        (replace(FLOW, service="10.96.0.10:80"), 3, "shop/db-0 (10.40.0.3) via 10.96.0.10:80"),
        (replace(FLOW, protocol="icmp", port=None), 4, "icmp"),
        (replace(FLOW, protocol="89", port=None), 4, "protocol 89"),
        (replace(FLOW, verdict="would be denied", policies=("a", "b")), 7, "would be denied by a, b"),
        (replace(FLOW, verdict="denied", reason="its labels are unknown"), 7, "denied: its labels are unknown"),
        (replace(FLOW, source_name="a\x1b[2Jb"), 2, "a\\x1b[2Jb (10.32.0.2)"),
    ],
)
def test_cells(flow, cell, text):
    assert str(Table(COLUMNS[cell : cell + 1], [row(flow)[cell : cell + 1]])).splitlines()[1] == text


def test_a_multicast_group_is_named_once_and_need_not_answer(tmp_path, capsys):
    sent = replace(UNANSWERED, destination="239.1.1.1", destination_name=None)
    denied = replace(DENIED, destination="239.1.1.1", destination_name=None, service="239.1.1.1")
    assert (row(denied)[3], row(replace(DENIED, service="239.1.1.1"))[3].endswith(" via 239.1.1.1")) == (
        "239.1.1.1",
        True,
    )
    assert run(tmp_path, "--json", "--dropped", held=Flows(flows=(sent, denied))) == 0
    assert [flow["verdict"] for flow in json.loads(capsys.readouterr().out)] == ["denied"]


def test_a_pod_is_not_chosen_by_the_address_that_it_had_before_another(tmp_path, capsys):
    held = Flows(flows=(FLOW, replace(FLOW, source_name="shop/earlier"), replace(FLOW, source_name=None)))
    assert run(tmp_path, "--json", "--pod", "web", held=held) == 0
    assert [flow["source_name"] for flow in json.loads(capsys.readouterr().out)] == ["shop/web", None]
