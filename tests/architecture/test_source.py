"""Rules for the whole source."""

import re
from itertools import chain
from pathlib import Path

import pytest

PROJECT = Path(__file__).resolve().parents[2]
PACKAGES = ("gossip", "ipam_crdt", "weavemesh")

MODULES = sorted(path for package in PACKAGES for path in (PROJECT / package).rglob("*.py"))
NAMES = [str(path.relative_to(PROJECT)) for path in MODULES]
FROM_IMPORT = re.compile(r"^ *(from \S+ import (?:\([^)]*\)|[^#\n]*))", re.MULTILINE)
"""Matches the statement as ruff formats it. Parsing all files would take several seconds."""


@pytest.fixture(scope="module")
def imports():
    """Each `from … import …` of the source and the tests, with the name of its file."""
    paths = (*MODULES, *(PROJECT / "tests").rglob("*.py"))
    return [
        (str(path.relative_to(PROJECT)), statement)
        for path in paths
        for statement in FROM_IMPORT.findall(path.read_text())
    ]


def test_private_names_are_not_imported(imports):
    assert not [name for name, statement in imports if re.search(r"(?<!as )\b_[^_]", statement) and name in NAMES]


def test_no_test_imports_another(imports):
    """Shared code is in tests/toolkit, or in a module of its own beside the tests."""
    assert not [name for name, statement in imports if re.search(r"\b(test_|conftest\b)", statement)]


def test_no_registry_address_and_no_home_directory_in_the_project():
    ends = (".py", ".md", ".toml", ".txt", ".sh", ".c", ".yaml", ".conflist", "Makefile", "Dockerfile")
    forbidden = ("://pypi", "files.pythonhosted" + ".org", "://registry" + ".", "deb.debian" + ".org", "/home" + "/")
    skipped = (".git", ".venv", "build")
    entries = [entry for entry in PROJECT.iterdir() if entry.name not in skipped]
    for path in chain(entries, *(entry.rglob("*") for entry in entries)):
        if not path.name.endswith(ends) or not path.is_file() or path == Path(__file__):
            continue
        content = path.read_text(errors="replace")
        found = [text for text in forbidden if text in content]
        assert not found, f"{path.relative_to(PROJECT)}: {found}"


def test_no_function_is_used_that_builds_of_python_lack():
    """conda-forge builds Python for old C libraries and kernels."""
    lacking = re.compile(r"\b(?:os|signal)\.(?:memfd_create|pidfd_\w+|eventfd|getrandom|copy_file_range|timerfd_\w+)\(")
    assert not [name for name in NAMES if lacking.search((PROJECT / name).read_text())]


def test_no_code_fails_for_descriptors_above_1023():
    assert not [name for name in NAMES if re.search(r"select\.select\b|SelectSelector", (PROJECT / name).read_text())]


def test_families_of_types_are_imported_as_a_module(imports):
    """The `__init__` of a pure package lists what the package offers."""
    long_imports = [name for name, statement in imports if "\n" in statement and statement.count(",") > 8]
    assert not [name for name in long_imports if not name.endswith("__init__.py")]


def test_the_architecture_lists_each_capability():
    listed = set(re.findall(r"(?m)^\| `([a-z_/]+)` \|", (PROJECT / "ARCHITECTURE.md").read_text()))
    source = PROJECT / "weavemesh"
    subjects = {"operations", "access", "containers", "mesh"}
    patterns = ("*/__init__.py", *(f"{subject}/*/__init__.py" for subject in subjects))
    packages = {str(path.parent.relative_to(source)) for pattern in patterns for path in source.glob(pattern)}
    assert listed == packages - subjects | {"gossip", "ipam_crdt"}


def test_files_that_the_pages_for_contributors_name_exist():
    pages = "".join((PROJECT / name).read_text() for name in ("ARCHITECTURE.md", "CONTRIBUTING.md"))
    named = set(re.findall(r"`([a-z_]+/[a-z_/]+(?:\.py)?)`", pages))
    assert not [
        name for name in named if not any((folder / name).exists() for folder in (PROJECT, PROJECT / "weavemesh"))
    ]
