"""A Compose project claims all of its own names, so that none of them leads to another project."""

from types import SimpleNamespace

from weavemesh.containers.docker.names import aliases_of, project_names
from weavemesh.mesh.directory.model import PROJECT_LABEL, SERVICE_LABEL, SERVICES_LABEL


def test_a_project_claims_its_services_dependencies_and_aliases():
    labels = {PROJECT_LABEL: "shop", SERVICE_LABEL: "web", SERVICES_LABEL: "web, Queue"}
    labels["com.docker.compose.depends_on"] = "db:service_started:false"
    endpoints = {"mesh": {"Aliases": ["front", "shop-web-1"]}, "private": {"Aliases": ["inner"]}}
    config = SimpleNamespace(hostname="www", domainname="lan")
    web = SimpleNamespace(id="0" * 64, name="shop-web-1", labels=labels, endpoints=endpoints, config=config)
    assert aliases_of(web, ["mesh"]) == {"front", "www", "www.lan"}
    claimed = {"web", "queue", "db", "front", "inner", "www", "www.lan"}
    assert project_names([web], projects=["shop", "blog"]) == {"shop": claimed, "blog": set()}
