"""The table of published ports follows the descriptions of this host's containers."""

from ipaddress import IPv4Address
from math import inf

from tests.toolkit.waiting import until
from tests.unit.weavemesh.sample_agent import running_agent
from weavemesh.containers.podman import port_takeover
from weavemesh.containers.pods import portmap_rules
from weavemesh.linux import claims
from weavemesh.mesh.directory.model import Description, PublishedPort

ID = "ab" * 32
HTTP = PublishedPort("tcp", "0.0.0.0", 8080, 80)


async def test_a_port_belongs_to_its_newest_container_and_ends_with_the_address(tmp_path):
    async with running_agent(tmp_path) as agent:
        addresses, ports = agent.services["PodService"].addresses, agent.services["PublishedPorts"]
        agent.start(ports)

        async def add(name):
            address = await addresses.allocate(name, (), deadline_s=inf)
            addresses.publish(name, name, {})
            addresses.publish_ports(name, (HTTP,), container_id=name)
            return address.ipv4

        async def servers():
            await ports.wait_attempted()
            table = agent.host.kernel.tables.get(claims.PORTS.name)
            return table and [IPv4Address(value[:4]) for value in table.maps[0].elements.values()]

        assert await servers() is None
        old, new = await add("old"), await add("new")
        assert await servers() == [new]
        await until((agent.host.config.run_dir / "published/new").exists)
        await addresses.release("new")
        assert await servers() == [old]
        docker = Description("old", "docker", published=(HTTP,), engine_forwards_ports=True)
        agent.host.directory.set_description("old", docker)
        assert await servers() is None


def test_only_the_mesh_networks_rules_of_portmap_are_read():
    def rules(version, network, container_id, chain, address):
        comment = rf'-m comment --comment "dnat name: \"{network}\" id: \"{container_id}\""'
        listing = [f"-A CNI-HOSTPORT-DNAT -p tcp {comment} -m multiport --dports 8080,8081 -j {chain}"]
        listing += (f"-A {chain} -p tcp -m tcp --dport 80{n} -j DNAT --to-destination {address}:{n}" for n in (80, 81))
        return list(portmap_rules.parse(listing, version, "nft"))

    assert rules(4, "weavemesh-2", ID, "CNI-DN-1", "10.32.0.2") == []
    found = rules(4, "weavemesh", ID, "CNI-DN-1", "10.32.0.2") + rules(6, "weavemesh", ID, "CNI-DN-1", "[fd57::a20:2]")
    # While 0.7.0 is adjacent, the ports are taken over too.
    assert port_takeover.published(found) == (PublishedPort("tcp", "0.0.0.0", 8080, 80, 2),)
    assert port_takeover.published(found[1:]) == (PublishedPort("tcp", "::", 8080, 80, 2),)
