"""Tests the completion candidates, and the completion scripts in real shells."""

import os
import pty
import select
import shutil
import socket
import subprocess
import sys
import time
from contextlib import suppress

import pytest

from tests.unit.weavemesh.cli.commands import CONTEXTS
from tests.unit.weavemesh.local_api import while_serving
from tests.unit.weavemesh.program import PROJECT
from tests.unit.weavemesh.sample import SampleAgent
from weavemesh.api.agent_process import SOCKET_NAME
from weavemesh.cli.main import ROOT, WEAVEMESH, main
from weavemesh.cli.shared import completion
from weavemesh.mesh.directory.requests import NameStatus

HOSTILE = ("$(touch ran)", "`touch ran`", "x;touch ran", "x\nfiles", "x\ty", "x\x1b[2J", "-x", "x*", "~x", "x'", "é")
PROGRAM = f"""#!{sys.executable}
import sys
sys.path.insert(0, {str(PROJECT)!r})
from weavemesh.cli.main import ROOT, WEAVEMESH, main
from weavemesh.cli.shared import completion
completion.REQUEST_TIMEOUT_S = 60
sys.exit(main())
"""
BASH_COMPLETION = "/usr/share/bash-completion/bash_completion"
SHELLS = {
    "bash": (["bash", "--norc"], "source <(weavemesh completion bash)"),
    "bash-installed": (["bash", "--norc"], f"source {BASH_COMPLETION}"),
    "zsh": (["zsh", "-f"], "bindkey -e; autoload compinit; compinit -uD; source <(weavemesh completion zsh)"),
    "zsh-installed": (["zsh", "-f"], "bindkey -e; fpath=(~/share/zsh $fpath); autoload compinit; compinit -uD"),
    "fish": (["fish", "--no-config"], "source (weavemesh completion fish | psub)"),
    "fish-installed": (["fish", "--no-config"], "set fish_complete_path ~/share/fish"),
}
TYPED = {
    "--on n1,n2\trotate-\t": "--on n1,n2 rotate-key",
    "policy app\t--recu\tnot\t": "policy apply --recursive notes.yaml",
    "up --state-dir=fol\tx": "up --state-dir=folder/x",
    "capture shop/w\t": "capture shop/web",
    "flows --pod=db:\t": "flows --pod=db:main",
    "secret --secret-file=not\t": "secret --secret-file=notes.yaml",
    "status not\t": "status not",
}


def named(name, kind="container", namespace=""):
    rest = {"labels": {}, "ports": (), "addresses": ("10.32.0.9",), "peer": "a" * 16, "nickname": "n1"}
    return NameStatus(name=name, kind=kind, namespace=namespace, **rest)


def agent():
    return SampleAgent(named=(named("n1", "host"), named("web", "pod", "shop"), *map(named, ("db:main", *HOSTILE))))


def words(line):
    return [line.partition("\t")[0] for line in completion.candidates(ROOT, WEAVEMESH, line.split(" "))[1]]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("sta", ["status"]),
        ("policy ", ["apply", "delete", "list", "watch"]),
        ("status --json p", ["peers", "pods", "places"]),
        ("status --run-dir /x pe", ["peers"]),
        ("status peers ", []),
        ("policy apply --f", []),
        ("flows --dr", ["--dropped"]),
        ("help internal-", ["internal-error"]),
        ("help dns r", ["remove"]),
        ("nonsense ", []),
        ("capture --run-dir /nowhere ", []),
    ],
)
def test_what_follows_from_the_parser(line, expected):
    assert words(line) == expected


