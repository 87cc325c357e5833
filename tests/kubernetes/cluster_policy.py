"""ClusterNetworkPolicy and its predecessors, which a cluster has only after their definitions are installed."""

from tests.kubernetes.cluster import Cluster
from tests.kubernetes.pod import apply


def install_kind(cluster: Cluster, kind: str = "ClusterNetworkPolicy", version: str = "v1alpha2") -> None:
    """Install a definition like the real one, but without the description of the fields."""
    plural = kind.lower().removesuffix("y") + "ies"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    definition = {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {
            "name": f"{plural}.policy.networking.k8s.io",
            "annotations": {"api-approved.kubernetes.io": "unapproved, this is a test"},
        },
        "spec": {
            "group": "policy.networking.k8s.io",
            "names": {"kind": kind, "listKind": f"{kind}List", "plural": plural, "singular": kind.lower()},
            "scope": "Cluster",
            "versions": [{"name": version, "served": True, "storage": True, "schema": schema}],
        },
    }
    apply(cluster, definition)
    cluster.kubectl("wait", "--for=condition=Established", "crd", "--all", "--timeout=100s")


def cluster_policy(name: str, spec: dict[str, object]) -> dict[str, object]:
    version = "policy.networking.k8s.io/v1alpha2"
    return {"apiVersion": version, "kind": "ClusterNetworkPolicy", "metadata": {"name": name}, "spec": spec}
