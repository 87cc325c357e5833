"""Tests that a host's policies are enforced before a pod starts, and survive restarts."""

import asyncio
import json
import time
from contextlib import nullcontext
from types import SimpleNamespace

import msgspec
import pytest

from tests.toolkit import simloop
from tests.toolkit.waiting import DEADLINE_S, until
from tests.unit.weavemesh.directory_host import FAR, LIAR, OTHER, Host
from tests.unit.weavemesh.fake_kernel import FakeKernel
from tests.unit.weavemesh.sample_policy import PolicyParts
from weavemesh.base import state_files, supervision
from weavemesh.base.errors import UserError
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.linux import claims, ipvs
from weavemesh.linux.codes import NFTABLES_FAILED, PACKET_LOG_FAILED
from weavemesh.linux.nftables.rules import Table
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh.directory import document
from weavemesh.mesh.directory.model import Entry, NamedPort, PodDetails, container_entry, usable_labels
from weavemesh.policy import requests
from weavemesh.policy.enforce import enforcer
from weavemesh.policy.enforce.enforcer import NotEnforced
from weavemesh.policy.enforce.members import Progress
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.model import Pods, Policies
from weavemesh.policy.sources import LOCAL, Source

POD = "net/a/eth0"


class Rules(PolicyRules):
    """A fake `PolicyRules` that records its inputs."""

    numbers = None

    def __init__(self):
        self.is_enforced = True
        self.policies = Policies()
        self.pods = {}
        self.own = {}
        self.gated = {}
        self.gated_host = None
        self.count = 0

    @property
    def needs_pods(self):
        return bool(self.policies.policies)

    def set_policies(self, policies):
        self.policies = policies
        return True

    def pop_outdated_hosts(self):
        return set()

    def pop_resized_hosts(self):
        return {}

    def set_mesh(self, networks):
        self.networks = networks

    def set_pods(self, peer, pods, **_):
        self.pods[peer] = tuple(pods)
        return Progress()

    def change_pods(self, peer, changed, **_):
        kept = [pod for pod in self.pods.get(peer, ()) if int(pod.address) not in changed]
        return self.set_pods(peer, [*kept, *filter(None, changed.values())])

    def set_own(self, own, **_):
        self.own = own

    def set_own_host(self, host): ...

    def set_noisy(self, blocks): ...

    def set_resolvers(self, resolvers): ...

    def table(self, _counters):
        self.count += 1
        return Table(f"weavemesh-{self.count}", ()) if self.policies.policies else None


class Guard(NftTableGuard):
    """A fake table guard that lets the test decide when the kernel accepts the rules."""

    problems = ()

    def __init__(self):
        super().__init__(claims.POLICY, kernel=FakeKernel())
        self.declared = []
        self.answers = asyncio.Event()
        self.answers.set()

    def declare(self, table):
        self.declared.append(table)

    async def wait_applied(self):
        await self.answers.wait()

    async def wait_attempted(self):
        return not self.problems and await self.answers.wait()

    def applied_sets(self):
        return set() if self.answers.is_set() else None

    async def counted(self, _):
        return 0

    async def run(self): ...


class Running:
    """A running policy service and its components."""

    def __init__(self, host, directory, pool, group, kernel):
        self.group = group
        self.directory, self.pool = directory, pool
        self.rules, self.guard = Rules(), Guard()
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(enforcer, "PolicyRules", lambda **_: self.rules)
            patch.setattr(enforcer, "NftTableGuard", lambda *_, **__: self.guard)
            self.parts = PolicyParts(host, directory, pool, kernel=kernel)
        self.policy, self.sources, self.enforcer = self.parts.service, self.parts.sources, self.parts.enforcer

    async def apply(self, *documents):
        return (await self.policy.apply(requests.ApplyRequest(documents=documents))).policies

    async def delete(self, *names):
        await self.policy.delete(requests.DeleteRequest(names=names))

    async def set_cluster(self, objects, namespaces):
        await self.policy.set_cluster_policies(Source(objects, namespaces))

    async def selected(self):
        return (await self.policy.status())["policy"].pods

    async def problems(self):
        """Return the code and subject of each current problem."""
        return [(problem.code, problem.subject) for problem in await self.parts.problems()]

    async def add_pod(self, ident, display_name, labels):
        """Add a pod the way the CNI plugin does, and return its address."""
        address = await self.pool.allocate(ident, deadline_s=DEADLINE_S)
        self.directory.put(ident, container_entry(address, display_name, labels))
        await asyncio.gather(self.directory.durable(), self.enforcer.wait_for_pod(ident))
        return address


