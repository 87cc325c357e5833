"""No container takes over a name of another Compose project, of its engine's networks, or of the mesh file."""

import asyncio
from contextlib import asynccontextmanager

import dns.message
import pytest
from msgspec.structs import replace

from tests.toolkit.waiting import until
from tests.unit.weavemesh.sample_agent import UNIVERSE, running_agent
from weavemesh.containers.description.facts import Facts, Network
from weavemesh.containers.description.publish import expect, publish
from weavemesh.containers.dns import service_names
from weavemesh.containers.dns.service_names import ServiceNames
from weavemesh.containers.dns.signed import SignedDns
from weavemesh.containers.dns.wire import Question
from weavemesh.containers.dns.zone import Zone
from weavemesh.mesh.directory.model import PROJECT_LABEL, SERVICES_LABEL, Description, Entry

SHOP, BLOG, PLAIN, STARTING, SIGNED, OUTSIDER = (UNIVERSE[index] for index in range(10, 16))
BRIDGE = Network("bridge", resolves_names=True)


def container(name, *aliases, address=None, project="", labels=(), more=(), **facts):
    return Facts(
        id=f"id-{name}",
        name=name,
        idents=(str(address),) if address else (),
        labels={PROJECT_LABEL: project, **dict(labels)},
        networks=(Network("mesh", is_mesh=True, aliases=aliases), *more),
        **facts,
    )


CONTAINERS = {
    SHOP: container(
        "shop-1",
        *("web", "api", "pay.shop", "api.shop.example"),
        address=SHOP,
        project="shop",
        labels={SERVICES_LABEL: "db.example.com"},
        more=[BRIDGE],
    ),
    BLOG: container(
        "blog-1", *("web", "db", "cache", "feed", "wiki", "feed.blog", "blog.org"), address=BLOG, project="blog"
    ),
    PLAIN: container("queue", "example.net", "www.example.net", address=PLAIN),
    "never started": container("shop-2", "db", "queue", project="shop", state="stopped"),
    "outside the mesh": Facts(id="id-cache", name="cache", networks=(BRIDGE,)),
}
STOPPED = "mesh.internal."
"""The alias that keeps a client from asking its engine for the name."""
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
    (PLAIN, "feed.mesh.internal", [BLOG]),
    (STARTING, "db.mesh.internal", []),
    (SHOP, "api.mesh.internal", [SHOP]),
    (SHOP, "wiki.mesh.internal", [SIGNED]),
    (SHOP, "pay.shop.mesh.internal", [SIGNED]),
    (SHOP, "Git.Example.com", [SIGNED]),
    (SHOP, "gone.example.com", []),
]


@asynccontextmanager
async def described(path, **facts):
    """Yield the directory and the zone of a host that runs the CONTAINERS, which also have these facts."""
    async with running_agent(path) as agent:
        directory = agent.host.directory
        agent.host.mesh.publish()
        await until(lambda: directory.is_host("one"))
        for address in (SHOP, BLOG, PLAIN, STARTING):
            directory.put(str(address), Entry(address, "new", "container", is_described=False))
        publish(directory, "engine", [replace(known, **facts) for known in CONTAINERS.values()])
        zone = Zone(directory, services=ServiceNames(directory), domain="mesh.internal", mesh=lambda: (UNIVERSE,))
        names = dict.fromkeys(("api", "wiki", "pay.shop.mesh.internal", "git.example.com"), (str(SIGNED),))
        zone.signed = SignedDns(names=names | {"gone.example.com": ("gone",)}).within("mesh.internal")
        yield directory, zone


def question(name):
    return Question.of(dns.message.make_query(name, "A"))


def answer(zone, client, name):
    """Return the records of the response, or None if the query is forwarded."""
    response = zone.answer(dns.message.make_query(name, "A"), client)
    return response and [str(record) for rrset in response.answer for record in rrset]


@pytest.mark.parametrize("has_resolver", [True, False])
async def test_a_name_resolves_only_to_its_owner_even_while_that_is_stopped(tmp_path, has_resolver):
    async with described(tmp_path, has_resolver=has_resolver) as (_, zone):
        for source, name, expected in RESPONSES:
            assert zone.must_wait(question(name), source) == (source == STARTING)
            assert answer(zone, source, name) == [*map(str, expected)], (source, name)


