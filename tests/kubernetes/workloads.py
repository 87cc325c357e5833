"""What an ordinary cluster runs across its clouds: CoreDNS, Prometheus, node-exporter, a webhook, and web servers."""

import base64
import json
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from ipaddress import ip_address
from itertools import product
from pathlib import Path

import yaml

from tests.kubernetes.administrator import GUIDE
from tests.kubernetes.folder import HERE, PROJECT
from tests.kubernetes.image import name_of, project_image
from tests.kubernetes.kubeadm_images import libraries_of
from tests.kubernetes.pki import Authority
from tests.kubernetes.pod import (
    CLIENT_PAGE,
    apply,
    cluster_ip,
    look_up,
    network_policy,
    pods_of,
    service,
    web,
)
from tests.kubernetes.product import Mesh
from tests.kubernetes.reaching import api_answers, try_get
from tests.kubernetes.waiting import wait_until
from tests.toolkit.containerimage import build_layer, pack
from tests.toolkit.lab import LabError
from tests.toolkit.pages import blocks
from weavemesh.linux.netlink import conntrack

FAR = "n2"
"""The node of Prometheus and of the webhook. The control plane is in the other cloud."""
SETTLE_S = 420.0
"""One alert looks back five minutes, and so may a container wait for its restart."""
_PORTS = {"weavemesh": 6782, "node": 9100}
_NODE_PORT = 30002
_KUBELET_PORT = 10250
_TRIES = 24
"""If kube-proxy chose among both clouds, all these requests would stay local once in 16 million times."""
_TUPLE_BYTES = 56
"""The beginning of an IPv4 conntrack entry, which includes the client's port."""
_LOCAL_DNS, _LOCAL_SERVICE = (block.text for block in blocks(GUIDE, "Keep traffic in its cloud"))
_PROGRAMS = ("prometheus", "prometheus-node-exporter")
_ALERTS = PROJECT / "deploy" / "monitoring" / "alerts.yaml"


def monitoring_images(folder):
    """Write an image for each of Debian's programs, and return their paths."""
    for name in _PROGRAMS:
        paths = [f"/usr/bin/{name}", *libraries_of([f"/usr/bin/{name}"])]
        layer = build_layer({path[1:]: Path(path).read_bytes() for path in paths}, links={}, folders=("etc", "tmp"))
        (folder / f"{name}.tar").write_bytes(pack(f"wm.test/{name}:1", layer, {"Env": ["PATH=/usr/bin"]}))
    return [folder / f"{name}.tar" for name in _PROGRAMS]


