"""`weavemesh admin` loses neither a key nor the mesh file, and works without an agent."""

import stat
from pathlib import Path
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.cli.mesh_file_host import CONTENT, KEY, RING_ID, MeshFileHost
from weavemesh.access.admin import saved
from weavemesh.access.admin.requests import TrustRequest
from weavemesh.access.admin.revision import Revision
from weavemesh.access.admin.trust import Trust
from weavemesh.api.client import AgentNotRunning
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory
from weavemesh.cli import admin
from weavemesh.cli.shared.admin import default_key_path
from weavemesh.credentials.admin_key import AdminKey, TrustAnchor
from weavemesh.mesh.peers.config_summary import ConfigSummary

NEW_KEY = AdminKey.generate()


@pytest.fixture
def host(tmp_path, monkeypatch):
    return MeshFileHost(tmp_path, monkeypatch)


@pytest.fixture
def stopped(host, monkeypatch):
    """The same host without an agent, for an operator who is root."""
    monkeypatch.setattr(admin, "os", Mock(geteuid=lambda: 0))
    monkeypatch.setattr(host, "ask", Mock(side_effect=AgentNotRunning(host.files.run_dir)))
    with StateDirectory.open(host.files.state_dir) as folder:
        saved.write(folder, saved.Saved(host.revision))
    host.files.write(Trust(anchor=TrustAnchor(KEY.public, 5), protected_by=host.revision.tag))
    return host


def assert_unchanged(host):
    assert not host.trusted
    assert not host.submitted
    assert AdminKey.load(host.key_file).public == KEY.public


def stored_revision(host):
    with StateDirectory.open(host.files.state_dir) as folder:
        return saved.read(folder).revision


def test_a_new_key_signs_what_applies_and_the_former_key_is_kept(host, capsys):
    assert host.run("admin", "create", "--replace") == 0
    key = AdminKey.load(host.key_file)
    (revision,) = host.submitted
    assert (revision.key, revision.number, revision.content()) == (key.public, 6, CONTENT)
    assert host.trusted == [TrustRequest(anchor=f"{key.public}@6")]
    assert stat.S_IMODE(host.key_file.stat().st_mode) == 0o600
    (former,) = host.key_file.parent.glob("admin.key?*")
    assert AdminKey.load(former).public == KEY.public
    assert host.key_file.read_text().strip()[-20:] not in "".join(capsys.readouterr())


@pytest.mark.parametrize("number", [2**62, 10**13], ids=["leaked key", "wrong clock"])
def test_a_new_key_leaves_the_numbers_of_the_future_behind(host, number):
    host.adopt(Revision.sign(KEY, CONTENT, number=number, ring_id=RING_ID, parent=None))
    assert host.run("admin", "create", "--replace") == 0
    assert host.revision.number == 2


def test_a_mesh_gets_no_second_key_by_accident(host):
    host.peers[0] = replace(host.peers[0], config=ConfigSummary())
    assert host.run("admin", "create", "--key", str(host.key_file.with_name("second.key"))) == 1
    assert_unchanged(host)


def test_the_key_of_another_mesh_is_not_overwritten(host):
    host.peers = [replace(peer, config=ConfigSummary()) for peer in host.peers]
    assert host.run("admin", "create") == 1
    assert_unchanged(host)


@pytest.mark.parametrize("fault", ["lost", "forged", "node"])
def test_no_key_is_created_on_a_host_that_cannot_tell_what_it_should_sign(host, fault):
    if fault == "lost":
        host.change(is_lost=True, signed=b"")
    elif fault == "forged":
        host.adopt(replace(host.revision, number=6))
    else:
        host.peers[0] = replace(host.peers[0], node="cluster/n1")
    assert host.run("admin", "create", "--replace", "--yes") == 1
    assert_unchanged(host)


@pytest.mark.parametrize("other_host", ["unreachable", "ahead", "other key"])
def test_a_key_is_replaced_only_with_consent_if_another_host_may_have_a_newer_file(host, other_host):
    config = host.peers[1].config
    changes = {
        "unreachable": {"reachable": False},
        "ahead": {"config": replace(config, revision=6, tag="newer")},
        "other key": {"config": replace(config, admin_key=NEW_KEY.public)},
    }
    host.change_peer(**changes[other_host])
    assert host.run("admin", "create", "--replace") == 1
    assert_unchanged(host)
    assert host.run("admin", "create", "--replace", "--yes") == 0


def test_the_former_key_stays_in_place_if_the_new_one_cannot_be_written(host, monkeypatch):
    monkeypatch.setattr(AdminKey, "write", Mock(side_effect=UserError("the disk is broken", remedy="replace it")))
    assert host.run("admin", "create", "--replace") == 1
    assert_unchanged(host)


def test_the_printed_anchor_admits_no_earlier_revision(host, capsys):
    assert host.run("admin", "show") == 0
    assert capsys.readouterr().out == f"{KEY.public}@5\n"


def test_a_backup_of_the_state_directory_does_not_contain_the_private_key():
    state_dir = Path("/var/lib/weavemesh")
    assert not default_key_path(state_dir).is_relative_to(state_dir)


def test_without_an_agent_a_key_is_replaced_for_good_and_its_policies_stay(stopped):
    assert stopped.run("admin", "trust", f"{NEW_KEY.public}@7") == 0
    trust = stopped.files.read()
    assert (trust.anchor, trust.retired) == ((NEW_KEY.public, 7), {KEY.public})
    assert trust.protected_by == stopped.revision.tag
    assert stored_revision(stopped) == stopped.revision


@pytest.mark.parametrize("options", [(), ("--clear",)])
def test_a_forgotten_key_takes_its_policies_along_only_on_request(stopped, options):
    assert stopped.run("admin", "forget", *options) == 0
    trust = stopped.files.read()
    assert trust.anchor is None
    if options:
        assert (trust.protected_by, stored_revision(stopped)) == ("", None)
    else:
        assert (trust.protected_by, stored_revision(stopped)) == (stopped.revision.tag, stopped.revision)


def test_the_files_of_an_agent_that_does_not_answer_yet_are_not_changed(stopped):
    with StateDirectory.open(stopped.files.state_dir):
        assert stopped.run("admin", "forget") == 1
    assert stopped.files.read().anchor == (KEY.public, 5)


def test_a_change_by_the_agent_is_copied_to_where_a_reset_leaves_it(host, monkeypatch):
    monkeypatch.setattr(admin, "os", Mock(geteuid=lambda: 0))
    host.files.write(Trust(retired=frozenset([KEY.public])))
    host.files.beside_secret.unlink()
    assert host.run("admin", "forget") == 0
    assert host.trusted == [TrustRequest(anchor=None, clear=False)]
    assert host.files.beside_secret.exists()


def test_only_root_changes_the_trusted_key(host, monkeypatch):
    monkeypatch.setattr(admin, "os", Mock(geteuid=lambda: 1000))
    assert host.run("admin", "forget") == 1
    assert_unchanged(host)
