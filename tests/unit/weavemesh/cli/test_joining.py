"""What `up --invitation` and `up --init` store on a host, and when they store nothing."""

from ipaddress import ip_network

import pytest
from msgspec.structs import replace

from weavemesh.access.admin.trust import Trust, TrustFiles
from weavemesh.access.invitations.token import Grant, Invitation
from weavemesh.access.routes import saved as saved_routes
from weavemesh.access.routes.requests import ADD_ROUTE, LIST_ROUTES, RouteStatus
from weavemesh.base.errors import UserError
from weavemesh.base.request import Changed
from weavemesh.base.state_directory import StateDirectory
from weavemesh.config.options import Options
from weavemesh.credentials.accepted_secrets import beside
from weavemesh.credentials.admin_key import AdminKey, TrustAnchor
from weavemesh.credentials.cluster_secret import NEXT, ClusterSecret

KEY = AdminKey.generate().public
OTHER_KEY = AdminKey.generate().public


class Inviter:
    """The host that has made the invitation."""

    def __init__(self):
        self.secret = ClusterSecret.generate()
        self.token = Invitation(bytes(32), self.secret.fingerprint(), ("inviter:6783",)).text()
        self.grant = Grant(
            secret=self.secret.text(),
            ipalloc_range="10.64.0.0/12",
            ipalloc_range6="fd00:1::/96",
            ipalloc_default_subnet="10.64.0.0/16",
            admin=f"{KEY}@5",
        )
        self.uses = 0

    def redeem(self, invitation, **_):
        self.uses += 1
        return invitation.targets[0], self.grant


@pytest.fixture
def inviter(monkeypatch):
    inviter = Inviter()
    monkeypatch.setattr("weavemesh.cli.shared.joining.redeem", inviter.redeem)
    return inviter


@pytest.fixture
def host(plain_host):
    plain_host.secret_file.unlink()
    return plain_host


def secret_of(host):
    return ClusterSecret.load(host.secret_file, environment={})


def trust_files(host):
    return TrustFiles(host.state, host.run_dir, host.secret_file)


def store_trust(host, trust):
    with StateDirectory.open(host.state):
        trust_files(host).write(trust)


@pytest.mark.parametrize("has_service", [False, True])
def test_a_new_host_keeps_all_that_it_has_joined_with(host, inviter, has_service):
    if has_service:
        host.install_service()
    ClusterSecret.generate().write(beside(host.secret_file, NEXT))
    host.run("up", "other", "--invitation", inviter.token, "--nickname=boss", "--route=192.168.7.0/24=office")
    assert secret_of(host) == inviter.secret
    assert not beside(host.secret_file, NEXT).exists()
    assert trust_files(host).read().anchor == TrustAnchor(KEY, 5)
    with StateDirectory.open(host.state) as folder:
        assert list(saved_routes.read(folder, options={})) == [ip_network("192.168.7.0/24")]
    assert not host.file.exists()
    assert host.config.options == host.restart()
    assert host.config.options == Options(
        targets=("other", "inviter:6783"),
        ipalloc_range="10.64.0.0/12",
        ipalloc_range6="fd00:1::/96",
        ipalloc_default_subnet="10.64.0.0/16",
        nickname="boss",
    )


@pytest.mark.parametrize("has_service", [False, True])
def test_the_ranges_of_a_former_mesh_leave_the_options_file(host, inviter, has_service):
    if has_service:
        host.install_service()
    host.file.write_text("WEAVEMESH_IPALLOC_RANGE=10.96.0.0/12\nWEAVEMESH_IPALLOC_RANGE6=fd00:1::/96\n")
    host.run("up", "--invitation", inviter.token)
    assert host.restart().ipalloc_range == "10.64.0.0/12"
    assert host.file.read_text() == "WEAVEMESH_IPALLOC_RANGE6=fd00:1::/96\n"


@pytest.mark.parametrize("command", [["set"], ["up", "--enable"]])
def test_a_replaced_option_of_the_invitation_does_not_return_when_the_file_is_overwritten(host, inviter, command):
    host.install_service(is_enabled=False)
    host.run("up", "--invitation", inviter.token, "--policy=observe", "--nickname=boss")
    host.run(*command, "--policy=enforce", "--nickname=boss")
    host.file.write_text("")
    options = host.restart()
    assert (options.policy, options.nickname) == (None, "boss")


def test_the_agent_inherits_neither_the_invitation_nor_its_routes(host, inviter):
    host.run("up", WEAVEMESH_INVITATION=inviter.token, WEAVEMESH_ROUTE="192.168.7.0/24=office")
    assert secret_of(host) == inviter.secret
    assert not {"WEAVEMESH_INVITATION", "WEAVEMESH_ROUTE"} & host.agent_environment.keys()


def test_the_secret_of_another_mesh_is_not_replaced(plain_host, inviter):
    assert "to a different mesh" in plain_host.run("up", "--invitation", inviter.token, status=1)
    assert secret_of(plain_host) == plain_host.secret
    assert inviter.uses == 0