def test_each_command_and_its_help_are_offered():
    for command in list(CONTEXTS)[1:]:
        line = command.removeprefix("weavemesh ")
        assert line.split()[-1] in words(line)
        assert words(f"{line} --hel") == ["--help"]


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("capture ", ["db:main", "shop/web"]),
        ("why n1 ", ["db:main", "n1", "shop/web"]),
        ("check n1 shop/web d", ["db:main"]),
        ("rmpeer n2", ["n2"]),
        ("--on ", ["all", "n1", "n2", "n3"]),
        ("--on n2 statu", ["status"]),
        ("status --on=n2,", ["--on=n2,n1", "--on=n2,n3"]),
        ("stop --on n2", ["n2"]),
        ("policy delete ", ["database"]),
    ],
)
def test_the_agent_gives_names_and_hostile_ones_are_left_out(tmp_path, monkeypatch, line, expected):
    monkeypatch.setenv("WEAVEMESH_RUN_DIR", str(tmp_path))
    monkeypatch.setattr(completion, "REQUEST_TIMEOUT_S", 60)
    assert while_serving(tmp_path, agent(), lambda: words(line)) == expected


def test_an_agent_that_does_not_answer_gives_no_names_and_no_error(tmp_path, monkeypatch, capsys):
    monkeypatch.setattr(completion, "REQUEST_TIMEOUT_S", 0.01)
    with socket.socket(socket.AF_UNIX) as silent:
        silent.bind(str(tmp_path / SOCKET_NAME))
        silent.listen()
        assert main(["completion", "bash", f"--line=weavemesh capture --run-dir={tmp_path} "]) == 0
    assert capsys.readouterr() == ("words\n", "")


def test_an_agent_that_starts_is_not_waited_for(tmp_path, monkeypatch):
    """The mock reports a starting agent only in this directory, because threads of earlier tests also call it."""
    looks = []
    monkeypatch.setattr("weavemesh.api.client.is_alive", lambda folder: folder == tmp_path and not looks.append(folder))
    assert words(f"capture --run-dir {tmp_path} ") == []
    assert len(looks) == 1


@pytest.mark.long
@pytest.mark.parametrize("shell", SHELLS)
def test_tab_in_a_real_shell(tmp_path, shell):
    program, loading = SHELLS[shell]
    if not shutil.which(program[0]) or (BASH_COMPLETION in loading and not os.path.exists(BASH_COMPLETION)):
        pytest.skip(f"needs {program[0]} with its completion")
    for folder in ("zsh", "fish", "bash-completion/completions"):
        shutil.copytree(PROJECT / "weavemesh/cli/shells", tmp_path / "share" / folder)
    (tmp_path / "folder").mkdir()
    (tmp_path / "folio").touch()
    (tmp_path / "notes.yaml").touch()
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin/weavemesh").write_text(PROGRAM)
    (tmp_path / "bin/weavemesh").chmod(0o755)
    # Ctrl-A (0x01) moves the cursor to the start of the line.
    lines = [loading, *(f"weavemesh {keys}\x01echo >>typed " for keys in TYPED)]

    screen = while_serving(tmp_path, agent(), lambda: type_into(program, lines, home=tmp_path))

    assert (tmp_path / "typed").read_text().splitlines() == [f"weavemesh {line}" for line in TYPED.values()], screen
    assert not (tmp_path / "ran").exists()


def type_into(program, lines, *, home):
    """Type `lines` into a shell on a pseudo-terminal, and return everything that it prints until it exits."""
    environment = {"PATH": f"{home}/bin:{os.environ['PATH']}", "TERM": "dumb", "WEAVEMESH_RUN_DIR": str(home)}
    environment |= {"HOME": str(home), "XDG_DATA_HOME": f"{home}/share"}
    terminal, inner = pty.openpty()
    streams = {"stdin": inner, "stdout": inner, "stderr": inner}
    screen, until = b"", time.monotonic() + 200
    with subprocess.Popen(["setsid", "--ctty", *program], cwd=home, env=environment, **streams) as shell:
        os.close(inner)
        os.write(terminal, "\n".join([*lines, "exit\n"]).encode())
        # Reading the pseudo-terminal raises OSError once the shell has exited.
        with suppress(OSError):
            while select.select([terminal], [], [], max(until - time.monotonic(), 0))[0]:
                screen += os.read(terminal, 4096)
        shell.kill()
    os.close(terminal)
    return screen.decode(errors="replace")
