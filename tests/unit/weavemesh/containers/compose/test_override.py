"""What the override and the policies say about a project, as Compose describes it."""

from ipaddress import IPv4Address

import pytest
import yaml

from tests.toolkit.compose_projects import HOST, on, project, with_container
from weavemesh.base.errors import UserError
from weavemesh.containers.compose.override import ELSEWHERE, closed_networks, override
from weavemesh.containers.compose.policies import policies
from weavemesh.containers.compose.project import Project
from weavemesh.mesh.directory.model import PROJECT_LABEL, SERVICES_LABEL, Entry
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import DIRECTIONS, Policies

TRAEFIK = "traefik.docker.network"


def written(described, *here, host=HOST):
    text = override(described, here or described.services, host)
    return yaml.safe_load(text.replace("!override", ""))["services"]


def test_a_service_of_another_host_is_neither_started_nor_awaited():
    waits = {"db": {"condition": "service_healthy"}, "cache": {"condition": "service_started", "required": True}}
    described = project(
        web=on("default", depends_on=waits, links=["db:sql", "cache"]), db=on("default"), cache=on("default")
    )
    services = written(described, "web", "cache")
    assert (services["web"]["depends_on"], services["web"]["links"]) == ({"cache": waits["cache"]}, ["cache"])
    assert services["db"]["profiles"] == [ELSEWHERE] and "profiles" not in services["web"]
    assert services["db"]["networks"] == {"weavemesh-project": {"aliases": ["sql"]}}
    assert services["web"]["labels"][SERVICES_LABEL] == "cache,db,sql,web"


def test_a_service_with_a_network_mode_or_a_provider_is_left_alone():
    described = project(web=on("front"), probe={"network_mode": "service:web"}, cloud={"provider": {"type": "sql"}})
    assert list(written(described)) == ["web"]
    with pytest.raises(UserError, match="must run on one host"):
        described.check_placement(["probe"])
    with pytest.raises(UserError, match="write web"):
        described.check_placement(["wbe"])


def test_a_service_cannot_leave_the_image_that_it_builds_on():
    derived = on("front", build={"additional_contexts": {"parent": "service:base"}})
    with pytest.raises(UserError, match="the image of base"):
        project(base=on("front", build={}), derived=derived).check_placement(["derived"])


@pytest.mark.parametrize(
    ("service", "network"),
    [
        (on("edge"), "proxy"),
        (on("edge", labels={TRAEFIK: "misspelt"}), "proxy"),
        (on("default", labels={TRAEFIK: "shop_default"}), "shop_default"),
        (on("default", "fixed"), "shop_weavemesh-project"),
        (on("default", "fixed", labels={TRAEFIK: "shop_fixed"}), None),
        (on("default", use_api_socket=True), "shop_weavemesh-project"),
        (on("default", "edge"), None),
        (on("default"), None),
    ],
)
def test_traefik_is_told_the_network_where_the_mesh_adds_a_choice(service, network):
    assert written(project(web=service))["web"]["labels"].get(TRAEFIK) == network


@pytest.mark.parametrize(
    ("service", "host"),
    [
        (on("back", environment={"DOCKER_NETWORK": "shop_back"}), HOST),
        (on("back", volumes=[{"source": "/var/run/docker.sock"}]), HOST),
        (on("back", pre_start=[{"command": "migrate"}]), HOST),
        (on("back"), with_container("backup", network="shop_back")),
        (on("back", "edge"), HOST._replace(drivers={"proxy": "macvlan"})),
    ],
)
def test_a_bridge_stays_if_something_needs_it(service, host):
    assert "back" in written(project(web=service), host=host)["web"]["networks"]


def test_the_search_domains_of_the_host_apply_unless_a_service_has_its_own():
    described = project(web=on("default"), db=on("default", dns_search=["own.lan"]))
    services = written(described, host=HOST._replace(search=["home.lan"]))
    assert [service["dns_search"][1:] for service in services.values()] == [["home.lan"], ["own.lan"]]


