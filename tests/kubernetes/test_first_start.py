"""A first start across two clouds says what each missing step of the recipe is. The tests run in order.

n1 and n3 have 1:1 NATs. n2 is behind a shared NAT, where no other node can dial it, and it creates the mesh.
"""

import re
import shlex

import pytest
import yaml

from tests.kubernetes.clouds import TWO_CLOUDS
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.product import NAMESPACE, Mesh
from tests.kubernetes.waiting import wait_until
from tests.toolkit.lab import LabError

pytestmark = [pytest.mark.root, pytest.mark.timeout(1500)]

EXCLUDED = "example.com/excluded"
WAIT_S = 400.0


@pytest.fixture(scope="module")
def mesh(_can_run):
    with Cluster(3, name=cluster_name(), images=[project_image()], clouds=TWO_CLOUDS) as cluster:
        cluster.kubectl("label", "node", "n1", "n3", f"{EXCLUDED}=yes")
        yield Mesh(cluster)


def install(mesh, *options):
    """Apply the manifest, with an affinity that keeps the agents off the labelled nodes."""
    objects = [*yaml.safe_load_all(Mesh(mesh.cluster, *options, secret=mesh.secret).manifest)]
    (agents,) = (one for one in objects if one and (one["kind"], one["metadata"]["name"]) == ("DaemonSet", "weavemesh"))
    terms = {"nodeSelectorTerms": [{"matchExpressions": [{"key": EXCLUDED, "operator": "DoesNotExist"}]}]}
    affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": terms}}
    agents["spec"]["template"]["spec"]["affinity"] = affinity
    mesh.cluster.apply(yaml.safe_dump_all(filter(None, objects)))


def wait_for_description(mesh, node, *texts):
    """Wait until `kubectl describe` of the node's agent has all the texts."""

    def has_texts():
        pod = mesh.agent_pod(node)
        description = pod and mesh.cluster.kubectl("-n", NAMESPACE, "describe", pod, check=False)
        return all(text in " ".join(description.split()) for text in texts)

    wait_until(has_texts, seconds=WAIT_S, what=f"{texts} in the description of the agent of {node}")


def wait_for_status(mesh, node, *codes, note=""):
    """Wait until the node has exactly these problems and this note. Returns the problems by their codes."""
    problems = {}

    def matches():
        try:
            status = mesh.status(node)
        except LabError:
            return False
        problems.clear()
        problems.update((problem["code"], problem) for problem in status["problems"])
        # The lab's nodes have no systemd, so they all have a note about the boot guard.
        notes = "".join(text for label, text in status["lines"] if label == "Note" and "boot guard" not in text)
        return problems.keys() == {*codes} and notes == note

    wait_until(matches, seconds=WAIT_S, what=f"the problems {codes} and the note {note!r} on {node}")
    return problems


def run_remedy(mesh, problem):
    (command,) = re.findall(r"`kubectl ([^`]*)`", problem["remedy"])
    return mesh.cluster.kubectl(*shlex.split(command))


def test_an_agent_that_cannot_reach_the_api_server_names_the_address_and_the_option(mesh):
    install(mesh)
    wait_for_description(mesh, "n2", f"no connection to {mesh.cluster.installer.api_service_ip}:443", "--api-server")


def test_excluded_nodes_are_a_note_and_pods_without_the_api_server_a_problem(mesh):
    install(mesh, f"--api-server={mesh.cluster.public_address('n1')}")
    note = "no agent runs on the nodes n1, n3, for which the DaemonSet has no pod"
    problems = wait_for_status(mesh, "n2", "api-server-unreachable", note=note)
    assert f"{mesh.cluster.nodes['n1'].address}:6443" in problems["api-server-unreachable"]["sentence"]


def test_a_node_that_cannot_reach_the_founder_is_reported_and_names_the_annotation(mesh):
    mesh.cluster.kubectl("label", "node", "n1", f"{EXCLUDED}-")
    wait_for_description(mesh, "n1", f"{mesh.cluster.nodes['n2'].address}:6783", "weavemesh.io/endpoint=ADDRESS")
    note = "no agent runs on the node n3, for which the DaemonSet has no pod"
    problems = wait_for_status(mesh, "n2", "api-server-unreachable", "node-without-agent", note=note)
    assert "weavemesh.io/endpoint=ADDRESS" in run_remedy(mesh, problems["node-without-agent"])


def test_one_annotation_forms_the_mesh_although_nobody_can_dial_the_founder(mesh):
    mesh.cluster.kubectl("annotate", "node", "n1", f"weavemesh.io/endpoint={mesh.cluster.public_address('n1')}")
    mesh.cluster.kubectl("label", "node", "n3", f"{EXCLUDED}-")
    mesh.wait()
    mesh.wait_for_peers(3)


def test_the_printed_remedy_lets_pods_reach_the_api_server(mesh):
    problems = wait_until(
        lambda: [problem for problem in mesh.status("n2")["problems"] if problem["code"] == "api-server-unreachable"],
        seconds=WAIT_S,
        what="the problem",
    )
    run_remedy(mesh, problems[0])
    mesh.wait_for_rollout()
    mesh.cluster.kubeadm.wait_for_dns()
    for node in mesh.cluster.nodes:
        wait_for_status(mesh, node)
