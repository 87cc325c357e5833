"""Tests help output, usage errors, and the hints for Weave Net commands."""

import doctest
import re
import shlex

import pytest

from tests.unit.weavemesh.cli.commands import parse
from weavemesh.cli.main import main
from weavemesh.cli.shared import listed_options, other_tools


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
        ("cni install --jsn", "weavemesh cni install"),
    ],
)
def test_a_usage_error_shows_the_usage_of_its_command(typed, command, capsys):
    assert main(typed.split()) == 2
    out, err = capsys.readouterr()
    assert out == ""
    assert err.startswith(f"Usage: {command} [OPTIONS]")
    assert err.splitlines()[-1].endswith(f"; see `{command} --help`")


@pytest.mark.parametrize(
    ("typed", "ours"),
    [
        ("launch host1 host2", "up host1 host2"),
        ("launch --password 'my secret' --name 7a:00:00:00:00:01 host1", "up host1"),
        ("launch --ipalloc-init consensus=3 --no-restart host1", "up --initial-peers 3 host1"),
        ("up --ipalloc-init seed=a,b host1", "up host1"),
        ("up --ipalloc-init=observer host1", "up --observer host1"),
        ("prime", "status ipam"),
        ("setup", "up"),
        ("launch-proxy", "up"),
        ("start c1", "attach CONTAINER"),
        ("expose 10.32.1.9 -h web.weave.local", "expose 10.32.1.9"),
        ("dns-add 10.32.1.4 c1 -h web.weave.local", "dns add web.weave.local 10.32.1.4"),
        ("dns-remove c1", "dns remove NAME ADDRESS"),
        ("status dns", "ps --all"),
        ("report -f '{{.Version}}'", "status --json"),
        ("stop-router", "stop"),
        ("reset --force", "reset"),
        ("rmpeer host1 host2", "rmpeer host1"),
        ("expose 10.32.1.9/24 10.32.2.9/24", "expose 10.32.1.9/24"),
        ("hide 10.32.1.9", "hide"),
        ("attach 10.32.1.4/24 c1", "attach c1 --address 10.32.1.4"),
        ("attach --without-dns net:10.32.2.0/24 c1", "attach c1"),
        ("detach 10.32.1.4/24 c1", "detach c1"),
    ],
)
def test_a_command_of_weave_net_is_answered_with_the_one_to_use(typed, ours, capsys):
    assert main(shlex.split(typed)) == 2
    out, err = capsys.readouterr()
    assert out == "" and len(err.splitlines()) == 1
    answer = re.search(r"; type `weavemesh (.*)`$", err)
    assert answer and answer[1] == ours
    parse(f"weavemesh {answer[1]}")
    assert "secret'" not in err


@pytest.mark.parametrize("typed", ["run -ti ubuntu", "env --restore", "docker-bridge-ip"])
def test_docker_commands_of_weave_net_refer_to_docker(typed, capsys):
    assert main(typed.split()) == 2
    assert capsys.readouterr().err.endswith("; type `docker run --network weavemesh IMAGE`\n")


def test_an_address_may_have_a_prefix_length():
    assert parse("weavemesh expose 10.32.1.9/24").params["address"] == "10.32.1.9"
    assert parse("weavemesh attach c1 --address 10.32.1.4/12").params["address"] == "10.32.1.4"


def test_the_doctests_pass():
    assert doctest.testmod(other_tools).failed == 0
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
