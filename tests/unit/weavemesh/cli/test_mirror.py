"""Tests the requests that `weavemesh mirror` sends. tests/e2e/test_captures.py covers mirroring real packets."""

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.cli.commands import run
from tests.unit.weavemesh.sample import SampleAgent, peers
from weavemesh.mesh.directory.requests import NameStatus

THERE = peers()[1]
DB = NameStatus(
    name="db", kind="pod", namespace="shop", labels={}, ports=(), addresses=("10.40.0.9",), peer="", nickname="n2"
)


@pytest.mark.parametrize("words", [["--stop"], ["--to", "db"], ["--port", "tcp/80"]])
def test_without_a_pod_nothing_can_be_changed(tmp_path, words, capsys):
    assert run(tmp_path, SampleAgent(), "mirror", *words) == 2
    assert "no container or pod was given" in capsys.readouterr().err


def test_a_mirror_cannot_be_stopped_for_one_port(tmp_path):
    assert run(tmp_path, SampleAgent(), "mirror", "db", "--stop", "--port", "tcp/80") == 2


def test_the_command_for_the_other_host_copies_the_same_packets(tmp_path, capsys):
    agent = SampleAgent(named=(replace(DB, peer=THERE.name),))
    assert run(tmp_path, agent, "mirror", "db", "--to", "suricata", "--port", "tcp/80") == 1
    assert (
        "run this there, or over ssh: `weavemesh --on n2 mirror db --to suricata --port tcp/80`"
        in capsys.readouterr().err
    )
