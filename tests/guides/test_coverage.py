"""Each block of the README, of getting started and of the guides runs in a test here, or is listed in elsewhere.py."""

import ast
from functools import cache
from pathlib import Path

import pytest

from tests.guides.elsewhere import ELSEWHERE, NOT_TRIED, is_listed, listed
from tests.toolkit.lab import PROJECT
from tests.toolkit.pages import Command, blocks

GUIDES = sorted(str(path.relative_to(PROJECT)) for path in PROJECT.glob("docs/guides/*.md"))
START = sorted(str(path.relative_to(PROJECT)) for path in PROJECT.glob("docs/start/*.md"))
PAGES = ["README.md", *START, *GUIDES]
NO_COMMANDS = "text"
"""The language of a picture."""


@cache
def followed():
    """Page and heading of the sections that tests name with `@follows`."""
    found = set()
    for path in Path(__file__).parent.glob("test_*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.Call) and ast.unparse(node.func) == "follows":
                page, *headings = map(ast.literal_eval, node.args)
                found |= {(page, heading) for heading in headings}
    return found


@pytest.mark.parametrize("page", PAGES)
def test_each_block_runs_or_is_listed(page):
    needed = {block.heading for block in blocks(page) if block.language != NO_COMMANDS and not is_listed(block)}
    assert needed == {heading for name, heading in followed() if name == page}


def test_the_list_names_only_blocks_and_tests_that_exist():
    existing = {(page, block.heading, block.number) for page in PAGES for block in blocks(page)}
    assert set(listed()) <= existing
    assert len(set(listed())) == len(listed())
    assert [place for place in ELSEWHERE if not (PROJECT / place).exists()] in ([], [NOT_TRIED])


def test_the_readme_installs_on_kubernetes_with_blocks_that_run_on_clusters():
    """The guide has the command for the secret only once, and the tests on clusters insert it into the recipe."""
    guide = "docs/guides/kubernetes.md"
    _, secret, *_ = (block.text for block in blocks(guide, "Install"))
    _, for_clouds, check = (block.text for block in blocks(guide, "Cloud machines"))
    (shown,) = blocks("README.md", "Kubernetes across two clouds")
    assert shown.text == for_clouds + secret + check


def test_the_readme_starts_a_compose_project_as_the_guide_does():
    _, in_guide = blocks("docs/guides/docker.md", "Compose")
    *starting, _ = ((command.host, command.line) for command in in_guide.commands())
    (shown,) = blocks("README.md", "Compose across hosts")
    assert [(command.host, command.line) for command in shown.commands()] == starting


@pytest.mark.parametrize(
    ("printed", "is_shown"),
    [
        ("host1 (k6srd3hxmiuuj2kk) has 10.32.0.1\n1 of 1 peers, for 3 s\n", True),
        ("host1  (m6yaze53a7zz44b3) has 10.47.240.0\n1 of 1 peers, for 2 min 4 s\nmore\n", True),
        ("host2 (k6srd3hxmiuuj2kk) has 10.32.0.1\n1 of 1 peers, for 3 s\n", False),
        ("host1 (k6srd3hxmiuuj2kk) has 10.32.0.1\n0 of 1 peers, for 3 s\n", False),
        ("warning\nhost1 (k6srd3hxmiuuj2kk) has 10.32.0.1\n1 of 1 peers, for 3 s\n", False),
        ("", False),
    ],
)
def test_only_values_that_vary_may_differ_from_the_page(printed, *, is_shown):
    command = Command("host1", "true", "host1 (k6srd3hxmiuuj2kk) has 10.32.0.1\n1 of 1 peers, for 3 s\n...")
    assert command.shows(printed) == is_shown
