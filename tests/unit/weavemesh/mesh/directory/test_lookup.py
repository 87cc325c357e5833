"""Tests which addresses a name resolves to, including when other hosts publish false names."""

import asyncio
import json
import tracemalloc
from collections.abc import Callable
from ipaddress import IPv4Address, IPv4Network

import pytest

from gossip import PeerName
from tests.unit.weavemesh.directory_host import FAR, LIAR, LIARS_BLOCK, OTHER, Host
from weavemesh.mesh.connectivity.events import TunnelSilent
from weavemesh.mesh.connectivity.liveness import stopped_agents
from weavemesh.mesh.directory import document, lookup, name_list, presence, service
from weavemesh.mesh.directory.index import HostIndex, NameIndex, key_of
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.directory.requests import NamesQuery

OUTSIDE = IPv4Address("198.51.100.9")
LIARS = LIARS_BLOCK[1]
GHOSTS = [PeerName(f"ghost{number}") for number in range(60)]
"""Sybil hosts, each of which owns one address from the block of LIAR."""


class Mesh:
    """A mesh of host1, `OTHER` as host2.example.com, `LIAR`, and its `GHOSTS`. Only the ghosts are unproven."""

    def __init__(self, host, directory):
        self.host, self.directory, self.say = host, directory, host.say
        ghosts = {ghost: (IPv4Network(LIARS + 1 + number),) for number, ghost in enumerate(GHOSTS)}
        ranges = {**host.table.ranges, LIAR: (IPv4Network(LIARS),), **ghosts}
        first = host.table.own_name
        host.table.set_ranges(
            ranges, {first: (), OTHER: (first,), LIAR: (first,), **dict.fromkeys(GHOSTS, (first, LIAR))}
        )
        host.table.answered(LIAR)
        host.documents.reachable = (OTHER, LIAR, *GHOSTS)
        self.call({OTHER: "Host2.example.com", LIAR: "liar"})

    def call(self, nicknames):
        self.host.documents.members |= nicknames
        for peer in nicknames:
            self.host.table.changed(peer)
        self.host.table._call_watchers()

    def find(self, name):
        return sorted(entry.address for entry in self.directory.resolve(name))


Play = Callable[[Callable[[Mesh], None]], None]


@pytest.fixture
def play(tmp_path, monkeypatch):
    monkeypatch.setattr(presence, "START_GRACE_S", 0)
    monkeypatch.setattr(stopped_agents, "DOWN_AFTER_S", 0)

    def run(scenario):
        async def main(directory, _):
            mesh = Mesh(host, directory)
            host.table.answered(OTHER)
            scenario(mesh)

        host = Host(tmp_path)
        asyncio.run(host.run(main))

    return run


def test_a_custom_name_has_no_labels_and_an_excluded_host_no_name(play):
    def scenario(mesh):
        mesh.directory.put("db", Entry(IPv4Address("10.32.0.2"), "db", "container"))
        mesh.say(LIAR, Entry(LIARS, "alias", "custom", labels={"app": "web"}))
        assert not mesh.directory.users(LIAR) and not mesh.directory.user(LIARS)
        assert mesh.directory.is_host("liar")
        excluded = mesh.host.documents.core.peer(LIAR)
        excluded.is_member, mesh.host.documents.core.peer = False, {LIAR: excluded}.get
        assert not mesh.directory.is_host("liar")

    play(scenario)


def test_names_on_one_host(play):
    def scenario(mesh):
        mesh.say(OTHER, Entry(FAR, "DB", "container"), Entry(FAR + 1, "Host2.example.com", "host"))
        mesh.say(LIAR, *(Entry(LIARS, name, "container") for name in ("db", "mail.host2", "cache.shop")))
        assert mesh.find("db") == [FAR, LIARS]
        assert mesh.find("db.host2") == mesh.find(f"db.{OTHER}") == [FAR]
        assert mesh.find("host2") == mesh.find(OTHER) == mesh.find("host2.example.com") == [FAR + 1]
        assert mesh.find("cache.shop") == [LIARS]
        assert mesh.find("mail.host2") == mesh.find("db.host3") == []

    play(scenario)


def test_only_hosts_with_tunnels_can_share_the_name_of_a_host_with_a_tunnel(play):
    def scenario(mesh):
        mesh.say(OTHER, Entry(FAR, "db", "container"))
        mesh.call(dict.fromkeys(GHOSTS, "host2"))
        assert (mesh.find("db.host2"), mesh.directory.host_names.shared()) == ([FAR], {})
        mesh.call({LIAR: "host2"})
        assert (mesh.find("db.host2"), mesh.directory.host_names.shared()) == ([], {"host2": (OTHER, LIAR)})
        assert mesh.find(f"db.{OTHER}") == [FAR]

    play(scenario)


