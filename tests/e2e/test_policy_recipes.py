"""The policies in the guide do with real packets what the guide says."""

import json

import msgspec
import pytest

from tests.toolkit.node_agent import start_told_host
from tests.toolkit.policy_recipes import ALLOWED, DENIED, OUTSIDE, PODS, recipes
from tests.toolkit.told_cluster import SET_CLUSTER_POLICIES, SET_PODS, ClusterPoliciesRequest, PodsRequest
from weavemesh.base.request import Poll
from weavemesh.mesh.directory.model import PodDetails
from weavemesh.policy.requests import DENIALS

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

ANSWER_S = 10.0
"""For connections that are allowed."""


class World:
    """A host with all pods of the recipes: once as containers, and once as pods of Kubernetes."""

    def __init__(self, lab):
        self.host, outside = lab.machine("host"), lab.machine("outside")
        lab.wire(self.host, "eth0=192.0.2.1/24", outside, "eth0=192.0.2.2/24")
        self.host.ip("route", "add", "default", "via", "192.0.2.2")
        for address in OUTSIDE.values():
            outside.ip("address", "add", address, "dev", "lo")
        self.host.weavemesh("secret", "--write")
        start_told_host(self.host)
        self.api = self.host.agent
        self.containers = {name: self.host.add_container(name, labels) for name, (_, labels) in PODS.items()}
        self.pods = {name: self._add(name, namespace) for name, (namespace, _) in PODS.items()}
        details = [PodDetails(namespace, name, dict(labels), ()) for name, (namespace, labels) in PODS.items()]
        self.api.ask(SET_PODS, PodsRequest(pods=tuple(details)))

    def _add(self, name, namespace):
        pod = self.host.add_netns(f"pod-{name}")
        added = pod.cni("ADD", CNI_ARGS=f"IgnoreUnknown=1;K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={name}")
        pod.result = json.loads(added.stdout)
        return pod, [str(pod.ipv4)]

    def apply(self, recipe):
        """Only this recipe is in force then."""
        objects = [recipe.document] if recipe.is_for_kubernetes else []
        raw = tuple(msgspec.Raw(msgspec.json.encode(one)) for one in objects)
        self.api.ask(SET_CLUSTER_POLICIES, ClusterPoliciesRequest(objects=raw, namespaces={}))
        for policy in json.loads(self.host.weavemesh("policy", "list", "--json").stdout):
            if policy["source"] == "local":
                self.host.weavemesh("policy", "delete", policy["name"])
        if not recipe.is_for_kubernetes:
            self.host.apply_policy(json.dumps(recipe.document))


@pytest.fixture(scope="module")
def world(module_lab):
    return World(module_lab)


def is_reached(pod, address, protocol, port, seconds):
    """Whether the pod gets an answer."""
    if protocol == "icmp":
        return pod.answers(address, seconds=seconds)
    return pod.reaches(address, int(port), protocol=protocol, seconds=seconds)


@pytest.mark.parametrize("recipe", recipes(), ids=str)
def test_a_recipe_allows_and_denies_real_packets(world, recipe):
    world.apply(recipe)
    ends = world.pods if recipe.is_for_kubernetes else world.containers
    known = world.api.ask(DENIALS).known
    expected = set()
    for connection in (*ALLOWED[recipe.heading], *DENIED[recipe.heading]):
        client, _, server, what = connection.split()
        if client in OUTSIDE:
            continue  # the host refuses new connections from outside the mesh to pods anyway
        protocol, _, port = what.partition("/")
        (pod, (source, *_)), address = ends[client], OUTSIDE.get(server) or ends[server][1][0]
        is_allowed = connection in ALLOWED[recipe.heading]
        assert is_reached(pod, address, protocol, port, ANSWER_S if is_allowed else 0.1) == is_allowed, connection
        if not is_allowed:
            expected.add((source, address, protocol, int(port) if port else None))

    denied = set()
    while denied < expected:
        recent = world.api.ask(DENIALS, Poll(known=known, wait_s=30))
        denied |= {(one.client.address, one.server.address, one.protocol, one.port) for one in recent.denials}
        known = recent.known
    assert denied == expected
