"""`weavemesh set` on a host without systemd: what it stores reaches the next start, and it explains a hand edit."""

import os
import re
import shlex

import pytest

from tests.toolkit.stored_options import save_options
from weavemesh.cli.main import main
from weavemesh.config import last_start, options_file, stored
from weavemesh.config.options import Options
from weavemesh.config.resolution import resolve


class Host:
    def __init__(self, directory, capsys):
        self.file, self.state, self.run = directory / "options", directory / "state", directory / "run"
        self.state.mkdir(mode=0o700)
        self._capsys = capsys

    def set(self, *words, status=0):
        """Run the command, and return its standard error in one line."""
        assert main(["set", *words, f"--state-dir={self.state}", f"--run-dir={self.run}"]) == status
        return " ".join(self._capsys.readouterr().err.split())

    def edit(self, text):
        self.file.write_text(text)

    def next_options(self):
        return resolve(stored.read(self.state)).options


def commands(text):
    return [shlex.split(line) for line in re.findall("`weavemesh set (.+?)`", text)]


@pytest.fixture
def host(tmp_path, monkeypatch, capsys):
    for name in [name for name in os.environ if name.startswith("WEAVEMESH_")]:
        monkeypatch.delenv(name)
    monkeypatch.setattr(options_file, "PATH", tmp_path / "options")
    monkeypatch.setattr("weavemesh.linux.systemd.is_running", lambda: False)
    return Host(tmp_path, capsys)


def test_stored_options_are_used_without_systemd(host):
    host.set("--mtu=1380")
    assert host.next_options() == Options(mtu="1380")


def test_unset_clears_a_kept_option(host):
    save_options(host.state, Options(port="7000", interface="wm7"))
    host.set("--unset=port")
    assert host.next_options() == Options(interface="wm7")


@pytest.mark.parametrize("words", [[], ["--mtu=1380"]])
def test_a_directory_in_place_of_the_file_is_reported(host, words):
    """Docker creates one when it is told to mount a file that does not exist."""
    host.file.mkdir()
    assert f"cannot read {host.file}: Is a directory" in host.set(*words, status=1)


@pytest.mark.parametrize("targets", [(), ("b:6783",), ("a:6783", "b:6783")])
def test_the_list_says_that_the_hosts_of_the_file_were_changed(host, targets):
    host.edit("WEAVEMESH_TARGETS=a\n")
    save_options(host.state, Options(targets=("a",)), file_targets=("a",))
    assert "added or forgotten" not in host.set()
    last_start.save_targets(host.state, targets)
    assert f"{host.file} lists a, but hosts were added or forgotten" in host.set()
    host.set("--targets=a")
    assert "added or forgotten" not in host.set()
    assert host.next_options() == Options(targets=("a",))


def test_all_slips_of_a_hand_edit_are_reported(host):
    host.edit("WEAVEMESH_LOG_LEVEL=verbose\nWEAVEMESH_MUT=1380\nWEAVEMESH_NICKNAME=office  # note\nWEAVEMESH_LEASE=1\n")
    report = host.set()
    for words in ("'verbose' is not one of", "write WEAVEMESH_MTU", "ends with a comment", "'1' is not a time"):
        assert words in report


def test_the_printed_commands_repair_the_values_one_by_one(host):
    host.edit("# mine\nWEAVEMESH_PORT=x\nWEAVEMESH_NO_DNS=maybe\nWEAVEMESH_TARGETS=a:x\nWEAVEMESH_LEASE=2h\n")
    save_options(host.state, Options(port="7000", targets=("a", "b")))
    assert "WEAVEMESH_NO_DNS in" in host.set("--mtu=1380", status=2), "this would not take effect"
    for words in commands(host.set(status=2)):
        host.set(*words)
    assert host.set() == ""
    assert host.next_options() == Options(port="7000", targets=("a", "b"), lease="2h")
    assert host.file.read_text().startswith("# mine\n")


def test_a_repair_cannot_store_another_wrong_value(host):
    host.edit("WEAVEMESH_PORT=x\nWEAVEMESH_LEASE=1\n")
    host.set("--port=y", status=2)
    host.set("--port=6785", status=2)
    host.set("--unset=port", "--mtu=1", status=2)


def test_policy_from_is_refused_unless_the_host_has_it_already(host):
    assert "no longer supported" in host.set("--policy-from=boss", status=2)
    host.edit("WEAVEMESH_POLICY_FROM=boss\n")
    host.set("--policy-from=boss")
    host.set("--unset=policy-from")
    assert host.next_options() == Options()