def play(host, scenario, *, has_old_rules=False, log=None):
    kernel = FakeKernel()
    kernel.open_packet_log = log or kernel.open_packet_log
    if has_old_rules:
        kernel.tables[claims.POLICY.name] = Table(claims.POLICY.name)

    async def run(directory, pool):
        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            agent = Running(host, directory, pool, group, kernel)
            await agent.enforcer.open()
            task = group.create_task(supervision.supervise(agent.sources.run, agent.enforcer.run))
            await agent.enforcer.ready()
            await scenario(agent)
            task.cancel()

    simloop.run(None, host.run(run))


def policy(name, *, namespace=None, **selected):
    """Return a NetworkPolicy that isolates pods with these labels."""
    return {
        "apiVersion": "networking.k8s.io/v1",
        "kind": "NetworkPolicy",
        "metadata": {"name": name} | ({"namespace": namespace} if namespace else {}),
        "spec": {"podSelector": {"matchLabels": selected}, "policyTypes": ["Ingress"]},
    }


def raw(*objects):
    return tuple(msgspec.Raw(json.dumps(document).encode()) for document in objects)


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


def test_without_policies_only_the_rules_of_an_earlier_agent_are_removed(host):
    async def scenario(agent):
        await agent.add_pod(POD, "web", {})
        host.say(OTHER, Entry(FAR, "db", "container"))
        await until(lambda: agent.guard.declared)
        assert set(agent.guard.declared) == {None}
        assert (agent.rules.pods, agent.rules.own) == ({}, {})

    play(host, scenario, has_old_rules=True)


def test_the_rules_of_an_earlier_agent_stay_until_the_labels_of_other_hosts_are_current(host, monkeypatch):
    async def scenario(agent):
        await asyncio.sleep(100 * enforcer.CURRENT_LABELS_CHECK_S)
        assert not agent.guard.declared
        host.documents.are_current = True
        await until(lambda: agent.guard.declared)

    monkeypatch.setattr(enforcer, "CURRENT_LABELS_S", DEADLINE_S)
    host.documents.members = {OTHER: "other"}
    host.documents.are_current = False
    host.say(OTHER, Entry(FAR, "db", "container"))
    play(host, scenario, has_old_rules=True)


def test_log_that_cannot_be_read_is_a_problem_only_with_policies(host):
    tried = []

    def taken(group):
        tried.append(group)
        raise UserError(f"another process has {group}", remedy="end it", code=PACKET_LOG_FAILED)

    async def scenario(agent):
        await agent.apply(policy("db"))
        await until(lambda: tried)
        assert await agent.problems() == [("packet-log-failed", "")]
        await agent.delete("db")
        assert not await agent.problems()

    play(host, scenario, log=taken)


def test_pod_starts_after_the_kernel_has_its_rules(host):
    async def scenario(agent):
        assert await agent.apply(policy("db", app="db")) == {"db": "created"}
        agent.guard.answers.clear()
        adding = agent.group.create_task(agent.add_pod(POD, "db", {"app": "db"}))
        await until(lambda: agent.rules.own)
        assert not adding.done()
        agent.guard.answers.set()
        address = await adding
        entry = agent.rules.own[address]
        assert entry is not None and entry.labels == {"app": "db"}
        assert await agent.selected() == 1
        agent.directory.withdraw(POD)
        await until(lambda: not agent.rules.own)

    play(host, scenario)


