"""`apply` reads what `compose --policies` prints, and the policies connect exactly the members of each network."""

from ipaddress import IPv4Address, ip_network
from itertools import permutations

import msgspec
import pytest
import yaml
from hypothesis import example, given
from hypothesis import strategies as st
from msgspec.structs import replace

from weavemesh.access.admin.mesh_file import MeshFiles
from weavemesh.access.admin.revision import Content
from weavemesh.cli.compose import _policies
from weavemesh.containers.compose.host import Host
from weavemesh.containers.compose.override import override
from weavemesh.containers.compose.policies import network_labels, policies
from weavemesh.containers.compose.project import Network, Project, Service
from weavemesh.mesh.directory.model import PROJECT_LABEL, Entry, usable_labels
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.formats.read import read, selects_pods
from weavemesh.policy.model import DIRECTIONS, Policies

HOST = Host([ip_network("10.32.0.0/12")], "mesh.internal")
ADDRESS = IPv4Address("10.32.0.7")
PROJECTS = ["my_app", "my-app", "x", "x-", "x_", "no", "null", "1e3", "089", "any", "kind", "ports", "network-x"]
PROJECTS += ["x" * length for length in (128, 245, 253, 254, 400, 401)]
NETWORKS = [*PROJECTS, "default", "X", "_x", ".x", "x.", "internal", "x.internal", "x.internal.internal", "x.default"]
# Docker accepts any text as the name of a network.
NETWORKS += ["a b", "a,b", "a=b", "a/b", "a/", "a:b", "!a", "{{a}}/b", "a$$b", "büro", "网"]
project_names = st.sampled_from(PROJECTS) | st.from_regex(r"[a-z0-9][a-z0-9_-]{0,5}", fullmatch=True)
network_names = st.sampled_from(NETWORKS) | st.text("xX1._-", min_size=1, max_size=3) | st.text(min_size=1, max_size=4)


def project(name, *, own=(), shared=(), internal=True):
    """Return a project with one service in each network."""
    networks = {key: Network(name=f"{name}_{key}", internal=internal) for key in own}
    networks |= {f"shared{index}": Network(name=text, internal=internal) for index, text in enumerate(shared)}
    return Project(name, {f"s{index}": Service(networks={key: None}) for index, key in enumerate(networks)}, networks)


@st.composite
def projects(draw):
    names = st.sampled_from(draw(st.lists(network_names, min_size=1, max_size=4)))
    drawn = []
    for name in draw(st.lists(project_names, min_size=1, max_size=3, unique=True)):
        networks = {}
        for key in draw(st.lists(names, min_size=1, max_size=3, unique=True)):
            shared = draw(st.none() | names | st.just("weavemesh"))
            networks[key] = Network(shared or f"{name}_{key}", internal=draw(st.booleans()), external=bool(shared))
        members = draw(st.lists(st.lists(st.sampled_from([*networks]), min_size=1, max_size=2), min_size=1, max_size=3))
        services = {f"s{index}": Service(networks=dict.fromkeys(keys)) for index, keys in enumerate(members)}
        drawn.append(Project(name, services, networks))
    return drawn


def applied(texts):
    files = MeshFiles()
    for text in texts:
        files.add(text, name="policies.yaml")
    return files.content(peers={}, before=Content(), mesh=[]).policies


def containers(project):
    """Yield the endpoint of each service, its networks, and whether they are all internal."""
    written = yaml.load(override(project, project.services, HOST), yaml.BaseLoader)["services"]
    for name, service in project.services.items():
        labels = usable_labels({PROJECT_LABEL: project.name, **written[name]["labels"]})
        networks = {project.networks[k].name if project.is_shared(k) else (project.name, k) for k in service.networks}
        end = Endpoint(ADDRESS, Entry(ADDRESS, name, "container", labels=labels), is_mesh=True)
        yield end, networks, project.is_internal(service)


@given(projects())
@example([project("my_app", own=["default"]), project("my-app", own=["default"])])
@example([project("shop", own=["x", "x.internal"])])
@example([project("shop", shared=["x"]), project("blog", shared=["x.internal"])])
@example([project("network-x", own=["default", "internal"], shared=["x", "x.default"])])
def test_only_the_members_of_a_network_reach_each_other(projects):
    results = [_policies(one) for one in projects]
    documents = applied(text for _, (text,), *_ in results)
    assert documents == applied(["".join(text for _, (text,), *_ in results)])
    assert documents == applied(msgspec.json.encode(value).decode() for value, *_ in results)
    assert not any(map(selects_pods, documents.values())), "the policies of a project concern only containers"
    enforced = Policies(tuple(read(document, is_local=True)[0] for document in documents.values()))

    def reaches(client, server):
        server = replace(server, address=ADDRESS + 1, entry=replace(server.entry, address=ADDRESS + 1))
        return all(evaluate(enforced, client, server, "tcp", 80, way).allowed for way in DIRECTIONS)

    ends = [end for one in projects for end in containers(one)]
    for (client, ours, is_internal), (server, theirs, _) in permutations(ends, 2):
        assert reaches(client, server) == (bool(ours & theirs) or ("weavemesh" in theirs and not is_internal))
    stranger = Endpoint(ADDRESS, Entry(ADDRESS, "stranger", "container"), is_mesh=True)
    for end, networks, is_internal in ends:
        assert reaches(end, end), "replicas reach each other"
        assert reaches(stranger, end) == ("weavemesh" in networks)
        assert reaches(end, stranger) != is_internal


def test_no_two_things_get_the_same_name_or_label():
    every = [project(name, own=NETWORKS, shared=NETWORKS) for name in PROJECTS]
    names = {name for one in every for name in policies(one)}
    assert len(names) == len(PROJECTS) + 2 * len(NETWORKS) * (len(PROJECTS) + 1)
    assert len({frozenset(end.entry.labels) for end, _, _ in containers(every[0])}) == 2 * len(NETWORKS)
    assert applied([msgspec.json.encode({"policies": policies(every[0])}).decode()]).keys() == policies(every[0]).keys()


@pytest.mark.parametrize("name", ["back", "internal", "x.internal", "-x", "a..b", "089", "a/b"])
def test_released_names_and_labels_stay(name):
    shop = project("my-shop", own=[name], shared=["a.b"])
    own = f"my-shop.{name}"
    assert set(policies(shop)) == {"my-shop", own, f"{own}.internal", "network-a.b", "network-a.b.internal"}
    assert f"weavemesh.io/network.{name}" in network_labels(shop, shop.services["s0"])
    assert "weavemesh.io/shared-network.a.b" in network_labels(shop, shop.services["s1"])


def test_containers_with_the_labels_of_an_earlier_override_are_selected():
    written = policies(project("my_app", own=["Back_End"], internal=False))
    own = f"{PROJECT_LABEL}=my_app"
    assert [policy["for"] for policy in written.values()] == [own, f"{own},weavemesh.io/network.Back_End"]
