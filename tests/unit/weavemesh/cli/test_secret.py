"""Tests `weavemesh secret`."""

import json
import stat

import pytest

from weavemesh.cli.main import main
from weavemesh.credentials.cluster_secret import ClusterSecret


def test_every_new_secret_is_different_and_strong(capsys):
    assert main(["secret"]) == 0
    first = capsys.readouterr().out
    assert main(["secret", "--json"]) == 0
    second = json.loads(capsys.readouterr().out)["secret"]
    assert ClusterSecret.parse(first) != ClusterSecret.parse(second)


def test_a_secret_file_is_private_and_not_replaced(tmp_path, capsys):
    path = tmp_path / "etc" / "secret"
    assert main(["secret", "--write", str(path)]) == 0
    assert stat.S_IMODE(path.stat().st_mode) == 0o600
    text = path.read_text().strip()
    assert text not in capsys.readouterr().out
    assert main(["secret", "--write", str(path)]) == 1
    assert "already" in capsys.readouterr().err
    assert path.read_text().strip() == text
    assert main(["secret", "--write", str(path), "--force"]) == 0
    assert path.read_text().strip() != text


def test_the_fingerprint_identifies_the_secret(tmp_path, capsys, monkeypatch):
    path = tmp_path / "secret"
    assert main(["secret", "--write", str(path)]) == 0
    written = capsys.readouterr().out
    assert main(["secret", "fingerprint", "--secret-file", str(path)]) == 0
    fingerprint = capsys.readouterr().out.strip()
    assert f"(fingerprint {fingerprint})" in written
    monkeypatch.setenv("WEAVEMESH_SECRET", path.read_text())
    assert main(["secret", "fingerprint", "--json"]) == 0
    assert json.loads(capsys.readouterr().out) == {"fingerprint": fingerprint}


@pytest.mark.parametrize("words", [["fingerprint", "--write"], ["--secret-file", "/x"]])
def test_arguments_of_other_actions_are_usage_errors(words):
    assert main(["secret", *words]) == 2


def test_a_secret_file_that_others_can_read_is_refused(tmp_path, capsys):
    path = tmp_path / "secret"
    ClusterSecret.generate().write(path)
    path.chmod(0o644)
    assert main(["secret", "fingerprint", "--secret-file", str(path)]) == 1
    assert "readable by others" in capsys.readouterr().err


def test_on_kubernetes_rotate_refers_to_the_guide(monkeypatch, capsys):
    monkeypatch.setenv("WEAVEMESH_POD_NAMESPACE", "weavemesh")
    assert main(["secret", "rotate"]) == 1
    assert "docs/guides/secrets.md" in capsys.readouterr().err


def test_a_rotation_takes_two_steps_and_never_shows_a_secret(tmp_path, capsys):
    path, run = tmp_path / "secret", ["--run-dir", str(tmp_path)]
    assert main(["secret", "--write", str(path)]) == 0
    old = path.read_text().strip()
    for step in ([], ["--forget"]):
        assert main(["secret", "rotate", "--secret-file", str(path), *run, *step]) == 0
    new = path.read_text().strip()
    assert new != old
    printed = capsys.readouterr().out
    assert "no agent runs here" in printed
    assert old not in printed and new not in printed
    assert main(["secret", "--forget"]) == 2
    assert main(["secret", "rotate", "--write", "--forget"]) == 2
