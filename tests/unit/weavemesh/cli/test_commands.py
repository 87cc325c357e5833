"""Tests the list of commands, their options and their help texts."""

import re

import pytest

from scripts.reference import leaves
from tests.unit.weavemesh.cli.commands import parse
from tests.unit.weavemesh.program import PROJECT
from weavemesh.base.state_directory import DEFAULT_STATE_DIR
from weavemesh.cli.main import ROOT
from weavemesh.config.agent_config import DEFAULT_INTERFACE, DEFAULT_IPALLOC_RANGE, DEFAULT_PORT
from weavemesh.config.options import DEFAULT_RUN_DIR, Options
from weavemesh.credentials.cluster_secret import DEFAULT_FILE

COMMANDS = {context.command_path.removeprefix("weavemesh "): context for context in leaves()}


@pytest.mark.parametrize("name", COMMANDS)
def test_the_help_of_every_command_has_a_valid_example(name):
    example = re.search(r"^Example:\n  (weavemesh [^>&|\n]*)", COMMANDS[name].get_help(), re.MULTILINE)
    assert parse(example[1]).command is COMMANDS[name].command


def test_every_module_is_a_command_in_the_list():
    modules = {path.stem.replace("_", "-") for path in (PROJECT / "weavemesh" / "cli").glob("[a-z]*")}
    others = {"main", "commands", "kubectl", "reset-node", "shared", "shells", "starting"}
    assert set(ROOT.list_commands(None)) == modules - others


def test_almost_every_command_can_print_json():
    without = {name.split()[0] for name, command in COMMANDS.items() if "--json" not in command.get_help()}
    assert without == {"completion", "report", "manifest", "ui", "capture", "kubernetes", "stdio"}


def test_every_option_of_the_agent_has_a_flag():
    text = COMMANDS["up"].get_help()
    for name in Options.__struct_fields__:
        assert name in ("targets", "policy_from") or f"--{name.replace('_', '-')}" in text.split()


def test_the_help_shows_the_right_defaults():
    text = "".join(COMMANDS["up"].get_help().split())
    for default in (
        DEFAULT_IPALLOC_RANGE,
        DEFAULT_PORT,
        DEFAULT_INTERFACE,
        str(DEFAULT_RUN_DIR),
        str(DEFAULT_STATE_DIR),
        DEFAULT_FILE,
    ):
        assert f"(default:{default})" in text