async def test_a_first_query_waits_for_the_project(tmp_path, monkeypatch):
    monkeypatch.setattr(service_names, "DESCRIPTION_S", 600)
    monkeypatch.setattr(service_names, "UNDESCRIBED_S", 600)
    async with described(tmp_path) as (directory, zone):
        expect(directory, str(STARTING), Description("id-shop-3", "engine"))
        assert all(zone.must_wait(question(name), STARTING) for name in ("web", "db.one", "db.example.com"))
        assert not answer(zone, STARTING, "web.mesh.internal")
        containers = [*CONTAINERS.values(), container("shop-3", address=STARTING, project="shop")]
        asyncio.get_running_loop().call_soon(publish, directory, "engine", containers)
        await zone.wait(question("web"), STARTING)
        assert answer(zone, STARTING, "web.mesh.internal") == [str(SHOP)]


async def test_queries_do_not_wait_for_ever_for_labels_that_never_arrive(tmp_path, monkeypatch):
    monkeypatch.setattr(service_names, "UNDESCRIBED_S", 0)
    async with described(tmp_path) as (_, zone):
        assert not zone.must_wait(question("web"), STARTING)
        assert answer(zone, STARTING, "web.mesh.internal") == []


async def test_a_project_whose_containers_cannot_be_listed_gets_no_service_of_another(tmp_path, monkeypatch):
    monkeypatch.setattr(service_names, "RESTORED_S", 0)
    async with described(tmp_path) as (directory, zone):
        publish(directory, "other", [container("mail-1", "smtp", address=STARTING, project="mail")], is_complete=False)
        assert not zone.must_wait(question("db"), STARTING)
        assert answer(zone, STARTING, "db.mesh.internal") == []
        assert answer(zone, STARTING, "smtp.mesh.internal") == [str(STARTING)]
        assert answer(zone, STARTING, "blog-1.mesh.internal") == [str(BLOG)]
        assert answer(zone, STARTING, "blog-db.mesh.internal") == [str(BLOG)]
        assert answer(zone, SHOP, "db.mesh.internal") == [STOPPED], "one engine's projects leave those of another"


async def test_after_a_restart_a_project_waits_for_its_names(tmp_path, monkeypatch):
    monkeypatch.setattr(service_names, "RESTORED_S", 600)
    async with described(tmp_path) as (directory, zone):
        directory.set_description(str(SHOP), replace(directory.own(str(SHOP)).description, neighbors=None))
        assert zone.must_wait(question("feed"), SHOP) and not zone.must_wait(question("example.org"), SHOP)


async def test_a_container_without_an_adapter_has_the_project_of_its_labels(tmp_path):
    async with described(tmp_path) as (directory, zone):
        directory.put("attached", Entry(OUTSIDER, "shop-4", "container", labels={PROJECT_LABEL: "shop"}))
        assert answer(zone, OUTSIDER, "web.mesh.internal") == [str(SHOP)]
        assert answer(zone, OUTSIDER, "db.mesh.internal") == [STOPPED]


WITHOUT_NDOTS = [
    (SHOP, "db.one", []),
    (BLOG, "db.one", [BLOG]),
    (BLOG, "queue.one", [PLAIN]),
    (BLOG, "db.blog_default", [BLOG]),
    (SHOP, "feed.blog", [BLOG]),
    (BLOG, "pay.shop", [SIGNED]),
    (SHOP, "api.shop.example", [SHOP]),
    (BLOG, "blog.org", [BLOG]),
    (SHOP, "blog.org", None),
    (SHOP, "example.net", None),
    (SHOP, "www.example.net", None),
    (SHOP, "nobody.blog", None),
    (SHOP, "allowed.social", None),
    (OUTSIDER, "feed.blog", None),
]


async def test_a_client_without_ndots_gets_dotted_mesh_names_and_still_the_public_ones(tmp_path):
    async with described(tmp_path) as (directory, zone):
        directory.put("added", Entry(UNIVERSE[-1] + 9, "allowed.social", "custom"))
        for source, name, expected in WITHOUT_NDOTS:
            assert answer(zone, source, name) == (expected and [*map(str, expected)]), (source, name)


async def test_a_client_with_ndots_means_the_public_name_when_it_omits_the_domain(tmp_path):
    async with described(tmp_path, dns_options=("ndots:2",)) as (_, zone):
        assert answer(zone, SHOP, "feed.blog") is None


async def test_an_unhealthy_container_leaves_an_alias_without_a_project_too(tmp_path):
    async with described(tmp_path) as (directory, zone):
        for health, expected in (("healthy", [BLOG]), ("unhealthy", [BLOG, PLAIN])):
            one = container("one-1", "pool", address=BLOG, health=health)
            two = container("two-1", "pool", address=PLAIN, health="unhealthy")
            publish(directory, "engine", [CONTAINERS[SHOP], one, two])
            for client in (SHOP, OUTSIDER):
                assert sorted(answer(zone, client, "pool.mesh.internal")) == [*map(str, expected)]
