"""Following the directory's changes gives the same sets as reading all pods, and costs only what has changed."""

import asyncio
from collections import defaultdict
from ipaddress import IPv4Address
from random import Random

import pytest

from tests.toolkit import simloop
from tests.toolkit.policy_exchange import MESH
from tests.toolkit.simulator import each_seed
from tests.unit.weavemesh.directory_host import LIAR, LIARS_BLOCK, OTHER, OTHER_BLOCK, OWN_BLOCK, Host
from weavemesh.linux.nftables.elements import address_of
from weavemesh.mesh.directory.model import Entry, NamedPort, UsersChange
from weavemesh.policy.enforce import members, peer_labels, pending_changes
from weavemesh.policy.enforce.peer_labels import PeerLabels
from weavemesh.policy.enforce.pending_changes import PendingChanges
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.model import Pods, Policies, Policy, PortName, Rule
from weavemesh.policy.selector import Selector

DB = Entry(OWN_BLOCK[2], "db", "container")
SELECTORS = ["app=a", "app in (a, b)", "app!=c", *(f"costly,x!={number}" for number in range(33))]
PEERS = tuple(Pods(Selector.parse(text), "") for text in SELECTORS)
POLICIES = Policies((Policy("all", Pods(namespace=""), (Rule("deny", PEERS, (PortName("http"),)),), tier="admin"),))
ADDRESSES = [block[number] for block in (OTHER_BLOCK, LIARS_BLOCK) for number in range(6)]
LIMITS = {
    "none": [],
    "steps": [(peer_labels, "STEP_WORK_MAX", 5), (peer_labels, "ROUND_WORK_MAX", 5)],
    "work": [(peer_labels, "STEP_WORK_MAX", 20), (peer_labels, "WORK_BURST", 100), (members, "USUAL_HOST_ELEMENTS", 9)],
    "costly pods": [(peer_labels, "STEP_WORK_MAX", 20), (peer_labels, "UNPROVEN_COSTLY_BURST", 40)],
    "elements": [(peer_labels, "ELEMENTS_MAX", 80)],
    "elements of a host": [(peer_labels, "STEP_WORK_MAX", 20), (peer_labels, "HOST_ELEMENTS_MAX", 40)],
    "pending changes": [(pending_changes, "SIZE_MAX", 5)],
}


def new_rules():
    rules = PolicyRules(is_enforced=True)
    rules.set_mesh((MESH,))
    rules.set_policies(POLICIES)
    rules.set_own({DB.address: DB})
    return rules


def elements_by_address(table):
    elements = defaultdict(list)
    for group in table.groups.values():
        for element in group:
            elements[address_of(element)].append(element)
    return elements


def generation(table):
    return next(chain for chain in table.chains if chain.name == "allowed-in")


class Scene:
    def __init__(self, host, directory):
        self.host = host
        self.directory = directory
        self.rules = new_rules()
        self.labels = PeerLabels(directory, host.table, self.rules, wake=self._wake)
        self.is_woken = False
        directory.users_changed.watch(self.labels.changed)
        self.pods = {OTHER: {}, LIAR: {}}
        self.table = self.rules.table()

    def _wake(self):
        self.is_woken = True

    def publish(self, peer):
        self.host.say(peer, *self.pods[peer].values())

    def change_a_pod(self, random, *, may_be_costly=True):
        peer = random.choice([OTHER, LIAR])
        address = random.choice(ADDRESSES)
        labels = {"app": random.choice("abc")}
        if may_be_costly and random.random() < 0.2:
            labels["costly"] = ""
        ports = (NamedPort("http", "TCP", random.choice([80, 8080])),)
        if random.random() < 0.3:
            self.pods[peer].pop(address, None)
        else:
            is_described = random.random() < 0.9
            name = random.choice("xy")
            self.pods[peer][address] = Entry(address, name, "container", "", labels, ports, is_described=is_described)
        self.publish(peer)

    def move_the_blocks(self, random):
        ranges = {self.host.table.own_name: (OWN_BLOCK,)}
        for block in (OTHER_BLOCK, LIARS_BLOCK):
            owner = random.choice([OTHER, LIAR])
            ranges[owner] = (*ranges.get(owner, ()), block)
        self.host.table.set_ranges(ranges)

    async def follow(self):
        """Update the table, and check that open connections are judged again if an element has left it."""
        await self.labels.follow()
        await self.labels.complete()
        before = self.table
        self.table = self.rules.table()
        if not set().union(*before.groups.values()) <= set().union(*self.table.groups.values()):
            assert generation(self.table) != generation(before)
        return elements_by_address(self.table)

    async def catch_up(self):
        for _ in ADDRESSES:
            await asyncio.sleep(100)
            await self.labels.follow()
        return await self.follow()

    def expected(self):
        rules = new_rules()
        for peer in self.directory.hosts():
            rules.set_pods(peer, self.directory.users(peer))
        return elements_by_address(rules.table())


def play(folder, scenario):
    host = Host(folder)

    async def run(directory, _):
        scene = Scene(host, directory)
        scene.labels.restart()
        await scene.labels.complete()
        await scenario(scene)

    simloop.run(None, host.run(run))