def test_a_secret_in_a_variable_counts_as_that_of_the_host(host, inviter):
    other = ClusterSecret.generate().text()
    assert "to a different mesh" in host.run("up", "--invitation", inviter.token, WEAVEMESH_SECRET=other, status=1)
    host.run("up", "--invitation", inviter.token, WEAVEMESH_SECRET=inviter.secret.text())
    assert not host.secret_file.exists()


def test_a_secret_that_does_not_match_the_invitation_is_not_stored(host, inviter):
    inviter.grant = replace(inviter.grant, secret=ClusterSecret.generate().text())
    assert "the secret of another mesh" in host.run("up", "--invitation", inviter.token, status=1)
    assert not host.secret_file.exists()
    assert trust_files(host).read().anchor is None


def test_a_host_that_cannot_store_the_admin_key_does_not_become_a_member(host, inviter, monkeypatch):
    def fail(*_):
        raise UserError("the disk is full", remedy="make room")

    monkeypatch.setattr(TrustFiles, "write", fail)
    host.run("up", "--invitation", inviter.token, status=1)
    assert not host.secret_file.exists()


@pytest.mark.parametrize(("named", "trusted"), [(3, 5), (7, 7)])
def test_the_higher_revision_of_the_admin_key_is_required(host, inviter, named, trusted):
    host.run("up", "--invitation", inviter.token, f"--admin={KEY}@{named}")
    assert trust_files(host).read().anchor == TrustAnchor(KEY, trusted)
    assert host.restart().admin is None


@pytest.mark.parametrize("retired", [(), (OTHER_KEY,)])
def test_an_inviter_with_another_admin_key_is_refused(host, inviter, retired):
    store_trust(host, Trust(retired=frozenset(retired)))
    assert "a different admin key" in host.run("up", "--invitation", inviter.token, f"--admin={OTHER_KEY}", status=1)
    assert not host.secret_file.exists()


def test_a_stored_admin_key_counts_unless_it_was_retired(host, inviter):
    host.run("set", f"--admin={OTHER_KEY}")
    assert "a different admin key" in host.run("up", "--invitation", inviter.token, status=1)
    store_trust(host, Trust(retired=frozenset([OTHER_KEY])))
    assert "--admin has no effect" in host.run("up", "--invitation", inviter.token)
    assert trust_files(host).read().anchor.key == KEY


@pytest.mark.parametrize(
    ("before", "after"),
    [
        (Trust(), TrustAnchor(KEY, 5)),
        (Trust(anchor=TrustAnchor(OTHER_KEY, 2)), TrustAnchor(OTHER_KEY, 2)),
        (Trust(retired=frozenset([KEY])), None),
    ],
)
def test_an_old_line_neither_uses_the_invitation_nor_changes_the_admin_key_of_a_member(host, inviter, before, after):
    inviter.secret.write(host.secret_file)
    host.run("up", "inviter")
    host.run("stop")
    host.become_member()
    store_trust(host, before)
    assert "already a member" in host.run("up", "--invitation", inviter.token, f"--admin={KEY}@5")
    assert inviter.uses == 0
    assert trust_files(host).read().anchor == after


def test_a_join_that_was_interrupted_uses_the_invitation_again(host, inviter):
    inviter.secret.write(host.secret_file)
    host.run("up", "other", "--invitation", inviter.token)
    assert host.config.options.ipalloc_range == "10.64.0.0/12"


def test_a_member_that_has_lost_its_secret_gets_it_from_the_invitation(host, inviter):
    host.become_member()
    host.run("up", "other", "--invitation", inviter.token)
    assert secret_of(host) == inviter.secret


def test_a_mesh_without_an_admin_key_can_be_joined(host, inviter):
    inviter.grant = replace(inviter.grant, admin=None)
    host.run("up", "--invitation", inviter.token)
    assert trust_files(host).read().anchor is None


def test_a_running_member_gets_only_the_routes_that_it_lacks(host, inviter):
    inviter.secret.write(host.secret_file)
    host.run("up", "inviter")
    host.become_member()
    host.answers[LIST_ROUTES] = [RouteStatus(network="192.168.0.0/16", gateways=("own",), peers=(), state="active")]
    host.answers[ADD_ROUTE] = Changed()
    host.run("up", "--invitation", inviter.token, "--route=192.168.7.0/24=office", "--route=172.20.0.0/16=office")
    assert [content.network for request, content in host.asked if request is ADD_ROUTE] == ["172.20.0.0/16"]


def test_init_creates_a_secret_and_an_admin_key_only_once(host):
    host.run("up", "--init")
    secret = secret_of(host)
    anchor = trust_files(host).read().anchor
    assert anchor is not None
    assert "created" not in host.run("up", "--init")
    assert secret_of(host) == secret
    assert trust_files(host).read().anchor == anchor


def test_init_creates_no_secret_for_a_host_that_joins(host):
    host.run("up", "--init", "host1", status=2)
    assert not host.secret_file.exists()
