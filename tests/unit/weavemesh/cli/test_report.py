"""Tests the contents of `weavemesh report`, and that it contains no secrets."""

import json

import pytest

from tests.toolkit.stored_options import save_options
from tests.unit.weavemesh import program
from weavemesh.agent.background import LOG_NAME
from weavemesh.cli.main import main
from weavemesh.cli.report import LOG_LINES_MAX
from weavemesh.config.options import Options
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.credentials.identity import Identity


def words(folder):
    return ["report", "--run-dir", str(folder / "run"), "--state-dir", str(folder / "state")]


def test_the_report_works_without_an_agent(tmp_path, capsys):
    (tmp_path / "run").mkdir()
    (tmp_path / "run" / LOG_NAME).write_text("".join(f"line {number}\n" for number in range(1000)))
    assert main(words(tmp_path)) == 3
    report = json.loads(capsys.readouterr().out)
    assert report["agent"] is None
    assert "no weavemesh agent runs here" in report["agent_failure"]
    assert len(report["log"]) == LOG_LINES_MAX
    assert report["log"][-1] == "line 999"
    assert report["system"]["kernel"].startswith("Linux ")


def test_the_report_contains_status_and_options(tmp_path, capsys):
    with program.running(tmp_path):
        assert main(words(tmp_path)) == 0
    report = json.loads(capsys.readouterr().out)
    assert report["agent"]["status"]["ok"] is True
    assert report["options"] == {"targets": ["host1"], "nickname": "n1"}


def test_secrets_are_removed_even_from_the_log(tmp_path, capsys, monkeypatch):
    state, run = tmp_path / "state", tmp_path / "run"
    state.mkdir(mode=0o700)
    run.mkdir()
    identity = Identity.load_or_create(state)
    secret, other = ClusterSecret.generate(), 'a "quoted" secret of a person'
    secret.write(tmp_path / "secret")
    save_options(state, Options(secret_file=str(tmp_path / "secret")))
    monkeypatch.setenv("WEAVEMESH_SECRET", other)
    keys = [line.split()[1] for path in state.glob("*.key") for line in path.read_text().splitlines()[1:]]
    private, public = keys[::2], keys[1::2]
    (run / LOG_NAME).write_text("\n".join([secret.text(), other, *keys]))
    assert main(words(tmp_path)) == 3
    text = capsys.readouterr().out
    json.loads(text)
    assert len(private) == 2
    for forbidden in (secret.text(), "quoted", *private):
        assert forbidden not in text
    assert all(key in text for key in public), "public keys may be in a bug report"
    assert identity.name not in private


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_new_secret_of_a_rotation_and_the_proxy_password_are_removed(tmp_path, capsys, monkeypatch, encoding):
    state, run = tmp_path / "state", tmp_path / "run"
    state.mkdir(mode=0o700)
    run.mkdir()
    secret = ClusterSecret.generate()
    secret.write(tmp_path / "secret.next")
    (tmp_path / "password").write_text("password in a file\n", encoding=encoding)
    monkeypatch.setenv("WEAVEMESH_PROXY_PASSWORD", "password in a variable")
    save_options(state, Options(secret_file=str(tmp_path / "secret"), proxy_password_file=str(tmp_path / "password")))
    (run / LOG_NAME).write_text(f"{secret.text()}\npassword in a file\npassword in a variable\n")
    assert main(words(tmp_path)) == 3
    assert json.loads(capsys.readouterr().out)["log"] == ["[redacted]"] * 3


def report_with_log(folder, capsys, *lines):
    (folder / "run").mkdir(exist_ok=True)
    (folder / "run" / LOG_NAME).write_text("\n".join(lines))
    main(words(folder))
    return json.loads(capsys.readouterr().out) | {"generated_at": 0}


@pytest.mark.parametrize("variable", ["WEAVEMESH_PROXY_PASSWORD", "WEAVEMESH_SECRET"])
@pytest.mark.parametrize("secret", ["weavemesh", "agent", "x7", '"'])
def test_a_short_secret_shows_neither_itself_nor_gaps(tmp_path, capsys, monkeypatch, variable, secret):
    usual = report_with_log(tmp_path, capsys, "ready")
    monkeypatch.setenv(variable, secret)
    assert report_with_log(tmp_path, capsys, "ready") == usual
    assert report_with_log(tmp_path, capsys, "ready", f"reason={secret}") == usual | {"log": ["[redacted]"] * 2}


@pytest.mark.parametrize("text", ["http://anne:{}@proxy:3128", "wmi1-{}", "wma1private-{}", "WM1-{}"])
def test_secrets_that_are_stored_nowhere_are_recognized_by_their_form(tmp_path, capsys, text):
    assert "abcd" not in report_with_log(tmp_path, capsys, text.format("abcd" * 13))["log"][0]
