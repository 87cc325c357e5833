"""`weavemesh check` with a simulated agent: text, JSON, exit status. tests/e2e/test_check.py uses real agents."""

import asyncio
import json
from pathlib import Path

import pytest

from tests.unit.weavemesh.local_api import serving
from tests.unit.weavemesh.sample import SampleAgent
from weavemesh.cli.main import main


def checked(folder: Path, *words: str) -> int:
    """The exit status of `weavemesh check`. The simulated agent loses packets to n3."""

    async def run() -> int:
        async with serving(folder, SampleAgent()):
            return await asyncio.to_thread(main, ["check", *words, "--run-dir", str(folder)])

    return asyncio.run(run())


def test_lost_packets_are_shown_with_the_remedy(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert checked(tmp_path, "n2") == 0
    assert "ok" in capsys.readouterr().out
    assert checked(tmp_path, "n2", "n3") == 1
    shown = capsys.readouterr().out
    assert "FAILED  a pod on n3" in shown and "Problem: n3 drops them\n Remedy: mend n3" in shown
    assert checked(tmp_path, "n3", "--json") == 1
    assert [problem["remedy"] for problem in json.loads(capsys.readouterr().out)["problems"]] == ["mend n3"]
