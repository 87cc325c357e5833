"""Tests which admin key a host trusts, and which revisions it accepts as a result."""

import errno
import shutil
import zlib
from random import Random
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from tests.toolkit.damage import DAMAGES
from tests.toolkit.saved_text import WAYS
from weavemesh.access.admin.replica import FORGERIES_BURST, Replica
from weavemesh.access.admin.revision import ANCESTORS_MAX, Content, Revision
from weavemesh.access.admin.trust import Trust, TrustFiles
from weavemesh.base import state_directory, state_files
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import unwritable
from weavemesh.containers.dns.signed import SignedDns
from weavemesh.credentials.admin_key import AdminKey, TrustAnchor
from weavemesh.mesh.peers.config_summary import ConfigSummary

OLD, NEW = AdminKey.generate(), AdminKey.generate()


def revision(number, *, key=OLD, parent=None, name="policy"):
    return Revision.sign(key, Content(policies={name: {}}), number=number, ring_id="ring", parent=parent)


def replica(stored, anchor):
    made = Replica(stored, anchor=anchor)
    made.set_ring("ring")
    return made


def adopts(host, offered, *, sender="peer"):
    return host.receive(offered.encode(), sender=(sender,), now=0)


@pytest.fixture
def files(tmp_path):
    for name in ("run", "etc"):
        (tmp_path / name).mkdir()
    return TrustFiles(tmp_path / "state", tmp_path / "run", tmp_path / "etc/secret")


@pytest.mark.parametrize("way", WAYS)
def test_the_private_key_is_read_however_it_was_saved(tmp_path, way):
    OLD.write(path := tmp_path / "admin.key")
    path.write_bytes(WAYS[way](path.read_text()))
    assert AdminKey.load(path).public == OLD.public


def test_a_wrong_anchor_is_refused_and_never_quoted(tmp_path):
    OLD.write(path := tmp_path / "admin.key")
    assert TrustAnchor.parse(f" {OLD.public.upper()}@7\n") == (OLD.public, 7)
    for text in (
        path.read_text(),
        OLD.public[:-1],
        OLD.public[5:],
        *(f"{OLD.public}@{n}" for n in ("", 0, "x", "1\u0663")),
    ):
        with pytest.raises(UserError) as raised:
            TrustAnchor.parse(text)
        assert text[-20:] not in str(raised.value)


def test_an_option_raises_the_anchor_and_replaces_the_key_but_brings_no_retired_key_back():
    trust = Trust().with_option(TrustAnchor(OLD.public, 5))
    assert trust.with_option(TrustAnchor(OLD.public, 2)) == trust.with_option(None) == trust
    trust = trust.with_option(TrustAnchor(NEW.public, 2))
    assert trust.with_option(TrustAnchor(OLD.public, 9)).anchor == (NEW.public, 2)
    assert trust.trusting(None).with_option(TrustAnchor(NEW.public)).anchor is None
    assert trust.trusting(TrustAnchor(OLD.public)).with_option(TrustAnchor(OLD.public, 3)).anchor == (OLD.public, 3)


def test_the_restore_of_an_old_state_directory_brings_no_old_key_back(files, tmp_path):
    files.write(Trust(anchor=TrustAnchor(OLD.public, 4)))
    shutil.copytree(files.state_dir, tmp_path / "backup")
    files.write(Trust(anchor=TrustAnchor(NEW.public, 1)))
    shutil.copytree(tmp_path / "backup", files.state_dir, dirs_exist_ok=True)
    assert files.read().anchor == (NEW.public, 1)


@pytest.mark.parametrize("damage", DAMAGES)
def test_the_key_outlasts_damage_to_the_file_and_its_copy(files, damage):
    files.write(Trust(anchor=TrustAnchor(OLD.public, 4)))
    for path in [*files.state_dir.glob(f"{state_files.ADMIN_TRUST.name}*")]:
        DAMAGES[damage](path)
    assert files.read().anchor == (OLD.public, 4)
    files.write(Trust(anchor=TrustAnchor(OLD.public, 5)))
    assert files.read().anchor == (OLD.public, 5)


@pytest.mark.parametrize(
    ("offered", "is_adopted"),
    [
        (revision(5), True),
        (revision(4), False),
        (revision(5, key=NEW), False),
        (revision(5).signed(NEW), False),
        (replace(revision(5), ring_id="other").signed(OLD), False),
        *(
            (replace(revision(5), **forged), False)
            for forged in ({"body": b""}, {"ring_id": ""}, {"ancestors": ("a",)})
        ),
    ],
)
def test_a_revision_needs_the_key_the_mesh_and_the_number_of_the_anchor(offered, is_adopted):
    assert adopts(replica(None, TrustAnchor(OLD.public, 5)), offered) == is_adopted
    assert not adopts(replica(None, None), offered)
    assert not adopts(replica(revision(6), TrustAnchor(OLD.public)), offered)
    joining = Replica(None, anchor=TrustAnchor(OLD.public, 5))
    assert not adopts(joining, offered) and not joining.set_ring(None)
    assert (joining.set_ring("ring"), joining.revision) == (is_adopted, offered if is_adopted else None)