def test_pod_is_refused_if_the_kernel_does_not_take_its_rules(host, monkeypatch):
    monkeypatch.setattr(enforcer, "APPLY_S", 0.1)

    async def scenario(agent):
        await agent.apply(policy("db", app="db"))
        agent.guard.answers.clear()
        agent.guard.problems = (NFTABLES_FAILED("no nftables", remedy="load it"),)
        with pytest.raises(NotEnforced, match="no nftables; load it"):
            await agent.add_pod(POD, "db", {"app": "db"})
        await agent.add_pod("net/b/eth0", "free", {"app": "free"})
        with pytest.raises(UserError, match="not enforced"):
            await agent.apply(policy("web"))

    play(host, scenario)


def test_only_the_pods_whose_policies_the_kernel_refuses_are_cut_off(host, monkeypatch):
    monkeypatch.setattr(enforcer, "APPLY_S", 0.1)

    async def scenario(agent):
        await agent.apply(policy("db", app="db"))
        for name in ("db", "web", "free"):
            await agent.add_pod(f"net/{name}/eth0", name, {"app": name})
        assert agent.enforcer.can_protect_pods()
        agent.guard.answers.clear()
        agent.guard.problems = (NFTABLES_FAILED("no memory", remedy="free some"),)
        with pytest.raises(UserError, match="no memory, so web is cut off"):
            await agent.apply(policy("web", app="web"))
        assert agent.enforcer.unprotected == {"net/web/eth0"} and not agent.enforcer.can_protect_pods()
        agent.guard.problems = ()
        agent.guard.answers.set()
        agent.guard.attempted.notify()
        assert not agent.enforcer.unprotected and agent.enforcer.can_protect_pods()

    play(host, scenario)


def test_pod_is_refused_while_its_rules_cannot_be_compiled(host, monkeypatch):
    monkeypatch.setattr(supervision, "errors", supervision.InternalErrors())

    async def scenario(agent):
        await agent.apply(policy("db", app="db"))
        with monkeypatch.context() as patch:
            patch.setattr(agent.rules, "table", lambda: 1 / 0)
            with pytest.raises(NotEnforced):
                await agent.add_pod(POD, "db", {"app": "db"})
        await until(lambda: agent.enforcer.compiled.own)
        await agent.add_pod(POD, "db", {"app": "db"})

    play(host, scenario)


def test_agent_without_policies_leaves_the_kernel_alone(host):
    opened = []

    async def scenario(agent):
        await agent.add_pod(POD, "web", {})
        await agent.policy.serving()
        assert (agent.guard.declared, opened) == ([], [])
        await agent.apply(policy("db"))
        assert agent.guard.declared and opened

    play(host, scenario, log=lambda group: opened.append(group) or FakeKernel().open_packet_log(group))


def test_applied_policies_survive_a_restart(host):
    async def first(agent):
        assert await agent.apply(policy("db", app="db"), policy("web", app="web")) == {
            "db": "created",
            "web": "created",
        }
        assert await agent.apply(policy("db", app="db"), policy("web", app="www")) == {
            "db": "unchanged",
            "web": "configured",
        }
        with pytest.raises(UserError, match="already a policy db of another kind"):
            await agent.apply({"policies": {"db": {"for": "app=db", "in": "any"}}})
        with pytest.raises(UserError, match="no policy 'x' was applied"):
            await agent.delete("db", "x")

    async def second(agent):
        assert [applied.name for applied in agent.sources.by_source[LOCAL]] == ["db", "web"]
        assert [applied.name for applied in agent.rules.policies.policies] == ["db", "web"]
        await agent.delete("db", "web")
        assert agent.guard.declared[-1] is None

    async def third(agent):
        assert agent.sources.policies == Policies()

    for scenario in (first, second, third):
        play(host, scenario)


def test_invalid_policy_changes_nothing(host):
    async def scenario(agent):
        with pytest.raises(UserError, match="podselector"):
            await agent.apply(policy("db"), {**policy("web"), "spec": {"podselector": {}}})
        with pytest.raises(UserError, match="two policies with the name db"):
            await agent.apply(policy("db"), policy("db", app="db"))
        with pytest.raises(UserError, match="this is not a network policy"):
            await agent.apply({"kind": "List", "items": ["db"]})
        assert agent.sources.policies.policies == ()

    play(host, scenario)


