"""Tests the limits on matching other hosts' labels: the heaviest host is delayed first, and its pods are in no set."""

import asyncio
from ipaddress import IPv4Address, IPv4Network

import pytest

from tests.toolkit.policy_exchange import MESH
from tests.unit.weavemesh.directory_host import FAR, LIAR, LIARS_BLOCK, OTHER, Host
from weavemesh.linux.nftables.elements import address_of
from weavemesh.mesh.directory.model import Entry
from weavemesh.policy.enforce import peer_labels, profiles
from weavemesh.policy.enforce.peer_labels import PeerLabels
from weavemesh.policy.enforce.rules import PolicyRules
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import Policies

DB = Entry(IPv4Address("10.32.0.2"), "db", "container")
WEB = Entry(FAR, "web", "container", labels={"app": "web"})
SELECTORS = ["app=web", *(f"heavy,x!={number}" for number in range(200))]


def heavy(count, version="1"):
    """Return pods of the host LIAR that 200 selectors match."""
    return [Entry(LIARS_BLOCK[number], "x", "container", labels={"heavy": version}) for number in range(count)]


class Scene:
    def __init__(self, host, directory):
        self.host, self.rules = host, PolicyRules(is_enforced=True)
        self.labels = PeerLabels(directory, host.table, self.rules, wake=lambda: None)
        directory.users_changed.watch(self.labels.changed)
        self.rules.set_mesh((MESH,))
        self.rules.set_own({DB.address: DB})

    async def select(self, selectors):
        policies = read({"policies": {"a": {"for": "any", "in": [{"from": selectors}]}}}, is_local=True)
        if self.rules.set_policies(Policies(policies)):
            self.labels.restart()
        await self.labels.complete()

    async def in_sets(self):
        for _ in range(20):
            await self.labels.follow()
        table = self.rules.table()
        assert table is not None
        return {IPv4Address(address_of(element)) for group in table.groups.values() for element in group}


def play(folder, scenario):
    host = Host(folder)

    async def run(directory, _):
        scene = Scene(host, directory)
        await scene.select(SELECTORS)
        await scenario(scene)

    asyncio.run(host.run(run))


@pytest.fixture(autouse=True)
def no_time_passes(monkeypatch):
    for rate in ("WORK_PER_SECOND", "UNPROVEN_COSTLY_PER_SECOND"):
        monkeypatch.setattr(peer_labels, rate, 1e-6)
    monkeypatch.setattr(peer_labels, "RETRY_S", 0)


def test_a_host_that_needs_several_steps_meets_no_limit(tmp_path):
    async def scenario(scene):
        scene.host.say(LIAR, *heavy(60))
        assert len(await scene.in_sets()) == 60
        assert not scene.host.table.excess.problems()

    play(tmp_path, scenario)


def test_a_heavy_user_waits_with_its_changed_pods_closed(tmp_path, monkeypatch):
    # Without profiles, a change of the policies reads the hosts again, which no earlier use of the limit may delay.
    monkeypatch.setattr(profiles, "BYTES_MAX", 0)
    monkeypatch.setattr(peer_labels, "WORK_BURST", 100_000)
    monkeypatch.setattr(peer_labels, "UNPROVEN_COSTLY_BURST", 10**9)

    async def scenario(scene):
        kept, changed = (Entry(LIARS_BLOCK[n], "x", "container", labels={"app": "web"}) for n in (62, 63))
        for version in "0123456789":
            scene.host.say(LIAR, kept, changed, *heavy(60, version))
            await scene.in_sets()
        assert LIAR in scene.host.table.excess.problems()[0].peers
        scene.host.say(OTHER, WEB)
        scene.host.say(LIAR, kept, Entry(changed.address, "x", "container", labels={"app": "tool"}))
        assert await scene.in_sets() <= {WEB.address, kept.address}
        assert WEB.address in await scene.in_sets()
        await scene.select([*SELECTORS, "other"])
        assert await scene.in_sets() == {WEB.address, kept.address}

    play(tmp_path, scenario)


@pytest.mark.parametrize("has_common_donor", [False, True])
def test_no_host_is_blamed_if_all_use_the_limit_alike(tmp_path, monkeypatch, has_common_donor):
    monkeypatch.setattr(peer_labels, "COSTLY_BURST", 4000)
    monkeypatch.setattr(peer_labels, "COSTLY_PER_SECOND", 1e-6)
    blocks = {letter * 16: IPv4Network(f"10.32.{number}.0/24") for number, letter in enumerate("bcde", start=1)}

    async def scenario(scene):
        donors = dict.fromkeys(blocks, (OTHER,) if has_common_donor else ()) | {OTHER: ()}
        scene.host.table.set_ranges({peer: (block,) for peer, block in blocks.items()}, donors)
        for peer in blocks:
            scene.host.table.answered(peer)
        for version in "1234":
            for peer, block in blocks.items():
                scene.host.say(peer, Entry(block[1], "x", "container", labels={"heavy": version}))
            await scene.labels.follow()
        (problem,) = scene.host.table.excess.problems()
        assert not problem.peers

    play(tmp_path, scenario)


def test_costly_pods_wait_for_the_first_answer_of_their_tunnel(tmp_path, monkeypatch):
    monkeypatch.setattr(peer_labels, "UNPROVEN_COSTLY_BURST", 5000)

    async def scenario(scene):
        usual = Entry(LIARS_BLOCK[63], "x", "container", labels={"app": "web"})
        scene.host.say(LIAR, *heavy(60), usual)
        addresses = await scene.in_sets()
        assert usual.address in addresses and len(addresses) < 40
        later = Entry(LIARS_BLOCK[62], "y", "container", labels={"app": "web"})
        scene.host.say(LIAR, *heavy(60), usual, later)
        assert await scene.in_sets() == addresses | {later.address}
        scene.host.table.answered(LIAR)
        assert len(await scene.in_sets()) == 62

    play(tmp_path, scenario)


def test_elements_that_come_with_a_new_selector_count_against_the_limit(tmp_path, monkeypatch):
    monkeypatch.setattr(peer_labels, "ELEMENTS_MAX", 400)

    async def scenario(scene):
        await scene.select(SELECTORS[:2])
        scene.host.say(LIAR, *heavy(60))
        scene.host.say(OTHER, WEB)
        assert len(await scene.in_sets()) == 61
        await scene.select(SELECTORS[:20])
        assert await scene.in_sets() == {WEB.address}

    play(tmp_path, scenario)


@pytest.mark.parametrize("limit", ["ELEMENTS_MAX", "HOST_ELEMENTS_MAX"])
def test_the_sets_have_a_limited_size(tmp_path, monkeypatch, limit):
    monkeypatch.setattr(peer_labels, limit, 4000)

    async def scenario(scene):
        scene.host.say(LIAR, *heavy(60))
        await scene.in_sets()
        scene.host.say(OTHER, WEB)
        addresses = await scene.in_sets()
        assert WEB.address in addresses and len(addresses) <= 31
        assert LIAR in scene.host.table.excess.problems()[0].peers

    play(tmp_path, scenario)
