"""Tests `weavemesh rmpeer` and `weavemesh ipam` against a fake agent."""

import json

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh import program, sample
from weavemesh.access.routes.requests import RouteStatus
from weavemesh.cli.main import main
from weavemesh.cli.rmpeer import dependents
from weavemesh.operations.status.report import IpamGone


def test_rmpeer_prints_the_answer_of_the_agent(tmp_path, capsys):
    where = ["--run-dir", str(tmp_path / "run")]
    with program.running(tmp_path):
        assert main(["rmpeer", "n3", *where]) == 0
        assert capsys.readouterr().out == "n3 is removed\n"
        assert main(["rmpeer", "busy", *where]) == 1
        assert capsys.readouterr().err == "weavemesh: busy is up; stop it first\n"
        assert main(["rmpeer", "n4", "--json", *where]) == 0
        assert json.loads(capsys.readouterr().out) == {"sentences": ["n4 is removed"]}
        assert main(["rmpeer", "--without-secret", *where]) == 0
        assert main(["rmpeer", *where]) == main(["rmpeer", "n3", "--without-secret", *where]) == 2
    assert main(["rmpeer", "n3", *where]) == 3


def test_rmpeer_names_the_routes_that_depend_on_a_removed_host():
    route = RouteStatus(
        network="192.168.50.0/24",
        gateways=("n2", "n3"),
        peers=(sample.B, sample.C),
        state="active",
        sources=("mesh file",),
    )
    report = replace(sample.sound_report(), routes=(route,))
    assert not list(dependents(report))
    ipam = replace(report.ipam, gone=(IpamGone(peer=sample.C, nickname="n3", free_in_s=60),))
    (of_route,) = dependents(replace(report, ipam=ipam))
    assert of_route.startswith("the route to 192.168.50.0/24 still names the removed n3;")
    assert of_route.endswith("apply the mesh file again")


def test_ipam_prints_addresses_alone_on_a_line(tmp_path, capsys):
    where = ["--run-dir", str(tmp_path / "run")]

    def output(*words, status=0):
        assert main(["ipam", *words, *where]) == status
        return "".join(capsys.readouterr())

    with program.running(tmp_path):
        assert output("allocate", "web") == "10.32.0.1\n"
        assert output("claim", "db", "10.32.0.9") == "10.32.0.9\n"
        assert output("lookup", "db") == "10.32.0.9\n"
        assert output("lookup", "10.32.0.9") == "10.32.0.9 is db's\n"
        assert json.loads(output("lookup", "db", "--json"))["nickname"] == "n1"
        assert output("claim", "other", "10.32.0.9", status=1) == "weavemesh: 10.32.0.9 is in use; claim another\n"
        assert output("release", "db") == "10.32.0.9 is free again\n"
        assert output("yield", "10.32.0.0/24", "n3") == "10.32.0.0/24 belongs to n3\n"


@pytest.mark.parametrize(
    "words",
    [
        ("claim", "db"),
        ("claim", "db", "ten"),
        ("lookup", "db", "10.32.0.1"),
        ("yield", "10.32.0.1/24"),
        ("yield", "everything"),
    ],
)
def test_wrong_arguments_are_usage_errors(tmp_path, words, capsys):
    assert main(["ipam", *words, "--run-dir", str(tmp_path)]) == 2
    assert len(capsys.readouterr().err.splitlines()) == 1