@pytest.mark.parametrize("state", ["running", "silent", "stopped"])
@pytest.mark.parametrize(
    "name",
    [
        *("db", "DB", "db.", "shop/db", "db.mesh.internal", "db.host2", "db.host2.example.com", f"db.{OTHER}"),
        *("host2", "host2.example.com", OTHER, "localhost", "my.localhost"),
    ],
)
def test_outside_address_never_answers_for_a_name_of_the_mesh(play, name, state):
    def scenario(mesh):
        db = Entry(FAR, "Db", "pod", "shop")
        mesh.host.say_bytes(
            OTHER, (document.encode([], stopped=[db]) if state == "stopped" else document.encode([db]))[0]
        )
        if state == "silent":
            mesh.host.probes.last_answer = 1.0
            mesh.host.probes.news.notify(TunnelSilent(PeerName(OTHER)))
            mesh.host.documents.reachable = (LIAR,)
            mesh.call({})
        mesh.say(LIAR, Entry(OUTSIDE, name, "custom"), Entry(OUTSIDE, "printer", "custom"))
        assert OUTSIDE not in mesh.find(name.lower()) + mesh.find(f"{name.lower()}.liar")
        assert [entry.name for _, entry in mesh.directory.entries(LIAR)] == ["printer"], "commands do not find it"
        assert mesh.find("printer") == mesh.find("printer.liar") == [OUTSIDE]
        assert mesh.find("db") == ([FAR] if state == "running" else [])

    play(scenario)


def test_a_nickname_does_not_lead_a_name_with_a_dot_outside(play):
    def scenario(mesh):
        mesh.say(OTHER, Entry(FAR, "web.shop", "container"))
        mesh.call({LIAR: "shop"})
        mesh.say(LIAR, Entry(OUTSIDE, "web", "custom"))
        assert OUTSIDE not in mesh.find("web.shop")

    play(scenario)


def test_outside_name_is_lost_only_to_hosts_that_own_their_address_and_exist(play):
    def scenario(mesh):
        mesh.say(OTHER, Entry(OUTSIDE, "printer", "custom"))
        mesh.say(LIAR, Entry(FAR, "printer", "container"), Entry(OUTSIDE + 1, "printer", "container"))
        assert mesh.find("printer") == [OUTSIDE]
        mesh.say(GHOSTS[0], Entry(LIARS + 1, "printer", "container"))
        mesh.call({GHOSTS[1]: "printer"})
        assert mesh.find("printer") == [LIARS + 1]
        mesh.host.documents.reachable = (OTHER,)
        mesh.call({})
        assert mesh.find("printer") == [OUTSIDE]

    play(scenario)


def test_stopped_container_of_this_host_keeps_its_name(play):
    def scenario(mesh):
        mesh.directory.put("net/a/eth0", Entry(IPv4Address("10.32.0.9"), "db", "container"))
        mesh.directory.hide("net/a/eth0")
        mesh.say(LIAR, Entry(OUTSIDE, "db", "custom"))
        assert mesh.find("db") == []
        mesh.directory._publish_document()
        assert [group.kind for group in document.groups(mesh.host.documents.published[-1])] == [document.STOPPED]
        mesh.directory.withdraw("net/a/eth0")
        assert mesh.find("db") == [OUTSIDE]

    play(scenario)


def test_names_follow_the_blocks_of_their_host(play):
    def scenario(mesh):
        mesh.say(LIAR, Entry(FAR, "db", "container"), Entry(LIARS, "db", "container"))
        assert mesh.find("db") == [LIARS]
        mesh.host.table.set_ranges({LIAR: (IPv4Network(FAR),)})
        assert (mesh.find("db"), mesh.directory.count(), mesh.directory.user(LIARS)) == ([FAR], 1, None)

    play(scenario)


@pytest.mark.parametrize("answered", [[], GHOSTS])
def test_invented_hosts_do_not_push_a_container_out_of_an_answer(play, answered):
    def scenario(mesh):
        honest = [FAR + number for number in range(40)]
        for number, ghost in enumerate(GHOSTS):
            mesh.say(ghost, *[Entry(LIARS + 1 + number, "db", "container")] * document.ENTRIES_MAX)
        for ghost in answered:
            mesh.host.table.answered(ghost)
        mesh.say(OTHER, *(Entry(address, "db", "container") for address in honest))
        found = mesh.find("db")
        assert found[:40] == honest
        assert len(found) == (lookup.ADDRESSES_MAX if answered else 40 + lookup.UNPROVEN_ADDRESSES_MAX)

    play(scenario)


