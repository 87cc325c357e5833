"""Rules for the whole source."""

import ast
import re
from pathlib import Path

import pytest

from weavemesh.agent.leftovers import KNOWN_TABLES

PROJECT = Path(__file__).resolve().parents[2]
PACKAGES = ("gossip", "ipam_crdt", "weavemesh")

MODULES = sorted(path for package in PACKAGES for path in (PROJECT / package).rglob("*.py"))
NAMES = [str(path.relative_to(PROJECT)) for path in MODULES]


@pytest.fixture(scope="module")
def imports():
    """Each `from … import …` of the source and the tests, with the name of its file."""
    paths = (*MODULES, *(PROJECT / "tests").rglob("*.py"))
    nodes = ((path, node) for path in paths for node in ast.walk(ast.parse(path.read_text())))
    return [(str(path.relative_to(PROJECT)), node) for path, node in nodes if isinstance(node, ast.ImportFrom)]


def test_private_names_are_not_imported(imports):
    assert not [name for name, node in imports if name in NAMES and re.search(r"(?<!as )\b_[^_]", ast.unparse(node))]


def test_no_test_imports_another(imports):
    """Shared code is in tests/toolkit, or in a module of its own beside the tests."""
    assert not [name for name, node in imports if re.search(r"\b(test_|conftest\b)", ast.unparse(node))]


def test_no_registry_address_and_no_home_directory_in_the_project():
    ends = (".py", ".md", ".toml", ".txt", ".sh", ".c", ".yaml", ".conflist", "Makefile", "Dockerfile")
    forbidden = ("://pypi", "files.pythonhosted" + ".org", "://registry" + ".", "deb.debian" + ".org", "/home" + "/")
    skipped = (".git", ".venv", "build")
    for path in PROJECT.rglob("*"):
        inside = path.relative_to(PROJECT)
        if inside.parts[0] in skipped or not path.is_file() or not path.name.endswith(ends) or path == Path(__file__):
            continue
        found = [text for text in forbidden if text in path.read_text(errors="replace")]
        assert not found, f"{inside}: {found}"


def test_no_function_is_used_that_builds_of_python_lack():
    """conda-forge builds Python for old C libraries and kernels."""
    lacking = re.compile(r"\b(?:os|signal)\.(?:memfd_create|pidfd_\w+|eventfd|getrandom|copy_file_range|timerfd_\w+)\(")
    assert not [name for name in NAMES if lacking.search((PROJECT / name).read_text())]


def test_families_of_types_are_imported_as_a_module(imports):
    """The `__init__` of a pure package lists what the package offers."""
    long_imports = [name for name, node in imports if node.end_lineno > node.lineno and len(node.names) > 8]
    assert not [name for name in long_imports if not name.endswith("__init__.py")]


def test_files_that_the_pages_for_contributors_name_exist():
    pages = "".join((PROJECT / name).read_text() for name in ("ARCHITECTURE.md", "CONTRIBUTING.md"))
    named = set(re.findall(r"`([a-z_]+/[a-z_/]+(?:\.py)?)`", pages))
    assert not [
        name for name in named if not any((folder / name).exists() for folder in (PROJECT, PROJECT / "weavemesh"))
    ]


def test_each_nftables_table_is_listed_as_known():
    """The agent would remove an unknown one at each start."""
    named = {name for path in MODULES for name in re.findall(r'Final = f"\{\w+\.PREFIX\}([\w-]+)"', path.read_text())}
    assert "pods" in named
    assert named <= KNOWN_TABLES.keys()
