"""`weavemesh expel` gives the hosts that stay a secret that no other host can know, even after an interrupted run."""

import io
from contextlib import nullcontext
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh import sample
from weavemesh.access.routes.requests import RouteStatus
from weavemesh.base.codes import DISK_FULL
from weavemesh.base.errors import UserError
from weavemesh.base.request import Changed
from weavemesh.cli.main import main
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.containers.ipam.requests import REMOVE
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.mesh.control.requests import SECRET_SOURCE, SecretSource
from weavemesh.operations.remote import expulsion, expulsion_plan, ssh
from weavemesh.operations.remote.expulsion_plan import NewSecret
from weavemesh.operations.remote.hosts import Hosts, TargetHost
from weavemesh.operations.remote.messages import Output

OLD = ClusterSecret.generate()
NEW = ClusterSecret.generate()
REPORT = sample.sound_report()
NAMES = ("a", "b", "c", "d")


def peer(name, **fields):
    """Return a running host, whose ID repeats the letter `name`."""
    usual = {"name": name * 16, "nickname": name, "endpoint": f"at-{name}:6783", "secrets": (OLD.fingerprint(),)}
    return replace(sample.peers()[1], **(usual | fields))


def report(own, peers, **fields):
    return replace(REPORT, agent=replace(REPORT.agent, name=own * 16, nickname=own), peers=tuple(peers), **fields)


class Agent:
    """The agent and the `secret rotate` command of one host."""

    def __init__(self, name, mesh):
        self.name = name
        self.mesh = mesh
        self.secrets = [OLD]
        self.received = []
        self.secret_file = str(mesh.directory / f"{name}-secret")
        self.node = None
        self.fails_at = None
        self.ignores = None
        """The step that changes the files, but does not reach the agent."""
        self.late_reports = 0
        """The number of status reports that do not show a new secret yet."""

    def ask(self, request, content=None):
        if request is SECRET_SOURCE:
            return SecretSource(file=self.secret_file)
        if request is REMOVE:
            self.mesh.removed.append(content.peer)
            return Changed()
        if self.received and self.late_reports:
            self.late_reports -= 1
            return report(self.name, [peer(self.name, ourselves=True)])
        return report(self.name, map(self._view_of, self.mesh.agents.values()), routes=self.mesh.routes)

    def _view_of(self, other):
        shared = tuple(secret.fingerprint() for secret in other.secrets if secret in self.secrets)
        return peer(
            other.name,
            ourselves=other is self,
            secrets=shared,
            reachable=bool(shared),
            tunnel="live" if shared else "none",
            node=other.node,
            config=self.mesh.config,
        )

    def run(self, words, on_output, *, stdin=""):
        command, action, step, *paths = words
        assert (command, action) == ("secret", "rotate")
        own_run_dir = [f"--run-dir={self.mesh.directory}"] if self.name == "a" else []
        assert paths == [f"--secret-file={self.secret_file}", *own_run_dir]
        if step == self.fails_at:
            on_output(Output(notes=b"the disk is broken"))
            return 1
        if step == "--stdin":
            self.received.append(ClusterSecret.parse(stdin))
        if step != self.ignores:
            self.secrets = [self.received[-1], self.secrets[-1]] if step == "--stdin" else self.secrets[:1]
        return 0


