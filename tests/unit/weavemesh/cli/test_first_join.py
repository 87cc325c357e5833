"""A new host that was told to join a mesh never creates one by accident, wherever its first start has failed."""

import pytest

from weavemesh.access.invitations.token import KEY_BYTES, Grant, Invitation
from weavemesh.base.errors import UserError
from weavemesh.config import last_start
from weavemesh.config.options import Options

FAILURE = UserError("the port is in use", remedy="free it")


@pytest.fixture(params=["by hand", "service"])
def host(request, plain_host):
    if request.param == "service":
        plain_host.install_service()
    return plain_host


def fail_without_secret(host, *words):
    host.secret_file.unlink()
    host.run("up", *words, status=1)
    host.secret.write(host.secret_file)


def invitation(host):
    return Invitation(bytes(KEY_BYTES), host.secret.fingerprint(), ("inviter:6783",)).text()


def test_the_next_start_joins(host):
    fail_without_secret(host, "host1", "--ipalloc-range=10.64.0.0/12", "--interface=wm7")
    fail_without_secret(host)
    assert host.restart() == Options(targets=("host1",), ipalloc_range="10.64.0.0/12")


def test_a_wrong_value_is_not_kept_but_the_hosts_are(host):
    host.run("up", "host1", "--ipalloc-range=wide", status=2)
    assert host.restart() == Options(targets=("host1",))


@pytest.mark.parametrize(
    ("words", "options"),
    [(["host2"], Options(targets=("host2",))), (["--init"], Options()), (["--no-resume"], Options())],
)
def test_the_operator_can_choose_anew(host, words, options):
    fail_without_secret(host, "host1", "--port=7000")
    assert host.restart(*words) == options


def test_init_creates_a_secret_although_the_last_start_had_hosts(host):
    host.secret_file.unlink()
    host.run("up", "host1", status=1)
    assert "created the cluster secret" in host.run("up", "--init")


def test_a_refused_host_is_refused_again(host):
    for words in (["10.32.0.1"], ["10.32.0.1"], []):
        assert "in the mesh's own range" in host.run("up", *words, status=1)


def test_a_failed_start_of_a_member_keeps_nothing(host):
    host.run("up", "host1")
    host.run("stop")
    fail_without_secret(host, "host2")
    assert host.restart() == Options(targets=("host1",))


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


def test_a_refused_invitation_names_the_host_to_join(host, monkeypatch):
    def refuse(*_, **__):
        raise UserError("the invitation has expired", remedy="get a new one")

    monkeypatch.setattr("weavemesh.cli.shared.joining.redeem", refuse)
    host.run("up", "--invitation", invitation(host), status=1)
    assert host.restart() == Options(targets=("inviter:6783",))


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