def test_the_number_of_a_retired_key_does_not_count_and_its_revision_stays_meanwhile():
    host = replica(stored := revision(2**62), TrustAnchor(NEW.public))
    assert (host.revision, host.current, host.state()) == (stored, None, b"")
    assert not adopts(host, Revision.first(NEW)), "the empty first revision of another mesh must not open this one"
    assert not adopts(host, revision(2**62 + 1))
    assert adopts(host, revision(2, key=NEW))


def test_forgeries_of_one_sender_cost_few_checks_and_keep_no_other_sender_out(monkeypatch):
    host, checks, verify = replica(None, TrustAnchor(OLD.public)), [], Revision.is_authentic
    monkeypatch.setattr(Revision, "is_authentic", lambda self: checks.append(self) or verify(self))
    assert not any(adopts(host, replace(revision(2), number=3 + n), sender="mallory") for n in range(200))
    assert len(checks) <= 2 * FORGERIES_BURST
    assert adopts(host, revision(2))


def test_only_a_revision_that_was_signed_without_another_overrides_it():
    chain = [Revision.first(OLD)]
    for number in range(2, 2 * ANCESTORS_MAX):
        chain.append(revision(number, parent=chain[-1]))
    assert not any(
        later.overrides(earlier, has_spread=True) for index, earlier in enumerate(chain) for later in chain[index + 1 :]
    )
    concurrent = revision(3, parent=chain[1], name="other")
    assert chain[2].overrides(concurrent, has_spread=True) and chain[5].overrides(concurrent, has_spread=True)
    assert chain[-1].overrides(concurrent, has_spread=False) and not chain[5].overrides(chain[1], has_spread=False)
    carried_over = revision(4, key=NEW, parent=chain[2])
    assert carried_over.overrides(chain[3], has_spread=True) and not carried_over.overrides(chain[1], has_spread=True)
    assert not Revision.first(NEW).overrides(chain[0], has_spread=True)


def test_a_revision_overrides_one_that_all_hosts_had_however_much_later_it_is_signed():
    first = revision(1_800_000_000_000)
    spread, on_restored_host = (revision(first.number + days * 86_400_000, parent=first) for days in (1, 2))
    assert on_restored_host.overrides(spread, has_spread=True)


def test_sections_of_a_later_release_are_named_and_the_rest_is_read():
    later = replace(revision(2), body=zlib.compress(b'{"policies": {"a": {}}, "later": {"b": "c"}, "unused": {}}'))
    assert (later.content(), later.unknown_sections()) == (Content(policies={"a": {}}), ["later"])


def test_a_host_that_has_missed_a_revision_gets_it_again():
    host = replica(current := revision(5), TrustAnchor(OLD.public))
    claims = {
        "current": ConfigSummary(admin_key=OLD.public, revision=5, tag=current.tag),
        "ahead": ConfigSummary(admin_key=OLD.public, revision=6),
        "other key": ConfigSummary(admin_key=NEW.public, revision=2),
        "behind": ConfigSummary(admin_key=OLD.public, revision=4),
    }
    assert host.behind(claims) == ["behind"]
    assert {host.pick_lagging_host(claims, rng=Random(seed)) for seed in range(10)} - {None} == {"behind"}


def test_a_key_is_replaced_in_all_places_even_on_a_full_disk(files, monkeypatch):
    full = unwritable(files.state_dir, OSError(errno.ENOSPC, "full"))
    write_file = state_directory.write_file

    def write_if_short(directory, file, content):
        if b"wiki" in content:
            raise full
        write_file(directory, file, content)

    files.write(Trust(anchor=TrustAnchor(OLD.public, 4)))
    monkeypatch.setattr(state_directory, "write_file", write_if_short)
    monkeypatch.setattr("weavemesh.access.admin.trust.write_private", Mock(side_effect=full))
    files.write(Trust(anchor=TrustAnchor(NEW.public, 5), dns=SignedDns(names={"wiki": ("172.20.0.7",)})))
    for directory in (files.state_dir, files.run_dir):
        assert files.read().anchor == (NEW.public, 5)
        shutil.rmtree(directory)
    assert files.read().anchor == (NEW.public, 5)
