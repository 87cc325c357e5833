"""Tests how the output of commands differs between a terminal and a pipe."""

import os
import pty
import re
import subprocess
import sys
import termios
from contextlib import suppress

import pytest

from tests.toolkit.lab import PROJECT
from tests.unit.weavemesh.cli.commands import run
from tests.unit.weavemesh.local_api import while_serving
from tests.unit.weavemesh.sample import A, B, C
from tests.unit.weavemesh.sample_large import CHECKOUT, COMPOSE_LABELS, DNS, HOSTS, large_agent
from weavemesh.base.terminal import length
from weavemesh.policy.selector import Selector

COMMANDS = (
    *("status", "status peers", "status connections", "status targets", "status ipam", "status pods"),
    *("status places", "status multicast", "ps", "ps --all", "flows", "flows --follow", "check", "netcheck"),
    "policy list",
    *("dns list", "mirror", f"why {A} {C} tcp/5432"),
)
MAIN = "import sys; from weavemesh.cli.main import main; sys.exit(main())"
PROGRAM = (sys.executable, "-c", MAIN)


def in_terminal(folder, command, *, program=PROGRAM, columns=80, agent=None, **environment):
    """Run a command as a subprocess on a pseudo-terminal, and return its combined stdout and stderr."""

    def act():
        ours, theirs = pty.openpty()
        termios.tcsetwinsize(theirs, (24, columns))
        words = [*program, *command.split(), "--run-dir", str(folder)]
        variables = {**os.environ, "TERM": "xterm", "PYTHONUTF8": "1", **environment}
        printed = b""
        with subprocess.Popen(words, stdout=theirs, stderr=theirs, cwd=PROJECT, env=variables):
            os.close(theirs)
            # Linux reports end of file on a pseudo-terminal as an error.
            with suppress(OSError):
                while part := os.read(ours, 65536):
                    printed += part
        os.close(ours)
        return printed.decode().replace("\r\n", "\n")

    return while_serving(folder, agent or large_agent(), act)


@pytest.mark.parametrize("command", COMMANDS)
def test_no_line_is_wider_than_80_columns(tmp_path, command, preloaded_weavemesh):
    lines = in_terminal(tmp_path, command, program=preloaded_weavemesh).splitlines()
    assert len(lines) > 1 and not lines[0].startswith(("weavemesh:", "Traceback", "Usage")), lines
    assert [line for line in lines if length(line) > 80] == []


@pytest.mark.parametrize("command", COMMANDS)
def test_a_pipe_gets_all_without_colours(tmp_path, command, capsys):
    run(tmp_path, large_agent(), *command.split())
    printed = capsys.readouterr().out
    assert printed and not re.search("\x1b|…|wider window|\\(\\+", printed)


@pytest.mark.slow
def test_a_terminal_gets_colours_unless_the_user_wants_none(tmp_path):
    coloured = in_terminal(tmp_path, "flows")
    assert "\x1b[1;31mdenied by shop/database\x1b[0m" in coloured
    for environment in ({"NO_COLOR": "1"}, {"TERM": "dumb"}, {"NO_COLOR": "1", "FORCE_COLOR": "1"}):
        assert in_terminal(tmp_path, "flows", **environment) == re.sub("\x1b.*?m", "", coloured)


def test_json_is_neither_coloured_nor_wrapped(tmp_path, capsys):
    run(tmp_path, large_agent(), "check", "--json")
    assert in_terminal(tmp_path, "check --json") == capsys.readouterr().out


def shown(folder, capsys, monkeypatch, command, *, columns, hosts=HOSTS):
    monkeypatch.setenv("COLUMNS", str(columns))
    run(folder, large_agent(hosts), *command.split())
    return capsys.readouterr().out


def test_flows_keep_who_whom_port_and_verdict_and_grow_with_the_window(tmp_path, capsys, monkeypatch):
    narrow = shown(tmp_path, capsys, monkeypatch, "flows", columns=80)
    assert narrow.split()[:4] == ["SOURCE", "DESTINATION", "PORT", "VERDICT"]
    assert re.search(r"shop/tool +shop/db-0 +tcp/5432\s+denied by shop/database", narrow)
    assert "A wider window or --json adds TIME, STATE, PACKETS, BYTES." in narrow
    wide = shown(tmp_path, capsys, monkeypatch, "flows", columns=240)
    assert f"{CHECKOUT} (10.32.0.2)  {DNS} (10.40.0.3) via 10.96.0.10:53" in wide and "wider window" not in wide


@pytest.mark.parametrize("command", ["status peers", "status connections", "status ipam"])
@pytest.mark.parametrize("third", ["twin", "other"])
def test_ids_give_way_unless_two_hosts_have_one_name(tmp_path, capsys, monkeypatch, command, third):
    printed = shown(tmp_path, capsys, monkeypatch, command, columns=76, hosts={A: "one", B: "twin", C: third})
    (row, *_) = [line for line in printed.splitlines() if re.match(r"(->  )?twin ", line)]
    assert (B in row) == (third == "twin")


def test_a_window_gets_the_labels_for_policies_and_a_pipe_gets_all(tmp_path, capsys, monkeypatch):
    _, *lines, note = shown(tmp_path, capsys, monkeypatch, "ps --all shop-web", columns=300).splitlines()
    labels, _, more = lines[0].rpartition("  ")[2].partition(" (")
    assert labels == "com.docker.compose.project=shop, com.docker.compose.service=web, tier=front"
    assert Selector.parse(labels).matches(COMPOSE_LABELS)
    assert more == "+10)" and "--json has all" in note
    piped = shown(tmp_path, capsys, monkeypatch, "ps --all shop-web", columns="")
    assert all(f"{key}={value}" in piped for key, value in COMPOSE_LABELS.items())
