"""A new host that was told to join a mesh never creates one by accident, wherever its first start has failed."""

import pytest

from weavemesh.access.invitations.token import KEY_BYTES, Grant, Invitation
from weavemesh.base.errors import UserError
from weavemesh.config import last_start
from weavemesh.config.options import Options

FAILURE = UserError("the port is in use", remedy="free it")


def fail_without_secret(any_host, *words):
    any_host.secret_file.unlink()
    any_host.run("up", *words, status=1)
    any_host.secret.write(any_host.secret_file)


def invitation(any_host):
    return Invitation(bytes(KEY_BYTES), any_host.secret.fingerprint(), ("inviter:6783",)).text()


def test_the_next_start_joins(any_host):
    fail_without_secret(any_host, "host1", "--ipalloc-range=10.64.0.0/12", "--interface=wm7")
    fail_without_secret(any_host)
    assert any_host.restart() == Options(targets=("host1",), ipalloc_range="10.64.0.0/12")


def test_a_wrong_value_is_not_kept_but_the_hosts_are(any_host):
    any_host.run("up", "host1", "--ipalloc-range=wide", status=2)
    assert any_host.restart() == Options(targets=("host1",))


@pytest.mark.parametrize(
    ("words", "options"),
    [(["host2"], Options(targets=("host2",))), (["--init"], Options()), (["--no-resume"], Options())],
)
def test_the_operator_can_choose_anew(any_host, words, options):
    fail_without_secret(any_host, "host1", "--port=7000")
    assert any_host.restart(*words) == options


def test_init_creates_a_secret_although_the_last_start_had_hosts(any_host):
    any_host.secret_file.unlink()
    any_host.run("up", "host1", status=1)
    assert "created the cluster secret" in any_host.run("up", "--init")


def test_a_refused_host_is_refused_again(any_host):
    for words in (["10.32.0.1"], ["10.32.0.1"], []):
        assert "in the mesh's own range" in any_host.run("up", *words, status=1)


def test_a_failed_start_of_a_member_keeps_nothing(any_host):
    any_host.run("up", "host1")
    any_host.run("stop")
    fail_without_secret(any_host, "host2")
    assert any_host.restart() == Options(targets=("host1",))


def test_a_boot_after_a_failed_start_of_the_service_joins(plain_host):
    plain_host.install_service()
    plain_host.start_error = FAILURE
    plain_host.run("up", "host1", status=1)
    plain_host.start_error = None
    assert plain_host.boot() == Options(targets=("host1",))


def test_a_container_without_arguments_continues_a_failed_one(plain_host):
    plain_host.start_error = FAILURE
    plain_host.run("up", "--foreground", "host1", INVOCATION_ID="1", status=1)
    plain_host.start_error = None
    plain_host.run("up", "--foreground", INVOCATION_ID="1")
    assert plain_host.config.options == Options(targets=("host1",))


def test_an_interrupted_start_keeps_its_hosts(plain_host):
    options = Options(targets=("host1",), interface="wm7")
    last_start.write(plain_host.state, last_start.LastStart().begun(options))
    assert plain_host.restart() == options


def test_a_refused_invitation_names_the_host_to_join(any_host, monkeypatch):
    def refuse(*_, **__):
        raise UserError("the invitation has expired", remedy="get a new one")

    monkeypatch.setattr("weavemesh.cli.shared.joining.redeem", refuse)
    any_host.run("up", "--invitation", invitation(any_host), status=1)
    assert any_host.restart() == Options(targets=("inviter:6783",))


def test_a_redeemed_invitation_leaves_the_ranges_for_the_next_start(plain_host, monkeypatch):
    grant = Grant(
        secret=plain_host.secret.text(), ipalloc_range="10.64.0.0/12", ipalloc_range6=None, ipalloc_default_subnet=None
    )
    monkeypatch.setattr("weavemesh.cli.shared.joining.redeem", lambda *_, **__: ("inviter:7000", grant))
    fail_without_secret(plain_host, "mistyped")
    plain_host.install_service()
    plain_host.start_error = FAILURE
    plain_host.run("up", "--invitation", invitation(plain_host), status=1)
    plain_host.start_error = None
    assert plain_host.restart() == Options(targets=("inviter:7000",), ipalloc_range="10.64.0.0/12")
