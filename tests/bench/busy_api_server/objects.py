"""The API objects of a large cluster, with the fields and sizes that kubelets, a cloud and Helm give them."""

import hashlib
from datetime import UTC, datetime

NAMESPACES = 100
APPLICATIONS = 1000
"""Each application has one policy, and its number decides its namespace."""
IMAGES = 50
"""The number of images that a kubelet reports by default."""
CONDITIONS = ("MemoryPressure", "DiskPressure", "PIDPressure", "Ready")
NAME_LABEL = "app.kubernetes.io/name"


def node(name, address):
    zone = f"eu-west-1{'abc'[_digest(name).encode()[0] % 3]}"
    labels = {
        "beta.kubernetes.io/arch": "amd64",
        "beta.kubernetes.io/instance-type": "m6i.2xlarge",
        "beta.kubernetes.io/os": "linux",
        "failure-domain.beta.kubernetes.io/region": "eu-west-1",
        "failure-domain.beta.kubernetes.io/zone": zone,
        "kubernetes.io/arch": "amd64",
        "kubernetes.io/hostname": name,
        "kubernetes.io/os": "linux",
        "node.kubernetes.io/instance-type": "m6i.2xlarge",
        "topology.kubernetes.io/region": "eu-west-1",
        "topology.kubernetes.io/zone": zone,
        "example.com/pool": "ingress" if name.endswith("0") else "general",
    }
    annotations = {
        "alpha.kubernetes.io/provided-node-ip": address,
        "csi.volume.kubernetes.io/nodeid": f'{{"disk.csi.example.com":"i-{_digest(name)[:17]}"}}',
        "node.alpha.kubernetes.io/ttl": "15",
        "volumes.kubernetes.io/controller-managed-attach-detach": "true",
    }
    resources = {"cpu": "8", "ephemeral-storage": "104845292Ki", "memory": "32386400Ki", "pods": "110"}
    status = {
        "addresses": [{"type": "InternalIP", "address": address}, {"type": "Hostname", "address": name}],
        "capacity": resources,
        "allocatable": resources,
        "conditions": [_condition(kind) for kind in CONDITIONS],
        "daemonEndpoints": {"kubeletEndpoint": {"Port": 10250}},
        "images": [_image(int(_digest(f"{name}/{number}"), 16) % APPLICATIONS) for number in range(IMAGES)],
        "nodeInfo": {
            "architecture": "amd64",
            "bootID": _digest(f"boot/{name}")[:36],
            "containerRuntimeVersion": "containerd://2.1.4",
            "kernelVersion": "6.12.48+deb13-cloud-amd64",
            "kubeletVersion": "v1.34.1",
            "machineID": _digest(f"machine/{name}")[:32],
            "operatingSystem": "linux",
            "osImage": "Debian GNU/Linux 13 (trixie)",
            "systemUUID": _digest(f"system/{name}")[:36],
        },
    }
    return {
        "metadata": {"name": name, "labels": labels, "annotations": annotations},
        "spec": {"providerID": f"cloud:///{zone}/i-{_digest(name)[:17]}"},
        "status": status,
    }


def heartbeat():
    """The patch with which a kubelet reports that nothing has changed."""
    return {"status": {"conditions": [{"type": kind, "lastHeartbeatTime": _now()} for kind in CONDITIONS]}}


def namespace_of(application):
    return f"team-{application % NAMESPACES}"


def namespace(name):
    return {"metadata": {"name": name, "labels": {"example.com/owner": name, "example.com/stage": "production"}}}


def pod_labels(application):
    return {
        NAME_LABEL: f"app-{application}",
        "app.kubernetes.io/instance": f"app-{application}-production",
        "app.kubernetes.io/version": "1.4.2",
        "app.kubernetes.io/managed-by": "Helm",
        "helm.sh/chart": f"app-{application}-1.4.2",
    }


def pod(application, *, node_name):
    labels = {**pod_labels(application), "pod-template-hash": _digest(str(application))[:10]}
    container = {"name": "main", "image": _image(application)["names"][1], "ports": [{"containerPort": 8080}]}
    return {
        "metadata": {"name": f"app-{application}", "labels": labels},
        "spec": {"nodeName": node_name, "containers": [container]},
    }


def policy(application, *more_rules):
    """Admit two applications of the same namespace, one of the next, and the monitoring. A few admit some nodes."""
    neighbours = [(application + step * NAMESPACES) % APPLICATIONS for step in (1, 2)]
    peers = [{"podSelector": selector(neighbour)} for neighbour in neighbours]
    caller = (application + 1) % APPLICATIONS
    peers.append({"namespaceSelector": _named(namespace_of(caller)), "podSelector": selector(caller)})
    if application % NAMESPACES == 0:
        pool = {"matchLabels": {"example.com/pool": "ingress"}}
        peers.append({"namespaceSelector": _named("cluster.nodes"), "podSelector": pool})
    monitoring = {"namespaceSelector": {"matchLabels": {"example.com/owner": namespace_of(NAMESPACES - 1)}}}
    rules = [{"from": peers, "ports": [{"port": 8080}]}, {"from": [monitoring], "ports": [{"port": 9090}]}]
    return {
        "metadata": {"name": f"app-{application}", "labels": pod_labels(application)},
        "spec": {"podSelector": selector(application), "ingress": [*rules, *more_rules]},
    }


def selector(application):
    return {"matchLabels": {NAME_LABEL: f"app-{application}"}}


def _named(name):
    return {"matchLabels": {"kubernetes.io/metadata.name": name}}


def _condition(kind):
    return {
        "type": kind,
        "status": str(kind == "Ready"),
        "reason": f"KubeletReports{kind}",
        "message": f"kubelet is posting the status of {kind}",
        "lastHeartbeatTime": _now(),
        "lastTransitionTime": _now(),
    }


def _image(application):
    name = f"registry.example.com/{namespace_of(application)}/app-{application}"
    return {"names": [f"{name}@sha256:{_digest(name)}", f"{name}:1.4.2"], "sizeBytes": 50_000_000 + application}


def _digest(text):
    return hashlib.sha256(text.encode()).hexdigest()


def _now():
    return datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