class Workloads:
    """Installs the workloads, and takes the guide's steps that keep traffic local.

    Each `check_` method waits until one of the workloads works, or raises LabError.
    """

    def __init__(self, cluster, administrator, folder):
        self.cluster = cluster
        self._administrator = administrator
        administrator.run(_LOCAL_DNS, timeout_s=SETTLE_S)
        servers = _on_all_nodes(web("web")), _on_all_nodes(web("host", host_network=True)), service("host")
        local = service("web", node_port=True)
        local["spec"]["externalTrafficPolicy"] = "Local"
        local["spec"]["ports"][0]["nodePort"] = _NODE_PORT
        apply(cluster, *servers, local, *_node_exporter(), *_prometheus(cluster), *_webhook(folder / "pki"))
        administrator.run(_LOCAL_SERVICE)

    def pods(self, app, *, count=None):
        """The ready pods; by default, one on each node. After a boot, the API server lists the old ones for a while."""

        def current():
            with suppress(LabError):
                pods = pods_of(self.cluster, app, count=count or len(self.cluster.nodes))
                return all(f" {pod.address}/" in pod.run("ip", "address").stdout for pod in pods) and pods
            return None

        return wait_until(current, seconds=SETTLE_S, what=f"the pods of {app}")

    def clients(self):
        """Each node and a pod on it: a description, the network namespace, and its address."""
        hosts = [(node.name, node.machine, node.address) for node in self.cluster.nodes.values()]
        return [*hosts, *((f"a pod on {pod.node}", pod.network, pod.address) for pod in self.pods("web"))]

    def check_coredns(self):
        """CoreDNS becomes ready only once it has reached the API server. Each query stays in the client's cloud."""
        wanted = {cluster_ip(self.cluster, "host")}

        def stays_local(pod):
            before = self._queries(pod)
            responses = [look_up(self.cluster, pod, "host.default.svc.cluster.local") for _ in range(_TRIES)]
            servers = {server for _, server in self._queries(pod) - before}
            return responses == [wanted] * _TRIES and servers and servers <= self._dns_servers(near=pod.node)

        for pod in self.pods("web"):
            wait_until(partial(stays_local, pod), seconds=SETTLE_S, what=f"local DNS responses on {pod.node}")

    def _queries(self, pod):
        """The conntrack entries of a pod's queries, each with the server that kube-proxy has chosen."""
        ends = ip_address(pod.address).packed, ip_address(self.cluster.installer.dns_service_ip).packed
        listing = partial(conntrack.connections, lambda query: (query.client, query.target) == ends)
        queries = self.cluster.nodes[pod.node].machine.call(listing)
        return {(query.message.content[:_TUPLE_BYTES], str(ip_address(query.server))) for query in queries}

    def _dns_servers(self, *, near):
        listed = self.cluster.kubectl("-n", "kube-system", "get", "pods", "-l", "k8s-app=kube-dns", "-o", "json")
        pods = (pod for pod in json.loads(listed)["items"] if "podIP" in pod["status"])
        return {pod["status"]["podIP"] for pod in pods if self._are_in_one_cloud(pod["spec"]["nodeName"], near)}

    def _are_in_one_cloud(self, node, other):
        return self.cluster.cloud_of(node) is self.cluster.cloud_of(other)

    def check_local_requests(self):
        """Requests to a Service that prefers close pods reach those in the client's cloud, and no others."""
        pods, address = self.pods("web"), cluster_ip(self.cluster, "web")
        for name, place, _ in self.clients():
            near = {pod.name for pod in pods if self._are_in_one_cloud(pod.node, name.split()[-1])}
            request = partial(try_get, place, address, "/hostname", port=80)
            wait_until(
                lambda request=request, near=near: {request() for _ in range(_TRIES)} == near,
                what=f"local answers to {name}",
            )

    def check_api_server(self):
        for name, place, _ in self.clients():
            wait_until(partial(api_answers, self.cluster, place), what=f"the API server to answer {name}")

    def check_host_network_service(self):
        self.pods("host")
        address, wanted = cluster_ip(self.cluster, "host"), set(self.cluster.nodes)
        for name, place, _ in self.clients():
            wait_until(partial(_all_answer, place, address, wanted), what=f"all pods of the Service to answer {name}")

    def check_sources(self):
        """A node in the other cloud sees the client's own address."""
        self.pods("host")
        for name, place, source in self.clients():
            cloud = self.cluster.cloud_of(name.split()[-1])
            for node in self.cluster.nodes.values():
                if self.cluster.cloud_of(node.name) is not cloud:
                    seen = wait_until(partial(try_get, place, node.address, CLIENT_PAGE), what=f"{node.name} to answer")
                    assert seen == source, f"{node.name} sees {name} as {seen}"

    def check_local_node_port(self):
        """kube-proxy sends a client in the pod range to any pod, although `externalTrafficPolicy` is Local."""
        self.pods("web")
        for name, place, _ in self.clients():
            cloud = self.cluster.cloud_of(name.split()[-1])
            node = next(node for node in self.cluster.nodes.values() if self.cluster.cloud_of(node.name) is not cloud)
            request = partial(try_get, place, node.address, "/hostname", port=_NODE_PORT)
            wait_until(
                lambda request=request: all(request() for _ in range(16)), what=f"the node port to answer {name}"
            )

    def check_own_cloud(self):
        """A node reaches its neighbour outside the mesh, also at the kubelet's port."""
        for name in self.cluster.nodes:
            cloud, machine = self.cluster.cloud_of(name), self.cluster.nodes[name].machine
            assert not machine.ip("route", "show", "table", "all", "root", cloud.network, "dev", "wm0")
            status = partial(Mesh(self.cluster).run_on_node, name, "status")
            line = f"Nodes: {len(self.cluster.nodes) - len(cloud.hosts)} through the mesh"
            wait_until(lambda status=status, line=line: line in status().stdout, what=f"{line} on {name}")
            wait_until(lambda status=status: "Kubelets:" not in status().stdout, what=f"no forwarding on {name}")

    def check_ip_block(self):
        """A policy that admits the nodes' networks admits their kubelets, too."""
        blocks = [{"ipBlock": {"cidr": cloud.network}} for cloud in self.cluster.clouds]
        spec = {"podSelector": {"matchLabels": {"app": "web"}}, "policyTypes": ["Egress"], "egress": [{"to": blocks}]}
        pods = self.pods("web")
        apply(self.cluster, network_policy("nodes", spec))
        try:
            for pod, other in zip(pods, [*pods[1:], pods[0]], strict=True):
                request = partial(try_get, pod.network, other.address, "/hostname")
                wait_until(lambda request=request: not request(), what=f"the policy on {pod.node}")
                for node, port in product(self.cluster.nodes.values(), (_PORTS["node"], _KUBELET_PORT)):
                    connect = partial(_answers, pod.network, node.address, port)
                    wait_until(connect, what=f"port {port} of {node.name} to answer a pod on {pod.node}")
        finally:
            self.cluster.kubectl("delete", "networkpolicy", "nodes")

    def check_kubectl(self):
        for pod in self.pods("web"):
            logs = partial(self._administrator.run, f"kubectl logs {pod.name} --request-timeout=20s || true")
            wait_until(lambda logs=logs: "serving at port" in logs(), what=f"the log of a pod on {pod.node}")
            assert self._administrator.run(f"kubectl exec {pod.name} -- hostname").strip() == pod.name

    def check_webhook(self):
        """Default deny keeps the API server out, until the policy of the guide admits it."""
        (policy,) = blocks("docs/guides/network-policy.md", "Nodes")
        (webhook,) = self.pods("webhook", count=1)
        create = partial(self._administrator.run, "kubectl -n shop create configmap wm --dry-run=server 2>&1 || true")
        self.cluster.apply(policy.text)
        wait_until(lambda: f"refused on {FAR}" in create(), what="the webhook's verdict")
        assert not self.cluster.nodes["n3"].machine.reaches(webhook.address, 8443, seconds=2)
        self.cluster.kubectl("delete", "-f", "-", stdin=policy.text)
        wait_until(lambda: "failed calling webhook" in create(), what="default deny")
        self.cluster.apply(policy.text)
        wait_until(lambda: f"refused on {FAR}" in create(), what="the webhook's verdict again")

    def check_prometheus(self):
        """Only scrapes and evaluations count that happen after this call."""
        ask, nodes = self.prometheus(), self.cluster.nodes
        began, wanted = datetime.now(UTC), {(job, name) for job in _PORTS for name in nodes}

        def scraped():
            targets = ask("targets").get("activeTargets", ())
            fresh = [
                target for target in targets if target["health"] == "up" and _is_after(target["lastScrape"], began)
            ]
            return {(target["labels"]["job"], target["labels"]["instance"]) for target in fresh}

        def is_quiet(since):
            rules = [rule for group in ask("rules").get("groups", ()) for rule in group["rules"]]
            fresh = [rule for rule in rules if rule["health"] == "ok" and _is_after(rule["lastEvaluation"], since)]
            return [rule["state"] for rule in fresh] == ["inactive"] * _ALERTS.read_text().count("- alert:")

        try:
            wait_until(lambda: scraped() == wanted, seconds=SETTLE_S, what="a scrape of each target")
            wait_until(partial(is_quiet, datetime.now(UTC)), seconds=SETTLE_S, what="no pending or firing alert")
        except LabError as error:
            raise LabError(f"{error}\nnot scraped: {wanted - scraped()}\n{ask('alerts')}") from error
        assert len(ask("query?query=weavemesh_peer_live")["result"]) == len(nodes) * (len(nodes) - 1)
        assert len(ask("query?query=node_uname_info")["result"]) == len(nodes)

    def prometheus(self):
        """Return a function that requests a path of Prometheus' API. Its result is empty without an answer."""
        (pod,) = self.pods("prometheus", count=1)

        def ask(path):
            text = try_get(pod.network, "127.0.0.1", f"/api/v1/{path}", port=9090)
            return json.loads(text)["data"] if text.startswith("{") else {}

        return ask


