"""A list without entries says so. Programs that read its standard output still find nothing there."""

import asyncio
from pathlib import Path

import pytest

from tests.unit.weavemesh.local_api import serving
from tests.unit.weavemesh.sample import SampleAgent
from weavemesh.cli.main import main
from weavemesh.policy.requests import PolicySummary


async def no_policies(_) -> tuple[PolicySummary, ...]:
    return ()


@pytest.mark.parametrize(
    ("command", "note"),
    [
        ("policy list", "no network policy counts on this host"),
        ("dns list", "no names were added"),
        ("ps nothing", "no pod or container of this host matches 'nothing'"),
        ("ps --all", "no host, pod or container is in the mesh"),
    ],
)
def test_empty_list_says_so(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, command: str, note: str
) -> None:
    agent = SampleAgent()
    agent.named = ()
    monkeypatch.setattr(agent.policy_api, "policies", no_policies)

    async def run(*options: str) -> int:
        async with serving(tmp_path, agent):
            return await asyncio.to_thread(main, [*command.split(), *options, "--run-dir", str(tmp_path)])

    assert asyncio.run(run()) == 0
    printed = capsys.readouterr()
    assert printed.out == "" and printed.err.startswith(note)
    assert asyncio.run(run("--json")) == 0
    assert tuple(capsys.readouterr()) == ("[]\n", "")
