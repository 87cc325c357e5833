"""Tests that the directory survives restarts, and trusts a host only for its own addresses and while it is up."""

import errno
from ipaddress import IPv4Address
from pathlib import Path
from random import Random

import pytest

from gossip import PeerName
from tests.toolkit.waiting import DEADLINE_S, until
from tests.unit.weavemesh.directory_host import FAR, LIAR, OTHER, ULA, Host
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import unwritable
from weavemesh.base.state_directory import StateDirectory
from weavemesh.base.types import HOST_IDENT
from weavemesh.mesh.connectivity.events import TunnelAlive, TunnelSilent
from weavemesh.mesh.connectivity.liveness import stopped_agents
from weavemesh.mesh.directory import document, presence
from weavemesh.mesh.directory.model import Entry, NamedPort, PodDetails, container_entry


@pytest.fixture
def host(tmp_path):
    return Host(tmp_path)


def names(directory):
    return sorted(entry.display_name for _, entry in directory.entries())


async def test_entries_survive_a_restart_and_ended_containers_do_not(host):
    async def first(directory, pool):
        for ident, display_name in (
            (HOST_IDENT, ""),
            ("net/a/eth0", "shop/web"),
            ("net/b/eth0", "db"),
            ("net/c/eth0", "end"),
        ):
            address = await pool.allocate(ident, deadline_s=DEADLINE_S)
            if display_name:
                directory.put(ident, container_entry(address, display_name, {"app": display_name}))
        await directory.durable()
        assert names(directory) == ["db", "end", "host1", "shop/web"]
        directory.hide("net/c/eth0")
        assert names(directory) == ["db", "host1", "shop/web"], "a stopped container"
        directory.put("net/c/eth0", container_entry(address, "end", {}))
        directory.withdraw("net/b/eth0")
        await pool.release("net/b/eth0")
        assert names(directory) == ["end", "host1", "shop/web"]
        # The agent crashes after this release, before the directory learns of it.
        await pool.release("net/c/eth0")

    async def second(directory, _):
        host.documents.published.clear()
        await until(lambda: names(directory) == ["host1", "shop/web"])
        (entry,) = directory.pods().values()
        assert (entry.kind, entry.namespace, entry.labels) == ("pod", "shop", {"app": "shop/web"})
        # A timer of the first directory may still publish its document.
        published = host.documents.published
        await until(lambda: {"host1", "web"} in [{entry.name for entry in document.decode(one)} for one in published])

    await host.run(first)
    await host.run(second)


async def test_host_is_believed_only_for_its_own_addresses(host):
    async def scenario(directory, _):
        printer = IPv4Address("192.0.2.7")
        host.say(OTHER, Entry(FAR, "web", "container"), Entry(FAR, "alias", "custom"), Entry(printer, "lp", "custom"))
        host.say(LIAR, Entry(FAR, "web", "container"), Entry(FAR, "trap", "custom"), Entry(printer, "x", "container"))
        assert names(directory) == ["alias", "lp", "web"]
        assert directory.at(FAR) == (OTHER, Entry(FAR, "web", "container"))
        assert directory.at(FAR) == directory.at(ULA[int(FAR)]) == (OTHER, Entry(FAR, "web", "container"))
        assert directory.at(printer) is None, "nobody owns it"
        host.say(OTHER)
        assert (names(directory), directory.at(FAR)) == ([], None)
        host.say_bytes(LIAR, b"garbage")
        assert names(directory) == []

    await host.run(scenario)


async def test_names_of_a_host_end_some_time_after_its_tunnel(host, monkeypatch):
    monkeypatch.setattr(presence, "START_GRACE_S", 600)
    alive = TunnelAlive(PeerName(OTHER), 0.001, is_first=True)

    async def scenario(directory, _):
        host.say(OTHER, Entry(FAR, "web", "container"))
        assert names(directory) == ["web"], "this agent has just started"
        monkeypatch.setattr(presence, "START_GRACE_S", 0)
        assert names(directory) == [], "it is neither reachable nor has its tunnel answered"
        host.documents.reachable = (OTHER,)
        host.table.notify()
        await until(lambda: names(directory) == ["web"])
        host.probes.news.notify(alive)
        host.probes.last_answer = 1.0
        host.documents.reachable = ()
        host.table.notify()
        await until(lambda: OTHER not in directory._presence._reachable)
        monkeypatch.setattr(stopped_agents, "DOWN_AFTER_S", 600)
        host.probes.news.notify(TunnelSilent(PeerName(OTHER)))
        assert names(directory) == ["web"], "its agent may be restarting"
        monkeypatch.setattr(stopped_agents, "DOWN_AFTER_S", 0)
        seen = []
        directory.changed.watch(lambda: seen.append(names(directory)))
        host.probes.news.notify(TunnelSilent(PeerName(OTHER)))
        await until(lambda: [] in seen)
        host.probes.news.notify(alive)
        assert names(directory) == ["web"]

    await host.run(scenario)