CHECKS = [name for name in vars(Workloads) if name.startswith("check_")]


def _all_answer(client, address, names):
    """Whether each of these pods of a Service answers before a request fails."""
    seen = set()
    for _ in range(25 * len(names)):
        seen.add(try_get(client, address, "/hostname", port=80))
        if seen == names or "" in seen:
            break
    return seen == names


def _answers(client, address, port):
    """Whether a server answers an HTTP request, if only with an error as the kubelet does."""
    return bool(client.run("curl", "-s", "--noproxy", "*", "-m", "5", f"http://{address}:{port}", check=False).stdout)


def _is_after(text, time):
    return datetime.fromisoformat(text) > time


def _on_all_nodes(workload):
    workload["spec"]["template"]["spec"]["tolerations"] = [{"operator": "Exists"}]
    return workload


def _running(workload, image, *command, files=None):
    """Give a web server's workload another program. Return it, and a ConfigMap with the files that it has in /files."""
    pod, metadata = workload["spec"]["template"]["spec"], workload["metadata"]
    fields = {"NODE": "spec.nodeName", "HOST_IP": "status.hostIP"}
    variables = [{"name": name, "valueFrom": {"fieldRef": {"fieldPath": path}}} for name, path in fields.items()]
    pod["containers"][0] |= {"image": image, "command": command, "env": variables}
    pod["containers"][0]["volumeMounts"] = [{"name": "files", "mountPath": "/files"}]
    pod["volumes"] = [{"name": "files", "configMap": {"name": metadata["name"]}}]
    return [{"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": files}, workload]


