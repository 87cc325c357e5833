"""A new version of a document is read only where it differs, with the same result as reading all of it."""

import zlib
from collections import Counter
from ipaddress import IPv4Address, IPv4Network
from random import Random

import msgspec
import pytest

from tests.toolkit.simulator import each_seed
from tests.unit.weavemesh.directory_host import OTHER, OTHER_BLOCK, Host
from weavemesh.mesh.directory import document, versions
from weavemesh.mesh.directory.document import DocumentInvalid, Group
from weavemesh.mesh.directory.index import HostIndex, NameIndex
from weavemesh.mesh.directory.model import DEVICE_LABEL, Entry
from weavemesh.mesh.directory.versions import Versions

FIRST = int(OTHER_BLOCK[0])
KINDS = ["pod"] * 8 + ["host", "container", "custom", "stopped", "service", "project-name", "export-ipv4", "later"]


def pods(count, *, first=0):
    return [
        Entry(IPv4Address(FIRST + number), f"pod{number}", "pod", "shop", {"app": str(number)})
        for number in range(first, first + count)
    ]


def content_of(groups, rest=b""):
    return zlib.compress(msgspec.msgpack.encode(groups)) + rest


def random_group(rng):
    # Some addresses belong to another host, and some lie outside the mesh.
    addresses = rng.sample([*range(FIRST - 3, FIRST + 64), 1, 2], rng.choice([0, 1, 1, 1, 3]))
    members = tuple((address, rng.choice(["a", "B", "a.b", "c.a.b", str(address)])) for address in addresses)
    labels = {"app": rng.choice("xyz")}
    return Group(rng.choice(KINDS), rng.choice(["", "shop"]), labels, (), members, has_ipv6=rng.random() < 0.8)


def random_versions(rng, count):
    """Yield lists of groups, each of which differs a little from the one before."""
    groups = []
    for _ in range(count):
        groups = [group for group in groups if rng.random() > 0.2]
        for _ in range(rng.randrange(3)):
            is_copy = groups and rng.random() < 0.1
            groups.insert(rng.randint(0, len(groups)), rng.choice(groups) if is_copy else random_group(rng))
        yield groups


def answers(index):
    rows = {key: (index.has(key), [index.address(row) for row in index.rows(key)]) for key in index.keys()}  # noqa: SIM118
    return rows, index.count, index.containers, index.has_custom, index.has_exports


@each_seed(20)
def test_differences_give_the_same_weight_and_index_as_the_whole_document(seed):
    held, names, universe = Versions(), NameIndex(), IPv4Network("10.32.0.0/12")
    index = HostIndex((), (OTHER_BLOCK,), universe)
    names.set(OTHER, index)
    seen_keys = set()
    for groups in random_versions(Random(seed), 60):
        content = content_of(groups)
        assert held.assess(OTHER, content)[0] == document.weight(content)
        change = held.accept(OTHER, content)
        names.change(OTHER, index.change(added=change.added, removed=change.removed, universe=universe))
        assert answers(index) == answers(HostIndex(groups, (OTHER_BLOCK,), universe))
        seen_keys |= index.keys()
        assert {key for key in seen_keys if names.candidates(key)} >= index.keys()
    names.set(OTHER, None)
    assert not any(map(names.candidates, seen_keys))


@each_seed(10)
async def test_a_watcher_that_applies_the_changes_knows_the_users(tmp_path, seed):
    host = Host(tmp_path)
    known = []
    counts = Counter()

    async def scenario(directory, _):
        def follow(peer, change):
            counts[change is None] += 1
            if change is None:
                known[:] = directory.users(peer)
            else:
                removed = {entry.address for entry in change.removed}
                known[:] = [*(entry for entry in known if entry.address not in removed), *change.added]

        directory.users_changed.watch(follow)
        rng = Random(seed)
        for groups in random_versions(rng, 100):
            host.say_bytes(OTHER, b"garbage" if rng.random() < 0.03 else content_of(groups))
            assert sorted(map(repr, known)) == sorted(map(repr, directory.users(OTHER)))

    await host.run(scenario)
    assert counts[False] > 0


async def test_watchers_hear_only_of_what_has_changed(tmp_path):
    host = Host(tmp_path)

    async def scenario(directory, _):
        users, extras = [], []
        host.say(OTHER, *pods(20))
        directory.users_changed.watch(lambda _, change: users.append(change))
        directory.extras_changed.watch(extras.append)
        host.say(OTHER, *pods(20, first=1))
        (change,) = users
        assert [[entry.name for entry in entries] for entries in (change.added, change.removed)] == [
            ["pod20"],
            ["pod0"],
        ]
        assert not extras
        host.say(OTHER, *pods(20, first=1), policies=b"[]")
        assert (len(users), extras) == (1, [OTHER])

    await host.run(scenario)


def test_one_new_pod_is_decoded_once_and_costs_a_fraction_of_the_document(monkeypatch):
    held = Versions()
    first, second = (document.encode(pods(count))[0] for count in (250, 251))
    _, whole_us = held.assess(OTHER, first)
    held.accept(OTHER, first)
    calls = Counter()
    for name in ("split", "decode_group"):
        function = getattr(document, name)
        monkeypatch.setattr(document, name, lambda raw, n=name, f=function: calls.update([n]) or f(raw))
    _, change_us = held.assess(OTHER, second)
    held.accept(OTHER, second)
    assert calls == {"split": 2, "decode_group": 1}
    assert change_us < whole_us / 3


def test_small_steps_cannot_exceed_the_limits_on_a_document(monkeypatch):
    held = Versions()
    contents = [content_of(document.grouped(pods(count))) for count in (3, 4)]
    for limit in ("ENTRIES_MAX", "DETAILS_MAX"):
        with monkeypatch.context() as patch:
            patch.setattr(document, limit, 3)
            held.accept(OTHER, contents[0])
            with pytest.raises(DocumentInvalid, match="more than 3"):
                held.accept(OTHER, contents[1])


def test_an_assessed_version_that_gossip_refuses_changes_nothing(monkeypatch):
    monkeypatch.setattr(versions, "ASSESSED_BYTES_MAX", 1000)
    held = Versions()
    one, two, three = (document.encode(pods(count))[0] for count in (1, 2, 3))
    held.accept(OTHER, one)
    held.assess(OTHER, three)
    assert len(held.accept(OTHER, two).added) == 1
    for number in range(100):
        held.assess(f"sybil{number}", three)
    assert len(held._assessed) < 20


def test_a_device_is_not_counted_as_a_container():
    groups = [Group("container", "", labels, (), ((FIRST, "a"),)) for labels in ({}, {DEVICE_LABEL: "true"})]
    assert HostIndex(groups, (), IPv4Network("10.32.0.0/12")).containers == 1