async def test_names_can_be_added_and_removed(host):
    async def first(directory, pool):
        address = await pool.allocate("net/a/eth0", deadline_s=DEADLINE_S)
        directory.put("net/a/eth0", Entry(address, "web", "container"))
        for name, custom in (("www", address), ("lp", IPv4Address("192.0.2.7")), ("lp", IPv4Address("192.0.2.8"))):
            await directory.add(Entry(custom, name, "custom"))
        for invalid in ("", "a b", "x" * 254):
            with pytest.raises(UserError, match="cannot be a name"):
                await directory.add(Entry(address, invalid, "custom"))
        with pytest.raises(UserError, match="not an address of this host"):
            await directory.add(Entry(FAR, "thief", "custom"))

    async def second(directory, _):
        assert names(directory) == ["lp", "lp", "web", "www"]
        await directory.remove("LP", IPv4Address("192.0.2.7"))
        await directory.remove("www", None)
        assert names(directory) == ["lp", "web"]
        with pytest.raises(UserError, match="no name 'web' was added"):
            await directory.remove("web", None)

    await host.run(first)
    await host.run(second)


async def test_labels_and_ports_come_from_kubernetes(host):
    async def scenario(directory, pool):
        port = NamedPort("http", "TCP", 80)
        details = [PodDetails("shop", name, {"app": name}, (port,)) for name in ("early", "late")]
        early = await pool.allocate("net/a/eth0", deadline_s=DEADLINE_S)
        directory.put("net/a/eth0", container_entry(early, "shop/early", {}))
        await directory.set_pods(details)
        late = await pool.allocate("net/b/eth0", deadline_s=DEADLINE_S)
        directory.put("net/b/eth0", container_entry(late, "shop/late", {}))
        for address, name in ((early, "early"), (late, "late")):
            found = directory.at(address)
            assert found is not None and found[1] == Entry(address, name, "pod", "shop", {"app": name}, (port,))

    await host.run(scenario)


async def test_a_full_disk_refuses_a_custom_name_but_not_the_details_of_pods(host, monkeypatch):
    """A full disk must not reject pod details, because a node's network policies are sent only after them."""

    def write(_folder, file, _content, **_):
        raise unwritable(Path(file.name), OSError(errno.ENOSPC, "full"))

    async def scenario(directory, pool):
        address = await pool.allocate("net/a/eth0", deadline_s=DEADLINE_S)
        monkeypatch.setattr(StateDirectory, "write", write)
        directory.put("net/a/eth0", container_entry(address, "shop/web", {}))
        await directory.set_pods([PodDetails("shop", "web", {"app": "web"}, ())])
        assert directory.own("net/a/eth0").labels == {"app": "web"}
        with pytest.raises(UserError) as refused:
            await directory.add(Entry(address, "www", "custom"))
        assert refused.value.is_disk_full and directory.resolve("www") == []

    await host.run(scenario)


async def test_a_pod_that_has_finished_is_withdrawn_although_kubernetes_keeps_its_object(host):
    async def scenario(directory, pool):
        address = await pool.allocate("net/a/eth0", deadline_s=DEADLINE_S)
        directory.put("net/a/eth0", container_entry(address, "shop/job", {}))
        for is_finished in (False, True, True):
            await directory.set_pods([PodDetails("shop", "job", {}, (), is_finished=is_finished)])
            assert (directory.at(address) is None) == is_finished

    await host.run(scenario)


async def test_changes_at_once_are_one_document(host):
    async def scenario(directory, pool):
        for n in range(20):
            address = await pool.allocate(f"net/{n}/eth0", deadline_s=DEADLINE_S)
            directory.put(f"net/{n}/eth0", Entry(address, f"web{n}", "container"))
        await until(lambda: any(len(document.decode(content)) == 20 for content in host.documents.published))
        assert len(host.documents.published) < 20

    await host.run(scenario)


async def test_host_with_too_many_names_publishes_the_first_ones(host, monkeypatch):
    monkeypatch.setattr(document, "DOCUMENT_BYTES_MAX", 1000)

    async def scenario(directory, _):
        rng = Random(1)
        for n in range(100):
            await directory.add(Entry(IPv4Address("192.0.2.0") + n, f"{rng.getrandbits(200):x}", "custom"))
        host.documents.published.clear()
        directory.publish_policies(b"")
        await until(lambda: host.documents.published)
        assert len(host.documents.published[-1]) <= 1000
        left_out = 100 - len(document.decode(host.documents.published[-1]))
        (problem,) = await directory.problems()
        assert 0 < left_out < 100 and problem.code == "too-many-names" and f"{left_out} names" in problem.sentence

    await host.run(scenario)