def _node_exporter():
    """Like kube-prometheus, this binds it to the InternalIP. Few collectors save CPU time."""
    workload = _on_all_nodes(web("node-exporter", host_network=True, port=_PORTS["node"]))
    options = f"--web.listen-address=$(HOST_IP):{_PORTS['node']}", "--collector.disable-defaults", "--collector.uname"
    return _running(workload, "wm.test/prometheus-node-exporter:1", "prometheus-node-exporter", *options)


def _prometheus(cluster):
    """Debian's Prometheus cannot discover pods. These are the targets and labels that our PodMonitor gives."""
    jobs = [
        {
            "job_name": job,
            "static_configs": [
                {"targets": [f"{node.address}:{port}"], "labels": {"instance": node.name}}
                for node in cluster.nodes.values()
            ],
        }
        for job, port in _PORTS.items()
    ]
    intervals = {"scrape_interval": "10s", "evaluation_interval": "5s"}
    configuration = {"global": intervals, "rule_files": ["alerts.yaml"], "scrape_configs": jobs}
    files = {"prometheus.yaml": yaml.safe_dump(configuration), "alerts.yaml": _ALERTS.read_text()}
    command = "prometheus", "--config.file=/files/prometheus.yaml", "--storage.tsdb.path=/tmp/data"
    return _running(web("prometheus", replicas=1, node=FAR, port=9090), "wm.test/prometheus:1", *command, files=files)


def _webhook(folder):
    """The namespace shop, which denies all traffic. Its webhook refuses each ConfigMap named wm."""
    authority = Authority(folder, "127.0.0.1")
    pair = authority.issue("webhook", names=["webhook.shop.svc"])
    files = {"tls.crt": pair.certificate.decode(), "tls.key": pair.key.decode()}
    files["webhook.py"] = (HERE / "webhook.py").read_text()
    workload, front = web("webhook", replicas=1, node=FAR, port=8443), service("webhook")
    front["spec"]["ports"] = [{"port": 443, "targetPort": 8443}]
    for namespaced in (workload, front):
        namespaced["metadata"]["namespace"] = "shop"
    hook = {
        "name": "webhook.wm.test",
        "admissionReviewVersions": ["v1"],
        "sideEffects": "None",
        "timeoutSeconds": 5,
        "rules": [{"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}],
        "matchConditions": [{"name": "wm", "expression": "request.name == 'wm'"}],
        "clientConfig": {
            "service": {"namespace": "shop", "name": "webhook"},
            "caBundle": base64.b64encode(authority.certificate).decode(),
        },
    }
    kind = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration"}
    return [
        {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}},
        network_policy("deny", {"podSelector": {}, "policyTypes": ["Ingress", "Egress"]}, namespace="shop"),
        *_running(workload, name_of(project_image()), "python3", "/files/webhook.py", files=files),
        front,
        {**kind, "metadata": {"name": "wm"}, "webhooks": [hook]},
    ]