def test_hosts_keep_their_place_while_their_tunnel_is_silent(host):
    async def scenario(agent):
        far = Entry(FAR, "web", "container", labels={"app": "web"})
        host.say(OTHER, far, Entry(FAR, "alias", "custom"))
        host.say(LIAR, far)
        await agent.apply(policy("db", app="db"))
        assert (agent.rules.pods[OTHER], agent.rules.pods[LIAR]) == ((far,), ())
        ranges = dict(host.table.ranges)
        host.table.set_ranges({**ranges, OTHER: (), LIAR: (*ranges[LIAR], *ranges[OTHER])})
        # The enforcer may pause between two hosts.
        await until(lambda: (agent.rules.pods[OTHER], agent.rules.pods[LIAR]) == ((), (far,)))

    play(host, scenario)


# -- Kubernetes ----------------------------------------------------------------------------------------


def test_pod_of_kubernetes_is_closed_until_its_labels_are_known(tmp_path, monkeypatch):
    monkeypatch.setattr(enforcer, "LABELS_S", 0.1)
    host = Host(tmp_path, is_node=True)

    async def scenario(agent):
        with pytest.raises(UserError, match="kubectl"):
            await agent.apply(policy("db"))
        await asyncio.sleep(2 * enforcer.INTERVAL_S)
        assert agent.guard.declared == [], "an earlier agent may have left rules, and the API server knows better"
        await agent.set_cluster(raw(policy("db", namespace="shop", app="db")), {"shop": {}})
        address = await agent.add_pod(POD, "shop/db", {})
        assert not agent.rules.own[address].is_described
        elsewhere = await agent.add_pod("net/b/eth0", "lab/db", {})
        assert not agent.rules.policies.undecided(agent.rules.own[elsewhere]), "no policy concerns its namespace"
        await agent.directory.set_pods([PodDetails("shop", "db", {"app": "db"}, ())])
        await until(lambda: (entry := agent.rules.own[address]) and entry.labels == {"app": "db"})

    async def restarted(agent):
        assert sorted(entry.display_name for entry in agent.rules.own.values() if entry) == ["lab/db", "shop/db"]
        assert agent.rules.policies.namespaces == {"shop": {}}

    play(host, scenario, has_old_rules=True)
    play(host, restarted)


def test_node_without_its_clusters_policies_attaches_no_pod(tmp_path, monkeypatch):
    monkeypatch.setattr(enforcer, "MESH_FILE_S", 0.0)
    host = Host(tmp_path, is_node=True)

    async def scenario(agent):
        with pytest.raises(enforcer.NotEnforced, match="API server"):
            await agent.add_pod(POD, "shop/db", {})
        await agent.set_cluster((), {})
        await agent.add_pod(POD, "shop/db", {})

    async def restarted(agent):
        await agent.add_pod("net/b/eth0", "shop/web", {})

    play(host, scenario)
    play(host, restarted)


@pytest.mark.parametrize("is_enforced", [True, False])
def test_with_ipvs_a_node_starts_no_selected_pod_and_stops_an_upgrade(tmp_path, monkeypatch, is_enforced):
    monkeypatch.setattr(ipvs, "carries_services", lambda: True)

    async def scenario(agent):
        agent.enforcer.is_enforced = is_enforced
        assert agent.enforcer.can_protect_pods() != is_enforced, "the cluster may have policies"
        await agent.set_cluster((), {"shop": {}})
        assert agent.enforcer.can_protect_pods() and not await agent.problems()
        await agent.directory.set_pods([PodDetails("shop", name, {"app": name}, ()) for name in ("db", "web")])
        await agent.set_cluster(raw(policy("db", namespace="shop", app="db")), {"shop": {}})
        assert agent.enforcer.can_protect_pods() != is_enforced
        assert await agent.problems() == [("kube-proxy-ipvs", "")]
        await agent.add_pod("net/b/eth0", "shop/web", {})
        with pytest.raises(NotEnforced, match="nftables or iptables mode") if is_enforced else nullcontext():
            await agent.add_pod(POD, "shop/db", {})

    play(Host(tmp_path, is_node=True), scenario)


