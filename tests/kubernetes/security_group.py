"""Reads the rules of the security group from the guide's recipe for cloud machines."""

import re
from collections.abc import Mapping, Sequence

from tests.kubernetes.clouds import Rule
from tests.kubernetes.folder import PROJECT

_ROW = re.compile(r"^\| (?P<ports>[\d, -]+) \| (?P<protocol>\w+) \| (?P<sources>[^|]+) \|", re.MULTILINE)


def recipe_text() -> str:
    """The section of the guide."""
    page = (PROJECT / "docs/guides/kubernetes.md").read_text()
    return page.partition("\n### Cloud machines\n")[2].partition("\n##")[0]


def rules_of_guide(addresses: Mapping[str, Sequence[str]] | None = None) -> list[Rule]:
    """`addresses` says what each text in the column `from` stands for. Without it, the rules allow any source."""
    return [
        Rule(row["ports"], row["protocol"], ["0.0.0.0/0"] if addresses is None else addresses[row["sources"]])
        for row in _ROW.finditer(recipe_text())
    ]
