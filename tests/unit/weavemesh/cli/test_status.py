"""`weavemesh status` with a simulated agent: text, JSON, exit status."""

import asyncio
import json
from pathlib import Path

import msgspec
import pytest

from tests.unit.weavemesh.local_api import serving
from tests.unit.weavemesh.sample import SampleAgent, ailing_report, sound_report
from weavemesh.cli.main import main
from weavemesh.status import text
from weavemesh.status.report import StatusReport


def shown(folder: Path, report: StatusReport, *words: str) -> int:
    """The exit status of `weavemesh status` when the agent answers with this report."""

    async def run() -> int:
        async with serving(folder, SampleAgent(state=report)):
            return await asyncio.to_thread(main, ["status", *words, "--run-dir", str(folder)])

    return asyncio.run(run())


@pytest.mark.parametrize(("report", "status"), [(sound_report(), 0), (ailing_report(), 1)])
def test_the_exit_status_says_whether_all_is_well(
    tmp_path: Path, report: StatusReport, status: int, capsys: pytest.CaptureFixture[str]
) -> None:
    assert shown(tmp_path, report) == status
    assert capsys.readouterr().out == text.overview(report)
    assert shown(tmp_path, report, "--json") == status
    assert msgspec.json.decode(capsys.readouterr().out, type=StatusReport) == report


@pytest.mark.parametrize("part", ["peers", "connections", "targets", "ipam", "pods"])
def test_every_part_is_printed_as_text_and_json(tmp_path: Path, part: str, capsys: pytest.CaptureFixture[str]) -> None:
    report = sound_report()
    assert shown(tmp_path, report, part) == 0
    assert capsys.readouterr().out == getattr(text, part)(report)
    assert shown(tmp_path, report, part, "--json") == 0
    values = json.loads(capsys.readouterr().out)
    whole = json.loads(msgspec.json.encode(report))
    assert values == whole.get(part, whole["router"].get(part))
