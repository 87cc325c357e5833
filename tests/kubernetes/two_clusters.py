"""Two clusters of kubeadm, each with n1 behind a 1:1 NAT, and n2 behind the shared NAT of another cloud."""

from contextlib import contextmanager

from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.pod import WEB_PORT, service, web
from tests.kubernetes.product import annotate_endpoints

SHOP = {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}


@contextmanager
def two_clusters():
    """Yield east and west, without a pod network. Each n1 has the annotation with its public address."""
    images = [project_image()]
    with (
        Cluster(2, name=cluster_name("east"), images=images, clouds=["one-to-one", "port-restricted"]) as east,
        Cluster(2, name=cluster_name("west"), images=images, clouds=["one-to-one", "symmetric"], beside=east) as west,
    ):
        for cluster in (east, west):
            annotate_endpoints(cluster)
        yield east, west


def shop():
    """Return the namespace shop, with the pods web and db on n2, and the Service db."""
    objects = [service("db")]
    for name in ("web", "db"):
        template = web(name, replicas=1, node="n2")["spec"]["template"]
        probe = {"httpGet": {"path": "/hostname", "port": WEB_PORT}, "periodSeconds": 1, "timeoutSeconds": 30}
        template["spec"]["containers"][0]["readinessProbe"] = probe | {"failureThreshold": 1}
        objects.append(
            template | {"apiVersion": "v1", "kind": "Pod", "metadata": template["metadata"] | {"name": name}}
        )
    return [SHOP, *(one | {"metadata": one["metadata"] | {"namespace": "shop"}} for one in objects)]


def set_ready(cluster, *, is_ready):
    """Let the readiness probe of the pod db succeed or fail."""
    names = ("/www/hidden", "/www/hostname")
    cluster.kubectl("-n", "shop", "exec", "db", "--", "mv", *(names if is_ready else reversed(names)))


def host_volume(name, *, node):
    """Return a PersistentVolume on a node, because the clusters have no provisioner."""
    on_node = {"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}
    spec = {
        "capacity": {"storage": "1Gi"},
        "accessModes": ["ReadWriteOnce"],
        "hostPath": {"path": f"/run/{name}", "type": "DirectoryOrCreate"},
        "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_node]}]}},
    }
    return {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec}
