"""The same facts give the same description with any engine, and it outlasts a restart of the agent."""

from ipaddress import IPv4Address

import msgspec
import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.sample_agent import running_agent
from weavemesh.base import state_files
from weavemesh.containers.description.facts import Facts, Network, port_ranges
from weavemesh.containers.description.publish import describe, expect, publish
from weavemesh.mesh.directory import saved
from weavemesh.mesh.directory.model import Description, Entry, Neighbors, PublishedPort

ENTRY = Entry(IPv4Address("10.32.0.9"), "old", "container", labels={"given": "1"})
PORTS = (PublishedPort("udp", "0.0.0.0", 10000, 10000, 10001),)
WEB = Facts(id="id", name="web", idents=("net/id/eth0",), labels={"app": "web"}, networks=(Network("lan"),))


@pytest.mark.parametrize(
    ("facts", "is_ready"),
    [
        ({}, True),
        ({"health": "healthy"}, True),
        ({"health": "starting"}, False),
        ({"health": "unhealthy"}, False),
        ({"health": "healthy", "state": "paused"}, False),
        ({"state": "stopping"}, False),
    ],
)
def test_readiness(facts, is_ready):
    assert describe(replace(WEB, **facts), "engine").is_ready == is_ready


def test_only_ports_that_continue_on_both_sides_form_a_range():
    ports = [PublishedPort("tcp", "::", host_port, port) for host_port, port in ((82, 1), (81, 91), (80, 90))]
    other = PublishedPort("udp", "::", 83, 2)
    assert port_ranges([other, *ports]) == (PublishedPort("tcp", "::", 80, 90, 2), ports[0], other)


async def test_a_description_keeps_the_ports_of_the_start_and_the_name_and_labels_of_attach(tmp_path):
    async with running_agent(tmp_path) as agent:
        directory, changes = agent.host.directory, []
        started, attached = idents = "net/id/eth0", "attached/id/eth1"
        directory.put(started, ENTRY)
        directory.put(attached, replace(ENTRY, address=ENTRY.address + 1))
        expect(directory, started, Description("id", "engine", published=PORTS))
        assert not directory.own(started).is_described
        directory.own_changed.watch(lambda: changes.append(1))
        for _ in range(2):
            publish(directory, "engine", [replace(WEB, idents=idents)])
        entry, by_hand = map(directory.own, idents)
    assert (entry.name, entry.labels, entry.is_described) == ("web", {"app": "web"}, True)
    assert entry.description.published == PORTS and entry.description.joined_at
    assert (by_hand.name, by_hand.labels, by_hand.description.unfiltered) == ("old", {"given": "1"}, ("lan",))
    assert len(changes) == 1


@pytest.mark.parametrize(("program", "field"), [("docker", "docker"), ("podman", "engine")])
def test_all_but_the_neighbors_is_stored_where_the_last_release_reads_it(program, field):
    description = describe(replace(WEB, published=PORTS, hostname="www", member_labels=({"a": "b"},)), program)
    content = saved.encode({"web": replace(ENTRY, description=replace(description, neighbors=Neighbors()))})
    assert saved.decode(content) == {"web": replace(ENTRY, description=description)}
    assert state_files.NAMES.decode(content, dict)["web"][field]["aliases"] == ["www"]


@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        (
            {"docker": {"id": "id", "published": [["tcp", "::", 8080, 80]]}},
            Description(
                "id",
                "docker",
                published=(PublishedPort("tcp", "::", 8080, 80),),
                engine_forwards_ports=True,
                has_resolver=True,
            ),
        ),
        (
            {"engine": {"program": "podman", "project": "shop", "other_networks": ["lan"]}},
            Description("id", "podman", project="shop", unfiltered=("lan",)),
        ),
    ],
)
def test_the_details_of_earlier_releases_become_descriptions(stored, expected):
    content = state_files.NAMES.encode({"net/id/eth0": msgspec.to_builtins(ENTRY, enc_hook=int) | stored})
    assert saved.decode(content)["net/id/eth0"].description == expected
