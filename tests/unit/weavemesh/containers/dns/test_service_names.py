"""No container takes over a name of another Compose project, of Docker's networks, or of the mesh file."""

import dns.message

from tests.toolkit.waiting import until
from tests.unit.weavemesh.sample_agent import UNIVERSE, running_agent
from weavemesh.containers.dns.service_names import DockerClient, ServiceNames
from weavemesh.containers.dns.signed import SignedDns
from weavemesh.containers.dns.wire import Question
from weavemesh.containers.dns.zone import Zone
from weavemesh.mesh.directory.model import Description, Entry

SHOP, BLOG, PLAIN, STARTING, SIGNED, OUTSIDER = (UNIVERSE[index] for index in range(10, 16))
CONTAINERS = {
    SHOP: ("shop-1", Description("shop", "docker", "shop", ("web", "api", "pay.shop"), has_resolver=True)),
    BLOG: ("blog-1", Description("blog", "docker", "blog", ("web", "db", "cache", "feed", "wiki"), has_resolver=True)),
    PLAIN: ("queue", Description("plain", "docker", has_resolver=True)),
    STARTING: ("new", Description("new", "docker", has_resolver=True)),
}
STOPPED = "mesh.internal."
"""The alias that keeps a client from asking Docker for the name."""
RESPONSES = [
    (SHOP, "web.mesh.internal", [SHOP]),
    (BLOG, "web.mesh.internal", [BLOG]),
    (SHOP, "feed.mesh.internal", [BLOG]),
    (OUTSIDER, "db.mesh.internal", [BLOG]),
    (SHOP, "db.mesh.internal", [STOPPED]),
    (SHOP, "queue.mesh.internal", [STOPPED]),
    (SHOP, "db", []),
    (SHOP, "feed", [BLOG]),
    (SHOP, "db.example.com", []),
    (SHOP, "db.one.mesh.internal", [STOPPED]),
    (BLOG, "db.one.mesh.internal", [BLOG]),
    (SHOP, "cache.mesh.internal", []),
    (PLAIN, "web.mesh.internal", [BLOG]),
    (STARTING, "db.mesh.internal", []),
    (SHOP, "api.mesh.internal", [SHOP]),
    (SHOP, "wiki.mesh.internal", [SIGNED]),
    (SHOP, "pay.shop.mesh.internal", [SIGNED]),
    (SHOP, "Git.Example.com", [SIGNED]),
    (SHOP, "gone.example.com", []),
]


async def test_a_name_resolves_only_to_its_owner_even_while_that_is_stopped(tmp_path):
    async with running_agent(tmp_path) as agent:
        directory = agent.host.directory
        agent.host.mesh.publish()
        await until(lambda: directory.is_host("one"))
        directory.set_projects({"shop": frozenset({"db", "queue", "db.example.com"})})
        for address, (name, docker) in CONTAINERS.items():
            directory.put(name, Entry(address, name, "container", description=docker))
        services = ServiceNames(directory)
        client = DockerClient(
            private=[{"cache"}], siblings=[()], projects={"web": ["blog"]}, declared={"db.example.com"}
        )
        services.set_clients(dict.fromkeys(("shop", "blog", "plain"), client))
        zone = Zone(directory, services=services, domain="mesh.internal", mesh=lambda: (UNIVERSE,))
        names = dict.fromkeys(("api", "wiki", "pay.shop.mesh.internal", "git.example.com"), (str(SIGNED),))
        zone.signed = SignedDns(names=names | {"gone.example.com": ("gone",)}).within("mesh.internal")
        for source, name, expected in RESPONSES:
            query = dns.message.make_query(name, "A")
            assert zone.must_wait(Question.of(query), source) == (source == STARTING)
            records = [str(record) for rrset in zone.answer(query, source).answer for record in rrset]
            assert records == [*map(str, expected)], (source, name)
        directory.put("_docker/joining", Entry(OUTSIDER, "joining", "container"))
        assert services.awaits(OUTSIDER) and not services.resolve("db", OUTSIDER).entries
