"""`weavemesh reset` deletes the host's identity and state, and nothing else."""

import os

import pytest

from weavemesh.access.admin.trust import Trust, TrustFiles
from weavemesh.access.invitations import guest
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory
from weavemesh.cli.main import main
from weavemesh.cli.shared import removal
from weavemesh.config.folders import keep_state_dir
from weavemesh.containers.cni import deferred_deletes
from weavemesh.credentials.admin_key import AdminKey, TrustAnchor
from weavemesh.credentials.identity import Identity


@pytest.fixture
def host(tmp_path, monkeypatch):
    """The directories of a member whose network is already down."""
    files = TrustFiles(tmp_path / "state", tmp_path / "run", tmp_path / "etc/secret")
    monkeypatch.setattr(os, "fsync", id)
    monkeypatch.setattr(removal, "down", lambda _: [])
    monkeypatch.setattr(removal, "notes", list)
    monkeypatch.setattr(deferred_deletes, "FOLDER", tmp_path / "deferred")
    monkeypatch.setenv("WEAVEMESH_SECRET_FILE", str(files.secret_file))
    with StateDirectory.open(files.state_dir) as folder:
        folder.write(state_files.RING, b"content")
    Identity.load_or_create(files.state_dir)
    files.run_dir.mkdir(mode=0o700)
    files.secret_file.parent.mkdir()
    files.secret_file.write_text("the secret")
    return files


def reset(host):
    return main(["reset", "--state-dir", str(host.state_dir), "--run-dir", str(host.run_dir)])


def test_no_key_and_no_request_of_the_former_host_is_left(host):
    keep_state_dir(host.run_dir, state_dir=host.state_dir)
    for name in (guest.KEY_FILE, state_files.GUARD.name):
        (host.run_dir / name).touch()
    (host.state_dir / "former/1").mkdir(parents=True)
    deferred_deletes.FOLDER.mkdir()
    assert reset(host) == 0
    assert not any(path.exists() for path in (host.state_dir, host.run_dir, deferred_deletes.FOLDER))


def test_the_secret_and_the_trusted_admin_key_are_kept(host):
    anchor = TrustAnchor(AdminKey.generate().public, 7)
    host.write(Trust(anchor=anchor))
    # Under systemd, the agent cannot write this copy.
    host.beside_secret.unlink()
    assert reset(host) == 0
    assert host.read().anchor == anchor
    assert host.secret_file.read_text() == "the secret"


def test_the_files_of_other_programs_in_the_run_directory_are_kept(host):
    (host.run_dir / "other.pid").touch()
    assert reset(host) == 0
    assert (host.run_dir / "other.pid").exists()


def test_a_link_with_the_name_of_a_state_file_is_not_followed(host, tmp_path):
    (tmp_path / "elsewhere").mkdir()
    (tmp_path / "elsewhere/photo").touch()
    (host.state_dir / "policies").symlink_to(tmp_path / "elsewhere")
    assert reset(host) == 0
    assert (tmp_path / "elsewhere/photo").exists()


def test_the_state_of_an_agent_with_another_run_directory_is_kept(host):
    with StateDirectory.open(host.state_dir):
        assert reset(host) == 1
    assert state_files.IDENTITY_KEY.path(host.state_dir).exists()


def test_the_state_is_kept_if_the_network_cannot_be_removed(host, monkeypatch):
    def fail(_):
        raise UserError("the tunnel device is busy", remedy="run it again")

    monkeypatch.setattr(removal, "down", fail)
    assert reset(host) == 1
    assert state_files.IDENTITY_KEY.path(host.state_dir).exists()


def test_names_alone_do_not_make_a_directory_ours(host, tmp_path):
    other = tmp_path / "other"
    other.mkdir()
    (other / "routes").write_text("of another program")
    assert reset(host._replace(state_dir=other)) == 1
    assert (other / "routes").exists()


def test_a_damaged_file_among_intact_ones_does_not_prevent_a_reset(host):
    (host.state_dir / "routes").write_bytes(bytes(64))
    assert reset(host) == 0
    assert not host.state_dir.exists()