class Mesh:
    """Four hosts. The commands run on `a`, and ssh knows the others by their nicknames."""

    def __init__(self, directory, monkeypatch, capsys):
        self.directory = directory
        self.journal = directory / "a-secret.expel"
        self.agents = {name: Agent(name, self) for name in NAMES}
        self.logins = dict(self.agents)
        self.addresses = {name: f"at-{name}" for name in NAMES}
        self.removed = []
        self.routes = ()
        self.config = None
        self._monkeypatch = monkeypatch
        self._capsys = capsys
        monkeypatch.setattr(Invocation, "agent", lambda _: self.agents["a"])
        monkeypatch.setattr(TargetHost, "run", lambda host, *words, **given: host.agent.run(*words, **given))
        monkeypatch.setattr(ssh, "servers_of", lambda name: {(self.addresses.get(name, name), "22")})
        monkeypatch.setattr(ssh, "hosts_exactly", self._log_in)
        monkeypatch.setattr(expulsion, "PROPAGATION_TIMEOUT_S", -1.0)
        monkeypatch.setattr("weavemesh.cli.shared.render.exit_on_hangup", lambda **_: nullcontext())

    def _log_in(self, names):
        return Hosts([TargetHost(name, self.logins[name]) for name in names])

    def expel(self, line, *, answers="", status=0):
        self._monkeypatch.setattr("sys.stdin", io.StringIO(answers))
        actual = main(["expel", *line.split(), f"--run-dir={self.directory}"])
        printed = " ".join("".join(self._capsys.readouterr()).split())
        assert actual == status, printed
        assert not [secret for secret in self.agents["a"].received if secret.text() in printed]
        return printed

    def interrupt(self, line, *, at):
        self.agents[at].fails_at = "--stdin"
        assert f"{at}: the disk is broken" in self.expel(line, status=1)
        self.agents[at].fails_at = None

    def members(self):
        """Return the hosts that have, or have ever received, a secret that `a` accepts."""
        accepted = self.agents["a"].secrets
        return "".join(
            name for name, agent in self.agents.items() if any(secret in accepted for secret in (OLD, *agent.received))
        )

    def is_unchanged(self):
        return not (self.removed or self.journal.exists() or any(agent.received for agent in self.agents.values()))


@pytest.fixture
def hosts(tmp_path, monkeypatch, capsys):
    return Mesh(tmp_path, monkeypatch, capsys)


@pytest.mark.parametrize(
    ("line", "answers", "members"),
    [("d", "yes\n", "abc"), ("d --keep a,b --keep c --yes", "", "abc"), ("d --keep b", "yes\n", "ab")],
)
def test_only_the_hosts_that_stay_have_the_new_secret(hosts, line, answers, members):
    hosts.expel(line, answers=answers)
    assert hosts.members() == members
    assert all(hosts.agents[name].secrets == hosts.agents["a"].received for name in members)
    assert hosts.removed == ["d" * 16]
    assert not hosts.journal.exists()


def test_a_host_that_hears_of_the_secret_late_is_awaited(hosts, monkeypatch):
    monkeypatch.setattr(expulsion, "PROPAGATION_TIMEOUT_S", float("inf"))
    monkeypatch.setattr(expulsion, "POLL_S", 0)
    hosts.agents["b"].late_reports = 2
    hosts.expel("d --keep b --yes")
    assert hosts.members() == "ab"


def test_another_name_for_this_host_does_not_rotate_it_twice(hosts):
    hosts.logins["alias"] = hosts.agents["a"]
    hosts.expel("d --keep alias,b --yes")
    assert len(hosts.agents["a"].received) == 1


@pytest.mark.parametrize("has_access", [False, True])
def test_the_operator_learns_which_access_the_expelled_host_may_keep(hosts, has_access):
    gateway = "d" if has_access else "b"
    route = RouteStatus(network="192.168.7.0/24", gateways=(gateway,), peers=(gateway * 16,), state="active")
    hosts.routes = (replace(route, sources=("mesh file",)),)
    hosts.config = SimpleNamespace(admin_key="key" if has_access else None)
    printed = hosts.expel("d --keep b --yes")
    assert ("still names it as a gateway" in printed) == has_access
    assert ("admin create --replace" in printed) == has_access


def test_an_interrupted_run_resumes_with_its_secret(hosts):
    hosts.interrupt("d --keep b,c --yes", at="c")
    assert hosts.journal.stat().st_mode & 0o777 == 0o600
    hosts.expel("d --keep b,c --yes")
    first, second = hosts.agents["b"].received
    assert first == second
    assert hosts.members() == "abc"


@pytest.mark.parametrize(
    ("interrupted", "last", "members"),
    [
        pytest.param(["d --keep b,c"], "c --keep b,d", "abd", id="a recipient is expelled"),
        pytest.param(["d --keep b,c"], "d --keep b", "ab", id="a recipient is left out"),
        pytest.param(["d --keep b", "d --keep b,c"], "c --keep b", "ab", id="a recipient of the second run"),
    ],
)
def test_a_secret_that_a_leaving_host_has_received_is_not_reused(hosts, interrupted, last, members):
    for line in interrupted:
        hosts.interrupt(f"{line} --yes", at="a")
    hosts.expel(f"{last} --yes")
    assert hosts.members() == members