def test_a_service_joins_one_network_of_the_mesh_and_keeps_those_with_settings():
    fixed = {"networks": {"default": {"ipv4_address": "172.30.0.9"}}}
    services = written(project(db=on("back"), api=on("back", "front", "edge"), old=on("all", "front"), fixed=fixed))
    assert services.pop("fixed")["networks"] == fixed["networks"] | {"weavemesh-project": {}}
    keys = {name: list(service["networks"]) for name, service in services.items()}
    assert keys == {"db": ["weavemesh-internal"], "api": ["edge", "weavemesh-project"], "old": ["all"]}


def test_an_external_network_that_is_internal_gives_no_route_to_the_outside():
    described = project(db=on("edge"), cache=on("edge", "back"), api=on("edge", "front"))
    services = written(described, host=HOST._replace(internal_networks={"proxy", "shop_front"}))
    added = {name: service["networks"].keys() - {"edge"} for name, service in services.items()}
    assert added == {"db": {"weavemesh-internal"}, "cache": {"weavemesh-internal"}, "api": {"weavemesh-project"}}


@pytest.mark.parametrize(("version", "keeps_front"), [("20.10.24+dfsg1", True), ("25.0.0", False)])
def test_a_bridge_stays_where_an_internal_one_would_become_the_gateway(version, keeps_front):
    host = HOST._replace(internal_networks={"proxy"}, docker_version=version)
    services = written(project(api=on("edge", "front"), web=on("back", "front"), db=on("edge", "back")), host=host)
    assert ("front" in services["api"]["networks"]) == keeps_front
    assert list(services["web"]["networks"]) == ["weavemesh-project"]
    assert list(services["db"]["networks"]) == ["edge", "weavemesh-internal"]


def test_an_alias_with_two_meanings_stays_local():
    def aliased(key, *aliases):
        return {"networks": {key: {"aliases": aliases}}}

    described = project(a=aliased("front", "db", "pool"), b=aliased("back", "db"), c=aliased("front", "pool"))
    assert described.aliases() == ({"a": ["pool"], "b": [], "c": ["pool"]}, ["db"])
    assert described.replaced_networks() == {"default"}


def test_texts_stay_texts_and_nothing_comes_from_the_environment():
    service = on("default", environment={"PASSWORD": "hunter2"}, dns_search=["a$b"], dns_opt=["ndots:5", "rotate"])
    described = project(**{"no": service, "1.10": service})
    assert "hunter2" not in override(described, ["no"], HOST)
    services = written(described)
    assert list(services) == ["no", "1.10"]
    assert (services["no"]["dns_search"], services["no"]["dns_opt"]) == (
        ["mesh.internal", "a$$b"],
        ["ndots:2", "rotate"],
    )


def test_only_services_that_share_a_network_connect():
    shop = project(web=on("front", "edge"), api=on("front", "back"), db=on("back"), public=on("all"))
    blog = project("blog", site=on("front"), proxy=on("edge"))
    ends = {}
    for described in (shop, blog):
        for name, service in written(described).items():
            address = IPv4Address("10.32.0.1") + len(ends)
            labels = service["labels"] | {PROJECT_LABEL: described.name}
            ends[name] = Endpoint(address, Entry(address, name, "container", labels=labels), is_mesh=True)
    assert policies(shop)["network-proxy"] == policies(blog)["network-proxy"]
    applied = Policies(read({"policies": policies(shop) | policies(blog)}, is_local=True))
    reached = {
        client: {
            server
            for server in ends.keys() - {client}
            if all(evaluate(applied, ends[client], ends[server], "tcp", 80, way).allowed for way in DIRECTIONS)
        }
        for client in ends
    }
    assert reached == {
        "web": {"api", "proxy", "public"},
        "api": {"web", "db", "public"},
        "db": {"api"},
        "public": set(),
        "site": {"public"},
        "proxy": {"web", "public"},
    }


def test_only_the_bridges_that_no_service_keeps_are_closed():
    described = project(web=on("front", "fixed"), proxy=on("default", use_api_socket=True), db=on("back"))
    assert closed_networks(described, HOST) == {"back": "shop_back", "front": "shop_front"}
    assert closed_networks(described, with_container("other", network="shop_front")) == {"back": "shop_back"}
    assert closed_networks(Project("shop"), HOST) == {"default": "shop_default"}
