"""The source reaches the state directory only through the declarations in weavemesh/base/state_files.py.

mypy refuses a name in place of a declaration. These tests find the ways around the functions that take one.
"""

import re
from pathlib import Path

import pytest

from weavemesh.base import state_files
from weavemesh.base.state_directory import COPY, DEFAULT_STATE_DIR
from weavemesh.base.state_file import Copy, Header

PROJECT = Path(__file__).resolve().parents[2]
SOURCE = PROJECT / "weavemesh"
DECLARATIONS = "base/state_files.py"


@pytest.fixture(scope="module")
def modules():
    return {str(path.relative_to(SOURCE)): path.read_text() for path in SOURCE.rglob("*.py")}


def matching(modules, pattern, *, containing=""):
    """The names of the modules that match. `containing` spares most of them the slow search."""
    return {name for name, text in modules.items() if containing in text and re.search(pattern, text)}


def test_files_are_declared_in_one_module(modules):
    assert matching(modules, r"(?<!class )\bStateFile\(", containing="StateFile(") == {DECLARATIONS}


def test_each_declaration_is_used(modules):
    declared = {name for name, value in vars(state_files).items() if value in state_files.ALL}
    used = {name for text in modules.values() for name in re.findall(r"state_files\.([A-Z_0-9]+)", text)}
    assert declared - used == set()


def test_only_declarations_make_paths_in_the_state_directory(modules):
    joins = r"(?:state_dir|STATE_DIR|\bstate|folder\.path|folders\.state)(?: / (?!FORMER_FOLDER)|\.joinpath)"
    lines = (line for text in modules.values() for line in text.splitlines() if " / " in line or "joinpath" in line)
    assert [line for line in lines if re.search(joins, line)] == []


def test_no_other_module_spells_the_name_of_a_state_file(modules):
    names = "|".join(re.escape(file.name) for file in state_files.ALL)
    # The manifests are in a directory that is called "kubernetes", too.
    assert matching(modules, rf'/ "(?:{names})"') <= {"cli/manifest.py"}
    assert matching(modules, rf'FILE(?:: Final)? = "(?:{names})"') == set()


def test_only_the_state_directory_seals_files(modules):
    """The others write replicas outside the state directory, or append to a file that begins with a sealed line."""
    others = {
        "access/admin/trust.py",
        "mesh/control/gossip_cache.py",
        "mesh/guard/saved.py",
        "policy/domains/address_file.py",
    }
    calls = r"(?:state_directory\.|(?<![\w.]))(?:un)?seal\("
    importers = {name: text for name, text in modules.items() if "state_directory" in text}
    assert matching(importers, calls, containing="seal(") - {"base/state_directory.py"} == others


def test_the_loader_and_its_unit_use_the_declared_names():
    loader = (SOURCE / "mesh/guard/loader.c").read_text()
    for macro, text in re.findall(r'#define (\w+) ("[^"]*")', loader):
        loader = re.sub(rf"\b{macro}\b", text, loader)
    read = set(re.findall(r'(?:read_state\(.*?|exists\(state_dir), "([\w.-]+)"\)', loader))
    files = (state_files.GUARD_BOOT, state_files.EPOCH, state_files.STATE_FOLDER)
    assert read == {file.name for file in files}
    # The loader verifies the seal, and falls back to the copy.
    assert {(file.header, file.copy) for file in files} == {(Header.SEAL, Copy.SYNCED)}
    assert f'".", "{COPY.removeprefix(".")}"' in loader
    assert f'"{DEFAULT_STATE_DIR}"' in loader
    unit = (PROJECT / "deploy/systemd/weavemesh-guard.service").read_text()
    assert f" {state_files.GUARD_BOOT.path(DEFAULT_STATE_DIR)} " in unit