def test_new_host_is_in_the_answer_before_its_tunnel_has_answered(play):
    def scenario(mesh):
        mesh.host.table.lineages.answered.remove(OTHER)
        for number, peer in enumerate((LIAR, *GHOSTS)):
            mesh.say(peer, *[Entry(LIARS + number, "db", "container")] * 200)
        mesh.say(OTHER, Entry(FAR, "db", "container"))
        assert FAR in mesh.find("db")

    play(scenario)


def test_invalid_documents_do_not_fill_the_log(play, caplog):
    def scenario(mesh):
        for ghost in GHOSTS * 10:
            mesh.host.say_bytes(ghost, b"garbage")
        mesh.host.say_bytes(OTHER, b"garbage")

    play(scenario)
    peers = [vars(record)["fields"]["peer"] for record in caplog.records if record.message == "peer-invalid"]
    assert len(peers) < 2 * service.INVALID_LINES_BURST and OTHER in peers


async def test_list_of_names_leaves_out_the_largest_host(tmp_path, monkeypatch):
    monkeypatch.setattr(name_list, "LIST_BYTES_MAX", 100_000)

    async def scenario(directory, _):
        Mesh(host, directory)
        host.say(LIAR, *[Entry(LIARS, "db", "container", labels={"long": "x" * 250})] * 1000)
        host.say(OTHER, Entry(FAR, "db", "container"), Entry(FAR, "alias", "custom"), Entry(FAR + 1, "web", "pod"))
        for called, expected in (((), {"db", "alias", "web"}), (("Alias.mesh.internal.",), {"db", "alias"})):
            listed = await name_list.list_names(directory, host.table, query=NamesQuery(called=called))
            assert {(it["peer"], it["name"]) for it in json.loads(listed)} == {(OTHER, name) for name in expected}
        assert host.table.excess.problems()[0].subject == "labels"

    host = Host(tmp_path)
    await host.run(scenario)


LARGE_RANGE = IPv4Network("10.32.0.0/12")


def names_of_hosts(count):
    """Return the grouped names and the blocks of so many hosts, each with 110 pods."""
    return {
        PeerName(f"host{number}"): (
            document.grouped([Entry(block[pod], f"pod-{number}-{pod}", "pod") for pod in range(110)]),
            (block,),
        )
        for number, block in zip(range(count), LARGE_RANGE.subnets(new_prefix=24), strict=False)
    }


def add_hosts(index, hosts):
    for peer, (groups, blocks) in hosts.items():
        index.set(peer, HostIndex(groups, blocks, LARGE_RANGE))


@pytest.mark.slow
def test_index_needs_few_bytes_for_a_name():
    hosts = names_of_hosts(300)
    index = NameIndex()
    tracemalloc.start()
    add_hosts(index, hosts)
    used = tracemalloc.get_traced_memory()[0]
    tracemalloc.stop()
    assert used < 26 * 110 * len(hosts)


def test_index_finds_names_and_forgets_them():
    hosts = names_of_hosts(10)
    index = NameIndex()
    add_hosts(index, hosts)
    assert "host7" in index.candidates(key_of("POD-7-9"))
    for peer in hosts:
        index.set(peer, None)
    assert not any(index._buckets)


def test_copied_nickname_adds_no_address_to_the_name_of_a_host(play):
    def scenario(mesh):
        mesh.say(OTHER, Entry(FAR, "Host2.example.com", "host"))
        mesh.say(GHOSTS[0], Entry(LIARS + 1, "host2", "host"))
        mesh.call({GHOSTS[0]: "host2"})
        assert mesh.find("host2") == [FAR]
        mesh.say(LIAR, Entry(LIARS, "host2", "host"), Entry(LIARS, OTHER, "container"))
        mesh.call({LIAR: "host2"})
        assert (mesh.find("host2"), mesh.find(OTHER)) == ([], [FAR])

    play(scenario)


def test_nickname_does_not_take_the_name_of_a_container(play):
    def scenario(mesh):
        mesh.say(OTHER, Entry(FAR, "db", "container"))
        mesh.call({LIAR: "db"})
        assert mesh.find("db") == [FAR]

    play(scenario)


def test_host_whose_nickname_is_the_name_of_its_peer_is_found(play):
    def scenario(mesh):
        mesh.say(OTHER, Entry(FAR, OTHER, "host"))
        mesh.call({OTHER: OTHER})
        assert mesh.find(OTHER) == [FAR]

    play(scenario)
