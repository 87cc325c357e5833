"""Tests `weavemesh help CODE` and the help texts of all problem codes."""

import json
import re
from importlib import import_module

import pytest

from tests.unit.weavemesh.cli.commands import CONTEXTS
from tests.unit.weavemesh.program import PROJECT
from weavemesh.base.declarations import modules_named
from weavemesh.base.problem import Code, all_codes
from weavemesh.cli.help import ALL_CODES
from weavemesh.cli.main import main

CODES = all_codes()
NAMES = [code.name for code in CODES]
COMMANDS = {path.split()[1] for path in list(CONTEXTS)[1:]}


def test_the_names_of_codes_are_distinct_and_well_formed():
    assert [name for name in NAMES if NAMES.count(name) > 1] == []
    assert [name for name in NAMES if not re.fullmatch(r"[a-z][a-z0-9]*(-[a-z0-9]+)*", name)] == []
    assert not {*COMMANDS, ALL_CODES} & set(NAMES)


@pytest.mark.parametrize("code", CODES, ids=NAMES)
def test_the_texts_are_sentences_and_name_only_help_topics_that_exist(code):
    for text in (code.meaning, code.cause, code.remedy):
        assert text.endswith(".") and text.count("`") % 2 == 0
        for word in re.findall(r"`weavemesh help ([^` ]+)", text):
            assert word in (*NAMES, *COMMANDS, ALL_CODES) or word.isupper()


def test_each_code_is_used():
    paths = list((PROJECT / "weavemesh").rglob("*.py"))
    used = set(re.findall(r"\w+", "\n".join(path.read_text() for path in paths if path.name != "codes.py")))
    for module in modules_named("codes"):
        declarations = vars(import_module(module))
        assert {name for name, value in declarations.items() if isinstance(value, Code)} <= used


def test_a_code_is_explained(capsys):
    code = CODES[0]
    assert main(["help", code.name]) == 0
    assert " ".join(capsys.readouterr().out.split()) == (
        f"{code.name} What it means: {code.meaning} How to find the cause: {code.cause} What to do: {code.remedy}"
    )


def test_all_codes_are_listed(capsys):
    assert main(["help", "problems"]) == 0
    assert re.findall(r"^[a-z].*", capsys.readouterr().out, re.MULTILINE) == NAMES
    assert main(["help", "problems", "--json"]) == 0
    assert list(json.loads(capsys.readouterr().out)) == NAMES


@pytest.mark.parametrize(
    ("typed", "hint"),
    [("internal-eror", "internal-error"), ("stauts", "status"), ("zzz", "help problems")],
)
def test_an_unknown_word_gets_a_hint(typed, hint, capsys):
    assert main(["help", typed]) == 2
    assert hint in capsys.readouterr().err


def test_the_first_help_is_short_and_leads_to_all_commands(capsys, monkeypatch):
    monkeypatch.setenv("COLUMNS", "80")
    assert main(["--help"]) == 0
    brief = capsys.readouterr().out
    assert len(brief.splitlines()) <= 40 and "`weavemesh help --all`" in brief
    assert main(["help", "--all"]) == 0
    assert set(re.findall(r"(?m)^  ([a-z-]+)  ", capsys.readouterr().out)) >= COMMANDS


@pytest.mark.parametrize(("word", "name"), [("mtu", "multicast-too-large"), ("docker", "docker-unreachable")])
def test_a_word_lists_the_problems_that_mention_it(word, name, capsys):
    assert main(["help", word]) == 0
    listed = re.findall(r"^[a-z].*", capsys.readouterr().out, re.MULTILINE)
    assert name in listed and "disk-full" not in listed
