"""`secret rotate`, `secret --write` and `rotate-key` change the right file, and tell the running agent."""

import io
import os
from types import SimpleNamespace

import pytest

from weavemesh.base import reserve
from weavemesh.base.request import Changed
from weavemesh.credentials.accepted_secrets import beside
from weavemesh.credentials.cluster_secret import NEXT, ClusterSecret
from weavemesh.mesh.control.requests import RELOAD_SECRETS, ROTATE_KEY, RotateKeyRequest


def read(path):
    return ClusterSecret.load(path, environment={})


def test_the_given_secret_replaces_an_earlier_new_one_in_the_file_of_the_agent(plain_host, tmp_path, monkeypatch):
    path = tmp_path / "own"
    plain_host.secret.write(path)
    plain_host.run("up", "--secret-file", path)
    plain_host.answers[RELOAD_SECRETS] = Changed(sentences=("reloaded",))
    assert "reloaded" in plain_host.run("secret", "rotate")
    given = ClusterSecret.generate()
    monkeypatch.setattr("sys.stdin", io.StringIO(given.text()))
    plain_host.run("secret", "rotate", "--stdin")
    assert read(path) == plain_host.secret
    assert "reloaded" in plain_host.run("secret", "rotate", "--forget")
    assert read(path) == given
    assert not beside(path, NEXT).exists()
    assert read(plain_host.secret_file) == plain_host.secret


@pytest.mark.parametrize(("words", "status"), [([], 1), (["--forget"], 2)])
def test_a_weak_or_misplaced_secret_is_not_stored(plain_host, monkeypatch, words, status):
    monkeypatch.setattr("sys.stdin", io.StringIO("password"))
    plain_host.run("secret", "rotate", "--stdin", *words, status=status)
    assert not beside(plain_host.secret_file, NEXT).exists()


def test_a_rotation_ends_only_when_its_secret_is_really_replaced(plain_host):
    plain_host.run("secret", "rotate")
    plain_host.run("secret", "--write", status=1)
    assert beside(plain_host.secret_file, NEXT).exists()
    plain_host.run("secret", "--write", "--force")
    assert not beside(plain_host.secret_file, NEXT).exists()
    plain_host.run("secret", "rotate")
    plain_host.secret_file.unlink()
    plain_host.run("secret", "--write")
    assert not beside(plain_host.secret_file, NEXT).exists()


def test_the_new_secret_of_an_abandoned_rotation_is_not_used_again(plain_host):
    plain_host.run("up")
    plain_host.run("stop")
    plain_host.run("secret", "rotate")
    abandoned = read(beside(plain_host.secret_file, NEXT))
    ClusterSecret.generate().write(plain_host.secret_file, force=True)
    plain_host.run("secret", "rotate")
    assert read(beside(plain_host.secret_file, NEXT)) != abandoned


def test_a_named_file_precedes_the_variable_for_the_fingerprint(plain_host):
    other = ClusterSecret.generate().text()
    printed = plain_host.run("secret", "fingerprint", "--secret-file", plain_host.secret_file, WEAVEMESH_SECRET=other)
    assert printed == plain_host.secret.fingerprint()


@pytest.mark.parametrize("words", [[], ["--force"]])
def test_a_key_is_replaced_by_force_only_on_request(plain_host, words):
    plain_host.pid = 1
    plain_host.answers[ROTATE_KEY] = Changed()
    plain_host.run("rotate-key", *words)
    assert plain_host.asked == [(ROTATE_KEY, RotateKeyRequest(force=bool(words)))]


def test_the_variable_names_the_file_to_rotate(plain_host, tmp_path):
    plain_host.secret.write(tmp_path / "own")
    plain_host.run("secret", "rotate", WEAVEMESH_SECRET_FILE=str(tmp_path / "own"))
    assert beside(tmp_path / "own", NEXT).exists()


@pytest.mark.parametrize("line", ["secret rotate", "secret --write --force"])
def test_root_can_use_the_reserve_of_a_full_disk_to_replace_the_secret(plain_host, monkeypatch, line):
    reserves = []

    def write_with_reserve(write, *, state_dir, **_):
        reserves.append(state_dir)
        return write()

    monkeypatch.setattr(reserve, "write_with_reserve", write_with_reserve)
    monkeypatch.setattr("weavemesh.cli.secret.os", SimpleNamespace(**vars(os) | {"geteuid": lambda: 0}))
    plain_host.run("secret", "--write", status=1)
    plain_host.run(*line.split())
    assert reserves == [plain_host.state]
