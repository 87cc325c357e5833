"""A Compose project claims all of its own names, so that none of them leads to another project."""

from msgspec.structs import replace

from weavemesh.containers.description.facts import Facts, Network
from weavemesh.containers.description.names import aliases_of, project_names
from weavemesh.mesh.directory.model import PROJECT_LABEL, SERVICE_LABEL, SERVICES_LABEL

MESH = Network("mesh", is_mesh=True, aliases=("front", "shop-web-1"))


def test_a_project_claims_its_services_dependencies_and_aliases():
    labels = {PROJECT_LABEL: "shop", SERVICE_LABEL: "web", SERVICES_LABEL: "web, Queue"}
    labels["com.docker.compose.depends_on"] = "db:service_started:false"
    networks = MESH, Network("private", aliases=("inner",))
    web = Facts(id="0" * 64, name="shop-web-1", labels=labels, networks=networks, hostname="www", domainname="lan")
    assert aliases_of(web, [MESH]) == {"front", "www", "www.lan"}
    outside = replace(web, labels={PROJECT_LABEL: "blog"}, networks=networks[1:])
    assert project_names([web, outside]) == {"shop": {"web", "queue", "db", "front", "inner", "www", "www.lan"}}


def test_the_project_of_a_pod_is_that_of_its_containers():
    members = ({"io.podman.compose.project": "Shop", SERVICE_LABEL: service} for service in ("web", "db"))
    pod = Facts(id="0" * 64, name="shop_pod", idents=("pod",), member_labels=tuple(members))
    assert project_names([pod]) == {"shop": {"web", "db"}}
