"""The folders of the agent, and how results are printed."""

import argparse
from pathlib import Path

from weavemesh.base.state_folder import DEFAULT_FOLDER
from weavemesh.cli.shared import output


def test_folders_come_from_the_flag_then_the_variable_then_the_default(monkeypatch):
    given = argparse.Namespace(run_dir="run", state_dir=None)
    monkeypatch.setenv("WEAVEMESH_RUN_DIR", "/elsewhere")
    monkeypatch.setenv("WEAVEMESH_STATE_DIR", "/state")
    assert output.run_dir(given) == Path.cwd() / "run"
    assert output.state_dir(given) == Path("/state")
    monkeypatch.delenv("WEAVEMESH_STATE_DIR")
    assert output.state_dir(given) == DEFAULT_FOLDER