def test_a_secret_that_the_expelled_host_shows_is_not_reused(hosts):
    hosts.interrupt("d --keep b,c --yes", at="c")
    leaked = hosts.agents["a"].received[0]
    hosts.agents["d"].secrets.insert(0, leaked)
    hosts.expel("d --keep b,c --yes")
    assert leaked not in hosts.agents["a"].secrets


@pytest.mark.parametrize("damage", [b"", b"wm1-a", b"wm1-\xff", b'"'])
def test_a_damaged_journal_does_not_stop_an_expulsion(hosts, damage):
    hosts.interrupt("d --keep b --yes", at="a")
    hosts.journal.write_bytes(hosts.journal.read_bytes().replace(b"wm1-", damage))
    hosts.expel("d --keep b --yes")
    assert hosts.members() == "ab"


def refuse_writes(monkeypatch, error):
    def fail(*_, **__):
        raise error

    monkeypatch.setattr(expulsion, "write_private", fail)


def test_a_full_disk_neither_stops_an_expulsion_nor_leaves_an_outdated_journal(hosts, monkeypatch):
    hosts.interrupt("d --keep b --yes", at="a")
    refuse_writes(monkeypatch, UserError("the disk is full", remedy="", code=DISK_FULL))
    hosts.interrupt("d --keep b,c --yes", at="a")
    hosts.expel("c --keep b --yes")
    assert hosts.members() == "ab"


def test_no_secret_is_sent_before_the_journal_lists_its_recipients(hosts, monkeypatch):
    refuse_writes(monkeypatch, UserError("no permission", remedy=""))
    hosts.expel("d --keep b --yes", status=1)
    assert hosts.is_unchanged()


def test_nobody_forgets_the_old_secret_before_all_accept_the_new_one(hosts):
    hosts.agents["c"].ignores = "--stdin"
    assert "has not heard that all others accept" in hosts.expel("d --keep b,c --yes", status=1)
    assert all(OLD in agent.secrets for agent in hosts.agents.values())


def test_the_addresses_are_not_released_while_a_host_admits_the_expelled_one(hosts):
    hosts.agents["c"].ignores = "--forget"
    assert "c: it still admits" in hosts.expel("d --keep b,c --yes", status=1)
    assert not hosts.removed
    assert hosts.journal.exists()


@pytest.mark.parametrize(
    ("line", "answers", "status"),
    [("a --keep b --yes", "", 1), ("d --yes", "yes\n", 2), ("d", "no\nyes\n", 1), ("d --keep b", "", 1)],
)
def test_nothing_happens_without_a_confirmed_plan(hosts, line, answers, status):
    hosts.expel(line, answers=answers, status=status)
    assert hosts.is_unchanged()


def test_a_plan_that_changes_after_the_login_is_confirmed_again(hosts):
    hosts.logins["c"] = hosts.agents["b"]
    assert "lose the mesh too" in hosts.expel("d", answers="yes\n", status=1)
    assert hosts.is_unchanged()


@pytest.mark.parametrize("fault", ["address", "login", "other mesh", "variable", "node"])
def test_no_secret_is_sent_if_a_host_that_stays_is_unfit(hosts, fault):
    if fault == "address":
        hosts.addresses["c"] = hosts.addresses["d"]
    elif fault == "login":
        hosts.logins["c"] = hosts.agents["d"]
    elif fault == "other mesh":
        hosts.logins["c"] = Agent("e", hosts)
    elif fault == "variable":
        hosts.agents["c"].secret_file = None
    else:
        hosts.agents["c"].node = "cluster/c"
    assert "nothing was changed, because of c" in hosts.expel("d --keep b,c --yes", status=1)
    assert hosts.is_unchanged()


def test_a_nickname_that_leads_to_the_expelled_host_is_not_proposed(hosts):
    hosts.addresses["c"] = hosts.addresses["d"]
    hosts.expel("d", answers="yes\n")
    assert hosts.members() == "ab"


