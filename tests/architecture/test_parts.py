"""The parts of `make test-all` list all that they depend on, and omit only tests that cannot differ."""

import ast
import fnmatch
import re
from functools import cache
from pathlib import Path

import pytest

from tests.all import repeated
from tests.all.parts import EVERYTHING, PARTS, Part
from tests.toolkit.lab import PROJECT

ONLY_MENTIONED = re.compile(r"see \S+\.md|\(docs/\S+\)|:!\S+")
"""Messages that refer the reader to a page, and paths that git is told to leave out."""
ONLY_IMPORTS_COUNT = ("tests/guides/elsewhere.py", "tests/toolkit/current_image.py", "scripts/")
"""These name pages and tests without reading them. The scripts read pages only for parts that list the pages anyway."""


@cache
def files():
    paths = [*PROJECT.glob("*.md"), *PROJECT.glob("deploy/**/*.md")]
    paths += (path for directory in ("docs", "tests", "scripts") for path in (PROJECT / directory).rglob("*"))
    names = (str(path.relative_to(PROJECT)) for path in paths if path.is_file())
    return frozenset(name for name in names if "__pycache__" not in name)


@cache
def files_named(word):
    """Return what a word can mean: a module, a file, a directory with a final slash, or a page in any directory."""
    if re.fullmatch(r"(tests|scripts)(\.\w+)+", word):
        stem = word.replace(".", "/")
        return files() & {f"{stem}.py", f"{stem}/__init__.py", f"{stem}/__main__.py"}
    if word.endswith(".md"):
        pattern = word.lstrip("./")
        return set(fnmatch.filter(files(), pattern)) or set(fnmatch.filter(files(), f"*/{pattern}"))
    if re.match(r"docs(/|$)|tests/.", word):
        path = word.partition("*")[0].rstrip("/")
        return {f"{path}/"} if (PROJECT / path).is_dir() else files() & {path}
    return set()


def files_in(text):
    return set().union(*map(files_named, re.findall(r"[\w.*/-]+", ONLY_MENTIONED.sub("", text))))


def files_used_by(source, *, with_strings=True):
    """Return what a module imports, and what its strings name. Docstrings and comments do not count."""
    with_joined_paths = re.sub(r'(?<=\w)" / "(?=\w)', "/", source)
    nodes, texts = list(ast.walk(ast.parse(with_joined_paths))), []
    docstrings = {node.value for node in nodes if isinstance(node, ast.Expr)}
    for node in nodes:
        if isinstance(node, ast.Import):
            texts += (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            texts += node.module, *(f"{node.module}.{alias.name}" for alias in node.names)
        elif with_strings and isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in docstrings:
            texts.append(node.value)
    return files_in("\n".join(texts))


@cache
def used_by(name):
    if not name.endswith(".py"):
        return set()
    used = files_used_by((PROJECT / name).read_text(), with_strings=not name.startswith(ONLY_IMPORTS_COUNT))
    if Path(name).name.startswith("test_"):
        used |= files() & {str(directory / "conftest.py") for directory in Path(name).parents}
    return used


def unlisted(part):
    named = files_in(part.dry_run)
    directories = tuple(name for name in named if name.endswith("/"))
    named |= {name for name in fnmatch.filter(files(), "*/test_*.py") if name.startswith(directories)}
    users, pending = dict.fromkeys(named, "the Makefile"), list(named)
    while pending:
        user = pending.pop()
        for name in used_by(user) - users.keys():
            users[name] = user
            pending.append(name)
    return {name: f"used by {user}" for name, user in sorted(users.items()) if not part.depends_on(name)}


@pytest.mark.parametrize("name", [name for name, part in PARTS.items() if EVERYTHING not in part.paths])
def test_a_part_lists_all_that_its_tests_import_or_name(name):
    assert unlisted(PARTS[name]) == {}, "add these to the part in tests/all/parts.py"


def test_each_listed_path_exists():
    assert not {path for part in PARTS.values() for path in part.paths if not (PROJECT / path).exists()}


@pytest.mark.parametrize(
    ("name", "kinds"),
    [
        ("tests/e2e/test_ephemeral_fleet.py", ["fleet", "kernel", "kernel-guests", "wireguard-go"]),
        ("tests/e2e/test_nat.py", ["kernel", "kernel-guests", "nat", "system", "wireguard-go"]),
        ("tests/hosts/test_new.py", ["hosts"]),
        ("tests/unit/test_new.py", []),
    ],
)
def test_a_file_of_tests_outdates_only_the_parts_and_shards_that_run_it(name, kinds):
    outdated = [key for key, part in PARTS.items() if EVERYTHING not in part.paths and part.depends_on(name)]
    assert sorted(re.sub(r"-\d$", "", key) for key in outdated) == kinds


def test_an_omitted_page_or_module_is_found():
    missing = unlisted(Part("make test-platforms ONLY=installing", ()))
    assert {"docs/guides/install.md", "README.md", "tests/platforms/conftest.py"} <= missing.keys()


@pytest.mark.parametrize(
    ("source", "name"),
    [
        ("from tests.vm import files", "tests/vm/files.py"),
        ('run("python", "-m", "tests.vm")', "tests/vm/__main__.py"),
        ('PROJECT / "tests" / "fuzz" / "requirements.txt"', "tests/fuzz/requirements.txt"),
        ('LINK = "guides/install.md#wheel"', "docs/guides/install.md"),
        ('blocks(f"docs/guides/{page}")', "docs/guides/"),
        ('PROJECT.glob("docs/*/*.md")', "docs/guides/install.md"),
    ],
)
def test_each_way_to_name_a_file_is_found(source, name):
    assert name in files_used_by(source)


@pytest.mark.parametrize("place", repeated.TABLES)
def test_the_tables_of_repeated_tests_name_only_what_exists(place):
    for name, kept in repeated.TABLES[place].items():
        tests = repeated.tests_in(PROJECT / "tests" / f"{name.replace('/', '/test_')}.py")
        assert all(any(words in test for test in tests) for words in kept), name


@pytest.mark.parametrize("place", repeated.TABLES)
def test_a_new_file_is_repeated_everywhere(place):
    assert repeated.repeated(place, Path("tests/e2e/test_new.py")) == ["tests/e2e/test_new.py"]


def test_the_guests_run_each_test_that_a_host_may_skip():
    for path in (*PROJECT.glob("tests/e2e/test_*.py"), *PROJECT.glob("tests/kernel/test_*.py")):
        selected = repeated.repeated("kernel", path)
        if selected != [str(path)]:
            for definition in re.split(r"\n\n\n", path.read_text()):
                if "needs a kernel with " in definition:
                    assert any(f"def {test.partition('::')[2]}(" in definition for test in selected), path
