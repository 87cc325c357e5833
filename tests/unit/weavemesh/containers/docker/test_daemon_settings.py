"""dockerd's arguments are read as dockerd reads them."""

import subprocess
import sys

import pytest

from weavemesh.containers.docker import daemon


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("--dns 169.254.1.1", {"dns": ["169.254.1.1"]}),
        ("--dns 169.254.1.1 --debug --dns=192.0.2.53", {"dns": ["169.254.1.1", "192.0.2.53"], "debug": True}),
        ("--dns 169.254.1.1,192.0.2.53", {"dns": ["169.254.1.1", "192.0.2.53"]}),
        ("--iptables=true --iptables=false", {"iptables": "false"}),
    ],
)
def test_repeated_arguments(monkeypatch, tmp_path, arguments, expected):
    missing = str(tmp_path / "daemon.json")
    command = [sys.executable, "-c", "print(flush=True); input()", "--config-file", missing, *arguments.split()]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        process.stdout.readline()
        monkeypatch.setattr(daemon, "process_id", lambda: str(process.pid))
        settings = daemon.settings()
        process.communicate(b"\n")
    assert settings == {"config-file": missing} | expected
