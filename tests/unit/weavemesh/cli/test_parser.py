"""The commands, their options and their help texts."""

import importlib
import re

import pytest

from tests.unit.weavemesh.cli.commands import commands
from weavemesh.base.state_folder import DEFAULT_FOLDER
from weavemesh.cli.parser import UsageError, parser
from weavemesh.config.agent_config import DEFAULT_INTERFACE, DEFAULT_IPALLOC_RANGE, DEFAULT_PORT
from weavemesh.config.options import DEFAULT_RUN_DIR, Options, parsed_options
from weavemesh.credentials.cluster_secret import DEFAULT_FILE


@pytest.mark.parametrize("name", commands())
def test_the_help_of_every_command_has_a_valid_example(name: str) -> None:
    *_, example, statuses = commands()[name].format_help().splitlines()
    found = re.fullmatch(r"example: weavemesh ([^>&|]*).*", example)
    assert found
    parser().parse_args(found.group(1).split())
    assert statuses.startswith("exit status: 0 all is well, 1 ")


@pytest.mark.parametrize("name", commands())
def test_the_function_of_every_command_exists(name: str) -> None:
    module, function = commands()[name].get_default("run").split(":")
    assert callable(getattr(importlib.import_module(f"weavemesh.cli.{module}"), function))


@pytest.mark.parametrize("name", sorted(set(commands()) - {"report", "manifest", "ui", "capture"}))
def test_every_command_can_print_json(name: str) -> None:
    assert "--json" in commands()[name].format_help()


def test_every_option_of_the_agent_has_a_flag() -> None:
    text = commands()["up"].format_help()
    for name in Options.__struct_fields__:
        assert name == "targets" or f"--{name.replace('_', '-')} " in text


def test_the_help_shows_the_right_defaults() -> None:
    text = "".join(commands()["up"].format_help().split())
    for default in (
        DEFAULT_IPALLOC_RANGE,
        DEFAULT_PORT,
        DEFAULT_INTERFACE,
        str(DEFAULT_RUN_DIR),
        str(DEFAULT_FOLDER),
        DEFAULT_FILE,
    ):
        assert f"(default:{default})" in text


def test_arguments_of_pod_commands() -> None:
    parsed = parser().parse_args(["attach", "web", "--address", "10.32.0.7", "--default-route"])
    assert (parsed.run, parsed.netns, parsed.address, parsed.default_route) == ("pod:attach", "web", "10.32.0.7", True)
    assert parser().parse_args(["detach", "1234"]).ifname == "mesh0"
    assert parser().parse_args(["cni", "uninstall", "--bin-dir", "/x"]).run == "cni:uninstall"
    assert parser().parse_args(["ps", "a", "b"]).words == ["a", "b"]
    assert parser().parse_args(["expose"]).address is None


def test_manifest_has_only_options_that_are_the_same_on_all_nodes() -> None:
    manifest = parser().parse_args(["manifest", "--mtu", "1400", "--no-relay"])
    assert parsed_options(manifest) == Options(mtu="1400", no_relay=True)
    assert not hasattr(manifest, "nickname")


@pytest.mark.parametrize("name", ["agent", "wireguard", "alive", "ready", "uninstall"])
def test_every_kubernetes_command_has_a_function_and_help(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert parser().parse_args(["kubernetes", name]).run == f"kubernetes:{name}"
    with pytest.raises(SystemExit):
        parser().parse_args(["kubernetes", name, "--help"])
    assert name in capsys.readouterr().out


@pytest.mark.parametrize(
    "arguments",
    ["cni", "cni remove", "attach", "expose a b", "hide x", "kubernetes", "kubernetes nothing", "kubernetes ready x"],
)
def test_wrong_arguments_are_usage_errors(arguments: str) -> None:
    with pytest.raises(UsageError):
        parser().parse_args(arguments.split())