def test_a_nickname_that_is_no_host_name_is_not_proposed(hosts, monkeypatch):
    monkeypatch.setattr(ssh, "is_host_name", lambda name: name != "c")
    hosts.expel("d", answers="yes\n")
    assert hosts.members() == "ab"


@pytest.mark.parametrize(("name", "is_safe"), [("web-1.example", True), ("-oProxyCommand=x", False), ("a b", False)])
def test_which_nicknames_are_safe_for_ssh(name, is_safe):
    assert ssh.is_host_name(name) == is_safe
    assert not ssh.is_host_name("192.0.2.4")


def test_a_name_leads_where_the_ssh_settings_and_the_resolver_say(monkeypatch):
    settings = SimpleNamespace(stdout="user root\nhostname real.example\nport 2222\n")
    monkeypatch.setattr(ssh.subprocess, "run", lambda *_, **__: settings)
    monkeypatch.setattr(ssh.socket, "getaddrinfo", lambda *_: [(0, 0, 0, "", ("192.0.2.4", 0))])
    assert ssh.servers_of("root@alias") == {("real.example", "2222"), ("192.0.2.4", "2222")}
    assert ssh.servers_of("$(id)") == {("$(id)", "22"), ("192.0.2.4", "22")}, "ssh never sees such a name"


def test_only_running_proven_hosts_with_a_nickname_of_their_own_are_candidates():
    expelled = peer("d")
    unfit = [peer("a", ourselves=True), peer("e", reachable=False), peer("f", proven=False), peer("g", nickname="d")]
    assert expulsion_plan.candidates(report("a", [peer("b"), expelled, *unfit]), expelled) == [peer("b")]
    assert expulsion_plan.candidates(report("a", [expelled]), expelled) == []


@pytest.mark.parametrize(
    ("address", "via", "is_proposed"),
    [
        ("at-b", "direct", True),
        ("1", "direct", False),
        ("2", "direct", False),
        ("at-d", "direct", False),
        ("at-d", "relay", True),
    ],
)
def test_each_address_of_the_expelled_host_is_suspect(address, via, is_proposed):
    addresses = {"typed": ["1"], "d": ["2"], "b": ["other", address]}
    proposed = expulsion_plan.proposed([peer("b")], expelled=peer("d", via=via), typed="typed", addresses=addresses)
    assert bool(proposed) == is_proposed


@pytest.mark.parametrize(
    ("own", "other", "is_excluded"),
    [
        ([NEW], peer("d", secrets=(), reachable=False, tunnel="none"), True),
        ([NEW], peer("b", secrets=(NEW.fingerprint(),)), True),
        ([NEW, OLD], peer("d", secrets=(), reachable=False, tunnel="none"), False),
        ([NEW], peer("d", secrets=(), reachable=False, tunnel="silent"), False),
        ([NEW], peer("d", secrets=(NEW.fingerprint(),), tunnel="none"), False),
        ([NEW], peer("c", secrets=()), False),
    ],
)
def test_when_a_host_has_excluded_the_expelled_one(own, other, is_excluded):
    peers = [peer("a", ourselves=True, secrets=tuple(secret.fingerprint() for secret in own)), other]
    assert expulsion_plan.is_excluded(NewSecret(NEW, frozenset()), peers, expelled=peer("d")) == is_excluded


def test_the_plan_names_all_that_is_lost():
    a, b, c, d = (name * 16 for name in NAMES)
    peers = [peer("a", ourselves=True), peer("b", via=d), peer("c", via=d), peer("d")]
    route = RouteStatus(network="192.168.7.0/24", gateways=("b", "c"), peers=(b, c), state="active")
    reports = [report("a", peers, routes=(route,)), report("b", [peer("b")])]
    assert list(expulsion_plan.lines(peer("d"), {a: "a", b: "root@b"}, reports)) == [
        "these hosts stay, and get a new secret: a, root@b",
        f"the host to expel is {expulsion_plan.name_of(peer('d'))}",
        f"these lose the mesh too, until you invite them again: {expulsion_plan.name_of(peer('c'))}",
        "they keep the old secret, and so stay connected to the expelled host",
        "the path between a and b loses its relay",
        "the route to 192.168.7.0/24 loses 1 of its 2 gateways",
    ]
