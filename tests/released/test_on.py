"""`--on` works between this source and the adjacent release, whose `weavemesh stdio` is at the other end."""

import json
import os
import subprocess
import sys

import pytest

from tests.released.record import neighbour
from tests.toolkit.lab import PROJECT
from tests.unit.weavemesh.local_api import while_serving
from tests.unit.weavemesh.sample import SampleAgent


@pytest.mark.slow
@pytest.mark.parametrize("old", ["caller", "host"])
@pytest.mark.parametrize("old_source", [neighbour()], indirect=True)
def test_requests_and_whole_commands_reach_a_host_of_the_other_release(tmp_path_factory, old_source, old):
    caller, host = (old_source, PROJECT) if old == "caller" else (PROJECT, old_source)
    directory = tmp_path_factory.mktemp("on")
    programs = {
        "ssh": 'while [ "$1" != -- ]; do shift; done; exec sh -c "$3"',
        "sudo": 'shift; exec "$@"',
        "weavemesh": f'PYTHONPATH={host} exec {sys.executable} -m weavemesh "$@"',
    }
    (directory / "bin").mkdir()
    for name, script in programs.items():
        (directory / "bin" / name).write_text(f"#!/bin/sh\n{script}\n")
        (directory / "bin" / name).chmod(0o755)
    (directory / "db.yaml").write_text("policies: {db: {for: any, in: none}}")
    environment = os.environ | {
        "PATH": f"{directory}/bin:{os.environ['PATH']}",
        "PYTHONPATH": str(caller),
        "WEAVEMESH_RUN_DIR": str(directory),
    }

    def output(line):
        command = [sys.executable, "-m", "weavemesh", *line.split()]
        return subprocess.check_output(command, cwd=directory, env=environment, text=True)

    def check():
        statuses = output("--on n2,n3 status --json").splitlines()
        assert [json.loads(line)["answer"]["ok"] for line in statuses] == [True, True]
        assert output("--on n2 policy apply db.yaml").endswith(" created\n")
        assert (json.loads(output("--json --on n2 version"))["answer"]["version"] == neighbour()) == (old == "host")
        assert "fingerprint" in output("secret --write new --on n2")

    while_serving(directory, SampleAgent(), check)