def test_pod_waits_for_its_labels(tmp_path):
    host = Host(tmp_path, is_node=True)

    async def scenario(agent):
        await agent.set_cluster(raw(policy("db", namespace="shop", app="db")), {"shop": {}})
        adding = agent.group.create_task(agent.add_pod(POD, "shop/db", {}))
        await until(lambda: agent.directory.own(POD))
        await agent.directory.set_pods([PodDetails("shop", "db", {"app": "db"}, ())])
        entry = agent.rules.own[await adding]
        assert entry is not None and entry.labels == {"app": "db"}

    play(host, scenario)


def test_unreadable_policy_closes_its_namespace_and_is_a_problem(host):
    async def scenario(agent):
        bad = {**policy("bad", namespace="shop"), "spec": {"podSelector": 5}}
        await agent.set_cluster(raw(bad, policy("good", namespace="shop")), {"shop": {}})
        good, closed = agent.sources.policies.policies
        assert (good.name, closed.name) == ("shop/good", "shop/bad")
        assert (closed.subject, closed.ingress, closed.egress) == (Pods(namespace="shop"), (), ())
        assert await agent.problems() == [("policy-invalid", "kubernetes")]
        assert "shop/bad" in (await agent.parts.problems())[0].sentence

    play(host, scenario)


def test_full_disk_keeps_no_change_from_other_hosts(host, monkeypatch):
    def write(*_, **__):
        raise UserError("the disk is full", remedy="free some space")

    async def scenario(agent):
        with monkeypatch.context() as patch:
            patch.setattr(host.state, "write", write)
            (warning,) = (await agent.policy.apply(requests.ApplyRequest(documents=(policy("web"),)))).problems
            assert "not stored yet" in warning.sentence and warning in await agent.sources.problems()
            # These changes must succeed without a disk, or a Kubernetes node would never become ready.
            await agent.set_cluster((), {"shop": {}})
            await agent.apply(policy("db"))
            deleted = await agent.policy.delete(requests.DeleteRequest(names=("web",)))
            assert deleted.sentences == ("policy/web deleted", f"warning: {warning}")
        assert await agent.sources.save() == ()
        assert [applied.name for applied in agent.sources.by_source[LOCAL]] == ["db"]
        await until(lambda: host.documents.published and document.decode_policies(host.documents.published[-1]))

    play(host, scenario)


def test_hosts_publish_the_policies_that_were_applied_on_them(host):
    async def scenario(agent):
        await agent.apply(policy("db"))
        await until(lambda: host.documents.published and document.decode_policies(host.documents.published[-1]))
        assert json.loads(document.decode_policies(host.documents.published[-1])) == [policy("db")]
        await agent.delete("db")
        await until(lambda: not document.decode_policies(host.documents.published[-1]))

    play(host, scenario)


def test_many_labels_survive_a_restart_although_the_stored_files_split_them(tmp_path):
    host = Host(tmp_path, is_node=True)
    labels = {f"label{n}": "x" for n in range(100)} | {"role": "db"}
    ports = tuple(NamedPort(f"p{n}", "TCP", n) for n in range(1, 100))

    async def first(agent):
        await agent.set_cluster(raw(policy("db", namespace="shop", role="db")), {"shop": labels})
        await agent.directory.set_pods([PodDetails("shop", "db", labels, ports)])
        await agent.add_pod(POD, "shop/db", {})

    async def second(agent):
        assert await agent.selected() == 1 and agent.directory.pods()[POD].ports == ports
        assert agent.sources.policies.namespaces == {"shop": labels}
        pod = msgspec.msgpack.decode(host.state.read(state_files.NAMES) or b"")[POD]
        namespace = json.loads(host.state.read(state_files.POLICIES) or b"")["sources"]["kubernetes"]["namespaces"][
            "shop"
        ]
        assert len(pod["labels"]) == len(pod["ports"]) == len(namespace) == 64

    play(host, first)
    play(host, second)


