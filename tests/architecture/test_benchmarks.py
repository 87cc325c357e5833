"""A benchmark exists only while a published figure rests on it, and one of them times every command."""

import re

from scripts.reference import leaves
from tests.bench.commands.table import LINES, UNTIMED
from tests.toolkit.lab import PROJECT

BENCHMARKS = PROJECT / "tests/bench"
PAGES = ("docs/performance.md", "docs/internals/benchmarks.md")


def test_each_benchmark_is_named_beside_its_figure_or_is_part_of_another():
    text = "".join((PROJECT / page).read_text() for page in PAGES)
    published = set(re.findall(r"`(?:make bench-)?(\w+)[ `]", text))
    used_by_others = set()
    for path in BENCHMARKS.glob("*.py"):
        used_by_others |= set(re.findall(r"tests\.bench\.(\w+)", path.read_text())) - {path.stem}
    names = {path.relative_to(BENCHMARKS).parts[0].removesuffix(".py") for path in BENCHMARKS.rglob("*.py")}
    assert names - published - used_by_others == set()


def test_each_command_is_timed_or_has_a_reason():
    commands = {context.command_path.removeprefix("weavemesh ") for context in leaves()}
    timed = {command for command in commands if any(f"{line.command} ".startswith(f"{command} ") for line in LINES)}
    assert commands - timed == set(UNTIMED)