@each_seed(25, quick=1)
@pytest.mark.parametrize("limit", LIMITS)
def test_changes_give_the_sets_of_a_full_computation_and_limits_only_delay_whole_pods(
    tmp_path, monkeypatch, limit, seed
):
    for setting in LIMITS[limit]:
        monkeypatch.setattr(*setting)
    random = Random(seed)

    async def scenario(scene):
        first_ranges = scene.host.table.ranges
        for _ in range(20):
            for _ in range(random.randrange(1, 6)):
                scene.change_a_pod(random)
                if random.random() < 0.1:
                    scene.move_the_blocks(random)
                if random.random() < 0.2:
                    await scene.follow()
            # The directory learns of moved blocks a little later.
            await asyncio.sleep(0.2)
            actual = await scene.follow()
            expected = scene.expected()
            assert actual == {address: expected.get(address) for address in actual}
            if limit in ("none", "pending changes"):
                assert actual == expected
            elif "elements" not in limit and random.random() < 0.5:
                assert await scene.catch_up() == expected, "the pods that a rate limit has delayed arrive"
        for peer, pods in scene.pods.items():
            for address in [address for address, pod in pods.items() if "costly" in pod.labels]:
                del pods[address]
                scene.publish(peer)
        scene.host.table.set_ranges(first_ranges)
        scene.pods[OTHER][ADDRESSES[0]] = Entry(ADDRESSES[0], "x", "container")
        scene.publish(OTHER)
        assert await scene.catch_up() == scene.expected() != {}, "pods arrive once the sets have room"

    play(tmp_path, scenario)


def test_a_change_reads_no_other_pod(tmp_path, monkeypatch):
    async def scenario(scene):
        pods = [Entry(address, "x", "container", "", {"app": "a"}) for address in ADDRESSES[:3]]
        scene.host.say(OTHER, *pods[:2])
        await asyncio.sleep(1)
        await scene.follow()
        monkeypatch.setattr(scene.directory, "users", None)
        scene.host.say(OTHER, *pods[1:])
        assert (await scene.follow()).keys() == {int(pod.address) for pod in pods[1:]}

    play(tmp_path, scenario)


def test_a_quiet_mesh_is_followed_at_once_and_a_busy_one_in_few_prompt_updates(tmp_path, monkeypatch):
    monkeypatch.setattr(peer_labels, "CHANGES_BURST", 4)

    async def scenario(scene):
        clock = asyncio.get_running_loop().time
        delays_s = []
        updates = 0

        async def change_for_two_seconds(rate):
            nonlocal updates
            unapplied = []
            for number in range(2 * rate):
                scene.labels.changed([OTHER, LIAR][number % 2], UsersChange((), (DB,)))
                unapplied.append(clock())
                if scene.is_woken:
                    scene.is_woken = False
                    await scene.labels.follow()
                    updates += 1
                    delays_s.append(clock() - unapplied[0])
                    unapplied.clear()
                await asyncio.sleep(1 / rate)

        await change_for_two_seconds(3)
        assert (updates, max(delays_s)) == (6, 0)
        await change_for_two_seconds(100)
        assert 6 + 7 <= updates <= 6 + 20
        assert max(delays_s) < 0.3

    play(tmp_path, scenario)


def test_the_rate_limit_allows_100_new_pods_a_second_unless_they_are_costly():
    selectors = tuple(Pods(Selector.parse(f"x!={number}"), "") for number in range(members.USUAL_SETS_MAX))
    rules = PolicyRules(is_enforced=True)
    rules.set_policies(Policies((Policy("all", Pods(), (Rule(peers=selectors),)),)))
    pod = Entry(ADDRESSES[0], "x", "container", "", dict.fromkeys("abcdefghijklmnop", ""))
    progress = rules.change_pods(OTHER, {int(pod.address): pod})
    assert progress.elements == members.USUAL_SETS_MAX and not progress.costly_work
    assert 100 * progress.work <= peer_labels.WORK_PER_SECOND


def test_small_changes_of_a_host_with_very_many_elements_are_charged():
    rules = new_rules()
    pods = [Entry(IPv4Address("10.33.0.0") + number, "x", "container", "", {"costly": ""}) for number in range(400)]
    rules.set_pods(OTHER, pods)
    assert rules.change_pods(OTHER, {int(pods[0].address): None}).work > 1000
    progress = rules.change_pods(OTHER, {int(pods[1].address): None}, work_max=0)
    assert (progress.elements, progress.left) == (0, "any")


def test_only_the_host_with_the_most_pending_changes_is_read_again(monkeypatch):
    monkeypatch.setattr(pending_changes, "SIZE_MAX", 10)
    pending = PendingChanges()
    pending.add(OTHER, UsersChange((DB,), ()))
    for address in ADDRESSES:
        pending.add(LIAR, UsersChange((Entry(address, "x", "container"),), ()))
    assert pending.pop(LIAR) is None
    assert pending.pop(OTHER) == {int(DB.address): DB}
    assert not pending.hosts


@pytest.mark.parametrize("is_read_whole", [False, True])
def test_blocks_that_move_and_return_before_the_directory_is_told_leave_no_trace(tmp_path, is_read_whole):
    async def scenario(scene):
        stopped, running = (Entry(address, "x", "container", labels={"app": "a"}) for address in ADDRESSES[:2])
        scene.host.say(OTHER, stopped, running)
        scene.host.say(LIAR, Entry(running.address, "x", "container", labels={"app": "b"}))
        await asyncio.sleep(1)
        await scene.follow()
        ranges = scene.host.table.ranges
        scene.host.table.set_ranges({**ranges, OTHER: (LIARS_BLOCK,), LIAR: (OTHER_BLOCK,)})
        if is_read_whole:
            scene.rules.set_pods(LIAR, scene.directory.users(LIAR))
        else:
            scene.host.say(OTHER, running)
        scene.host.table.set_ranges(ranges)
        await asyncio.sleep(1)
        assert await scene.follow() == scene.expected()

    play(tmp_path, scenario)