def test_long_labels_are_told_apart(host):
    key, value = "k" * 400, "v" * 9000

    async def scenario(agent):
        await agent.apply(policy("db", **{key: value}))
        await agent.add_pod("net/b/eth0", "other", usable_labels({key: value + "v", key + "k": value}))
        assert await agent.selected() == 0
        await agent.add_pod(POD, "db", usable_labels({key: value}))
        assert await agent.selected() == 1

    play(host, scenario)


@pytest.mark.parametrize("is_from_first_release", [False, True])
def test_pod_with_the_name_of_its_namespace_is_selected(tmp_path, *, is_from_first_release):
    async def scenario(agent):
        await agent.set_cluster(raw(policy("all", namespace="redis")), {"redis": {}})
        address = await agent.pool.allocate(POD, deadline_s=DEADLINE_S)
        if is_from_first_release:
            agent.directory.put(POD, Entry(address, "redis", "container", uid="u1"))
        else:
            PodAddresses(agent.pool, agent.directory, agent.enforcer).publish(POD, "redis/redis", {})
        await agent.directory.set_pods([PodDetails("redis", "redis", {}, (), "u1")])
        assert await agent.selected() == 1

    play(Host(tmp_path, is_node=True), scenario)


def test_container_whose_labels_are_lost_is_closed_and_named(host, monkeypatch):
    async def scenario(agent):
        address = await agent.pool.allocate(POD, deadline_s=DEADLINE_S)
        PodAddresses(agent.pool, agent.directory, agent.enforcer).expect(POD, "db", address)
        await agent.apply(policy("db", app="db"))
        assert not agent.rules.own[address].is_described
        assert address in agent.enforcer.denials.undescribed
        # The clock stands still, and then jumps over the grace period.
        now = agent.enforcer._isolated_since[address]
        monkeypatch.setattr(enforcer, "time", SimpleNamespace(monotonic=lambda: now))
        assert not await agent.problems()
        now += 11
        assert await agent.problems() == [("labels-unknown", "")]
        monkeypatch.setattr(enforcer, "time", time)
        named = Entry(address, "db", "container", is_described=False)
        await until(lambda: any(named in document.decode(content) for content in host.documents.published))
        await agent.add_pod(POD, "db", {"app": "db"})
        assert not await agent.problems()

    play(host, scenario)


def test_pod_is_closed_until_the_labels_of_its_namespace_are_known(tmp_path):
    spec = {
        "tier": "Admin",
        "priority": 1,
        "subject": {"namespaces": {"matchLabels": {"team": "a"}}},
        "ingress": [{"action": "Deny", "from": [{"namespaces": {}}]}],
    }
    objects = raw({"kind": "ClusterNetworkPolicy", "metadata": {"name": "teams"}, "spec": spec})

    async def scenario(agent):
        await agent.directory.set_pods([PodDetails("new", "db", {}, ())])
        await agent.set_cluster(objects, {"default": {}})
        address = await agent.add_pod(POD, "new/db", {})
        assert agent.rules.policies.undecided(agent.rules.own[address])
        await agent.set_cluster(objects, {"default": {}, "new": {}})
        assert not agent.rules.policies.undecided(agent.rules.own[address])

    play(Host(tmp_path, is_node=True), scenario)


@pytest.mark.parametrize(
    ("newer", "reported"),
    [
        ({"when": "daytime"}, ("policy-invalid", "kubernetes")),
        ({"ingress": [{"when": "daytime"}]}, ("policy-unsupported", "shop/db")),
    ],
)
def test_policy_with_fields_of_a_newer_api_counts_and_is_a_problem(tmp_path, newer, reported):
    written = policy("db", namespace="shop")
    written["spec"] |= newer

    async def scenario(agent):
        await agent.set_cluster(raw(written), {"shop": {}})
        assert len(agent.rules.policies.policies) == 1
        (problem,) = await agent.parts.problems()
        assert (problem.code, problem.subject) == reported and "when`" in problem.sentence

    play(Host(tmp_path, is_node=True), scenario)
