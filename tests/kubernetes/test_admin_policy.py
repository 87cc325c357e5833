"""AdminNetworkPolicy and BaselineAdminNetworkPolicy are not enforced, and `status` says so."""

import json

import pytest

from tests.kubernetes.cluster_policy import cluster_policy, install_kind
from tests.kubernetes.pod import apply, delete, start_pods, unanswered, web
from tests.kubernetes.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.plain, pytest.mark.timeout(900)]

DENY = {"subject": {"namespaces": {}}, "ingress": [{"action": "Deny", "from": [{"namespaces": {}}]}]}
ADMIN, BASELINE = (
    {"apiVersion": "policy.networking.k8s.io/v1alpha1", "kind": kind, "metadata": {"name": name}, "spec": spec}
    for kind, name, spec in (
        ("AdminNetworkPolicy", "deny", DENY | {"priority": 10}),
        ("BaselineAdminNetworkPolicy", "default", DENY),
    )
)


def wait_until_named(mesh, *policies):
    names = ", ".join(f"{policy['kind']}/{policy['metadata']['name']}" for policy in policies)

    def named(node):
        problems = [problem for problem in mesh.status(node)["problems"] if problem["code"] == "admin-policy-ignored"]
        return "".join(problem["sentence"].rpartition(": ")[2] for problem in problems)

    wait_until(lambda: all(named(node) == names for node in mesh.cluster.nodes), what=f"the problem with {names!r}")


def test_the_problem_appears_with_the_permission_and_ends_with_its_remedy(mesh):
    cluster = mesh.cluster
    client, server, *_ = start_pods(cluster, web("web"))
    agents = [mesh.agent_pid(node) for node in cluster.nodes]

    def lacks_permission():
        return any(problem["code"] == "permission-missing" for problem in mesh.status("n1")["problems"])

    role = json.loads(cluster.kubectl("get", "clusterrole", "weavemesh", "-o", "json"))
    rules = [rule for rule in role["rules"] if "adminnetworkpolicies" not in rule["resources"]]
    cluster.kubectl("patch", "clusterrole", "weavemesh", "-p", json.dumps({"rules": rules}))
    install_kind(cluster, ADMIN["kind"], "v1alpha1")
    apply(cluster, ADMIN)
    wait_until(lacks_permission, what="the problem of the missing permission")

    mesh.install()
    wait_until_named(mesh, ADMIN)
    assert not mesh.status("n1")["ok"]
    assert unanswered([client], [server.address]) == []

    install_kind(cluster)
    apply(cluster, cluster_policy("deny", ADMIN["spec"] | {"tier": "Admin"}))
    wait_until(lambda: unanswered([client], [server.address]), what="the rewritten policy")
    install_kind(cluster, BASELINE["kind"], "v1alpha1")
    apply(cluster, BASELINE)
    wait_until_named(mesh, ADMIN, BASELINE)
    delete(cluster, ADMIN, BASELINE)
    wait_until_named(mesh)
    assert [mesh.agent_pid(node) for node in cluster.nodes] == agents
    delete(cluster, cluster_policy("deny", ADMIN["spec"] | {"tier": "Admin"}))
    wait_until(lambda: not unanswered([client], [server.address]), what="the end of the denial")


def test_a_policy_with_a_typing_mistake_closes_what_it_could_select(mesh):
    cluster = mesh.cluster
    client, server, *_ = start_pods(cluster, web("web"))
    install_kind(cluster)
    subject = {"namespaces": {"matchExpressions": [{"key": "team", "operator": "in", "values": ["a"]}]}}
    spec = DENY | {"tier": "Admin", "priority": 10, "subject": subject}
    apply(cluster, cluster_policy("misspelt", spec))
    wait_until(lambda: unanswered([client], [server.address]), what="the denial")
    (problem,) = (problem for problem in mesh.status("n1")["problems"] if problem["code"] == "policy-invalid")
    assert "write In," in problem["remedy"]
    subject["namespaces"]["matchExpressions"][0]["operator"] = "In"
    apply(cluster, cluster_policy("misspelt", spec))
    wait_until(lambda: not unanswered([client], [server.address]), what="the corrected policy")
    delete(cluster, cluster_policy("misspelt", spec))
