"""Changing the secret: in the files, between peers, and over real links with hosts at different steps."""

import asyncio
import itertools
from unittest.mock import Mock

import pytest

from tests.toolkit.waiting import until
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import write_private
from weavemesh.base.types import PublicKey
from weavemesh.credentials.accepted_secrets import AcceptedSecrets, begin_rotation, beside, drop_leftover, end_rotation
from weavemesh.credentials.cluster_secret import NEXT, ClusterSecret
from weavemesh.credentials.identity import Identity
from weavemesh.mesh.control.transport.dialer import TlsTransport
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed
from weavemesh.mesh.control.transport.listener import ControlListener

OLD, NEW = ClusterSecret.generate(), ClusterSecret.generate()
STEPS = (AcceptedSecrets(OLD), AcceptedSecrets(NEW, OLD), AcceptedSecrets(NEW))
"""The accepted secrets of a host before the change, and after each step."""


@pytest.fixture
def path(tmp_path):
    OLD.write(tmp_path / "secret")
    return tmp_path / "secret"


def test_each_step_of_a_rotation_can_be_repeated(path):
    sentence, new = begin_rotation(path)
    assert new.fingerprint() in sentence and new.text() not in sentence
    assert begin_rotation(path)[1] == new
    assert AcceptedSecrets.load(path, force=False).fingerprints() == (new.fingerprint(), OLD.fingerprint())
    assert beside(path, NEXT).stat().st_mode & 0o777 == 0o600
    for _ in range(2):
        end_rotation(path)
        assert AcceptedSecrets.load(path, force=False).fingerprints() == (new.fingerprint(),)
    assert [file.name for file in path.parent.iterdir()] == ["secret"]


def test_unusable_new_secret_does_not_replace_the_old_one(path):
    write_private(beside(path, NEXT), b"", overwrite=True)
    with pytest.raises(UserError, match="is empty"):
        end_rotation(path)
    assert AcceptedSecrets.load(path, force=False).newest == OLD


def test_rotation_uses_a_second_secret_copied_from_another_host(path):
    NEW.write(beside(path, NEXT))
    assert begin_rotation(path)[1] == NEW


async def test_replacing_the_secret_also_ends_the_secret_of_an_abandoned_rotation(path, monkeypatch):
    monkeypatch.setattr("weavemesh.credentials.accepted_secrets.POLL_INTERVAL_S", 0)
    begin_rotation(path)
    secrets = AcceptedSecrets.load(path, force=False, state_dir=path.parent)
    assert len(secrets.fingerprints()) == 2
    write_private(path, NEW.text().encode(), overwrite=True)
    with pytest.raises(InterruptedError):
        await asyncio.wait_for(secrets.follow(Mock(side_effect=InterruptedError)), 60)
    assert secrets.fingerprints() == (NEW.fingerprint(),)
    drop_leftover(path, state_dir=path.parent)
    assert not beside(path, NEXT).exists()


def test_rotation_without_a_secret_is_refused(path):
    with pytest.raises(UserError, match="there is no cluster secret"):
        begin_rotation(path.with_name("elsewhere"))


def test_both_ends_derive_the_same_preshared_key_if_they_share_a_secret():
    one, other = PublicKey(bytes(32)), PublicKey(bytes(31) + b"1")
    for left, right in itertools.product(STEPS, STEPS):
        mine, theirs = (
            left.tunnel_secret("right", right.proofs("right")),
            right.tunnel_secret("left", left.proofs("left")),
        )
        if set(left.fingerprints()) & set(right.fingerprints()):
            assert mine is not None and theirs is not None
            assert mine.preshared_key(one, other) == theirs.preshared_key(other, one)
        else:
            assert mine is None and theirs is None
        assert not left.is_member("right", right.proofs("left")), "a proof is for one host"


async def links(dialler, acceptor):
    """Whether the two can open a link."""
    accepting = acceptor.issuer(Identity.generate(nickname="acceptor"))
    listener = await ControlListener.open(0, issuer=accepting, host="127.0.0.1")
    await listener.start()
    try:
        transport = TlsTransport(dialler.issuer(Identity.generate(nickname="dialler")))
        connection = await transport.dial("127.0.0.1", listener.port)
    except LinkFailed as failure:
        assert failure.kind is Failure.WRONG_SECRET
        return False
    else:
        accepted = await listener.accept()
        connection.close("done")
        await connection.wait_closed()
        await accepted.wait_closed()
        return True
    finally:
        listener.close()


@pytest.mark.parametrize(("dialler", "acceptor"), list(itertools.product(range(3), range(3))))
async def test_hosts_can_connect_if_they_are_at_most_one_step_apart(dialler, acceptor):
    assert (await links(STEPS[dialler], STEPS[acceptor])) is (abs(dialler - acceptor) <= 1)


async def test_running_agent_follows_changed_files(path):
    secrets = AcceptedSecrets.load(path, force=False)
    issuer = secrets.issuer(Identity.generate(nickname="mine"))
    assert not await secrets.check_files()
    first = issuer.contexts()
    NEW.write(beside(path, NEXT))
    assert await secrets.check_files()
    assert secrets.fingerprints() == (NEW.fingerprint(), OLD.fingerprint())
    second = issuer.contexts()
    assert second is not first, "new links use other certificates"
    end_rotation(path)
    assert await secrets.check_files()
    assert secrets.fingerprints() == (NEW.fingerprint(),)
    assert issuer.contexts() is not second


async def test_unusable_second_secret_is_reported_and_ignored(path):
    secrets = AcceptedSecrets.load(path, force=False)
    write_private(beside(path, NEXT), b"hello", overwrite=True)
    assert not await secrets.check_files()
    assert secrets.problem.code == "secret-unusable"
    failure = str(secrets.problem)
    assert "the cluster secret" in failure
    assert "hello" not in failure
    assert secrets.fingerprints() == (OLD.fingerprint(),)
    assert AcceptedSecrets.load(path, force=False).problem == secrets.problem, "a restarted agent does the same"
    write_private(beside(path, NEXT), NEW.text().encode(), overwrite=True)
    assert await secrets.check_files()
    assert secrets.fingerprints() == (NEW.fingerprint(), OLD.fingerprint())
    assert secrets.problem is None


async def test_secret_from_the_environment_is_kept(path, monkeypatch):
    monkeypatch.setenv("WEAVEMESH_SECRET", NEW.text())
    secrets = AcceptedSecrets.load(path, force=False)
    assert not (await secrets.check_files())
    assert secrets.fingerprints() == (NEW.fingerprint(),)


async def test_links_close_only_when_a_secret_is_no_longer_accepted(path):
    """This includes a link in its handshake. Otherwise an attacker with the old secret could keep one open."""
    mine, theirs = (
        AcceptedSecrets.load(path, force=False),
        AcceptedSecrets(OLD).issuer(Identity.generate(nickname="dialler")),
    )
    listener = await ControlListener.open(0, issuer=mine.issuer(Identity.generate(nickname="me")), host="127.0.0.1")
    await listener.start()
    connection = await TlsTransport(theirs).dial("127.0.0.1", listener.port)
    accepted = await listener.accept()
    begin_rotation(path)
    assert await mine.reload()
    assert accepted.ending is None
    reader, writer = await asyncio.open_connection("127.0.0.1", listener.port)
    await until(lambda: listener.half_open == 1)
    end_rotation(path)
    assert await mine.reload()
    assert str(accepted.ending) == "the cluster secret was changed"
    assert await reader.read() == b"", "the listener closed it"
    writer.close()
    await connection.wait_closed()
    listener.close()
