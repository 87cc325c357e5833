"""A host with policies learns how its firewall file can avoid the gap of a flush."""

from unittest.mock import Mock

import pytest

from tests.unit.weavemesh.sample_kernel import SampleKernel
from weavemesh.agent import ruleset_check

FILTER = "table inet filter {\n}\n"
LINES = "`table inet filter` and `delete table inet filter`"


@pytest.mark.parametrize(
    ("text", "policies", "ending"),
    [
        (f"#!/usr/sbin/nft -f\n\nflush ruleset\n\n{FILTER}", ["db"], LINES),
        (f"flush ruleset\n{FILTER}".replace("\n", "\r\n"), ["db"], LINES),
        ("flush ruleset;\ntable ip nat\n{\n}\n", ["db"], "`table ip nat` and `delete table ip nat`"),
        (f"flush ruleset\n{FILTER}table nat {{\n}}\n", ["db"], f"{LINES}, and do the same for your other tables"),
        (f"flush ruleset\ntable inet weavemesh-pods {{\n}}\n{FILTER}", ["db"], LINES),
        (f"flush ruleset\n{FILTER}", [], None),
        (f"# flush ruleset\ntable inet filter\ndelete table inet filter\n{FILTER}", ["db"], None),
        (f"flush ruleset ip6\n{FILTER}", ["db"], None),
    ],
)
async def test_the_note_names_the_files_own_table(monkeypatch, tmp_path, text, policies, ending):
    SampleKernel(monkeypatch)
    monkeypatch.setattr(ruleset_check, "_HOST_ROOT", str(tmp_path))
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/nftables.conf").write_text(text)
    check = ruleset_check.RulesetCheck(Mock(policies=Mock(policies=policies)), has_gate=True)
    await check.problems()
    assert [note.endswith(ending) for _, note in check.status_lines()] == ([True] if ending else [])
