"""Tests help output and usage errors."""

import doctest

import pytest

from tests.unit.weavemesh.cli.commands import parse
from weavemesh.cli.main import main
from weavemesh.cli.shared import listed_options


@pytest.mark.parametrize(
    ("typed", "shown"),
    [("", "weavemesh [OPTIONS]"), ("help", "weavemesh [OPTIONS]"), ("help cni install", "weavemesh cni install")],
)
def test_help_is_printed(typed, shown, capsys):
    assert main(typed.split()) == 0
    out, err = capsys.readouterr()
    assert err == ""
    assert out.startswith(f"Usage: {shown}")


@pytest.mark.parametrize(
    ("typed", "command"),
    [
        ("sing", "weavemesh"),
        ("status peers weather", "weavemesh status"),
        ("connect", "weavemesh connect"),
        ("up --wait -1", "weavemesh up"),
        ("up --por 7", "weavemesh up"),
        ("launch host1", "weavemesh"),
        ("expose 10.32.1.9 -h web.weave.local", "weavemesh expose"),
        ("cni install --jsn", "weavemesh cni install"),
    ],
)
def test_a_usage_error_shows_the_usage_of_its_command(typed, command, capsys):
    assert main(typed.split()) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert err.startswith(f"Usage: {command} [OPTIONS]")
    assert err.splitlines()[-1].endswith(f"; see `{command} --help`")


def test_an_address_may_have_a_prefix_length():
    assert parse("weavemesh expose 10.32.1.9/24").params["address"] == "10.32.1.9"
    assert parse("weavemesh attach c1 --address 10.32.1.4/12").params["address"] == "10.32.1.4"


def test_the_doctests_pass():
    assert doctest.testmod(listed_options).failed == 0


@pytest.mark.parametrize(
    ("typed", "said"),
    [
        ("stauts", "did you mean `status`?"),
        ("--on host2 flow", "did you mean `flows`?"),
        ("dns lsit", "did you mean `list`?"),
        ("flows --drop", "did you mean `--dropped`"),
        ("status peer", "'peers'"),
        ("flows --pod --json", "--pod needs a value"),
        ("--on -oProxyCommand=x status", "--on needs a value"),
    ],
)
def test_a_wrong_word_gets_a_suggestion(typed, said, capsys):
    assert main(typed.split()) == 2
    assert said in capsys.readouterr().err
