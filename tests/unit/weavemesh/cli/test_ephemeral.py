"""`--ephemeral` stays in effect, shortens the default lease, and is refused where it cannot work."""

import pytest

from weavemesh.access.invitations.requests import INVITE, Invited, InviteRequest


def test_the_option_stays_until_it_is_unset(plain_host):
    plain_host.run("up", "host1", "--ephemeral")
    plain_host.restart()
    assert (plain_host.config.is_ephemeral, plain_host.config.lease_s) == (True, 30 * 60)
    assert plain_host.config.observer
    plain_host.run("set", "--unset=ephemeral")
    plain_host.restart()
    assert (plain_host.config.is_ephemeral, plain_host.config.lease_s) == (False, 86_400)


def test_a_given_lease_applies(plain_host):
    plain_host.run("up", "host1", "--ephemeral", "--lease=5m")
    assert plain_host.config.lease_s == 300


@pytest.mark.parametrize("option", ["--init", "--initial-peers=2"])
def test_an_ephemeral_host_creates_no_mesh(plain_host, option):
    assert "never creates a mesh" in plain_host.run("up", "--ephemeral", option, status=2)
    assert plain_host.pid is None


def test_an_invitation_has_the_option_only_in_its_line(plain_host):
    plain_host.pid = 1
    plain_host.answers[INVITE] = Invited(id="1", invitation="wmi1-sample", options=(), notes=())
    assert "weavemesh up --invitation wmi1-sample --ephemeral" in plain_host.run("invite", "--ephemeral")
    assert plain_host.asked == [(INVITE, InviteRequest(uses=1, expires_s=3600))]
    plain_host.run("invite", "--ephemeral", "--revoke", status=2)


def test_stop_warns_of_the_lease_only_on_an_ephemeral_host(plain_host):
    plain_host.run("up", "host1")
    assert "lease" not in plain_host.run("stop")
    plain_host.run("up", "--ephemeral", "--lease=5m")
    assert "only its agent renews its lease of 5m" in " ".join(plain_host.run("stop").split())
