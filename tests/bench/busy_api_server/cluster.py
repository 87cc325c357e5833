"""A large cluster with one real node. The benchmark acts as the kubelets, the container runtime and kube-proxy."""

import json
import time
from contextlib import contextmanager
from pathlib import Path

import yaml

from tests.bench.agent_logs import foreground_log
from tests.bench.busy_api_server import objects
from tests.bench.busy_api_server.api_server import INSTALLER, PORT
from tests.toolkit.agent import file_of
from tests.toolkit.lab import BIN, PROJECT, children_of, running, wait_until
from weavemesh.kube.node import ADDRESS, PEER, RING

OWN_NODE = "node"
NODES = "/api/v1/nodes"
NAMESPACES = "/api/v1/namespaces"
_ACCOUNT = "/var/run/secrets/kubernetes.io/serviceaccount"
_CNI_CONFIGURATIONS = "/run/cni/net.d"
_COLLECTIONS_LOG = "/run/collections.log"
_SERVICE_RULES = """
table ip wm-service {{
    chain output {{
        type nat hook output priority -100;
        ip daddr {service} tcp dport 443 dnat to {server}
    }}
}}
"""


def policies_in(application):
    return f"/apis/networking.k8s.io/v1/namespaces/{objects.namespace_of(application)}/networkpolicies"


def install(api, *, policies):
    """Create the manifest's objects, the namespaces and the policies. No controller runs the DaemonSets."""
    manifest = (PROJECT / "deploy/kubernetes/weavemesh.yaml").read_text()
    api.control.kubectl("create", "--validate=false", "-f", "-", stdin=manifest)
    for number in range(objects.NAMESPACES):
        api.request("POST", NAMESPACES, objects.namespace(objects.namespace_of(number)))
    for application in range(policies):
        api.request("POST", policies_in(application), objects.policy(application))


def annotate(api, name, *, peer, address, ring):
    """Write what a node's agent writes once it has joined."""
    annotations = {PEER: peer, ADDRESS: address, RING: ring}
    api.request("PATCH", f"{NODES}/{name}/status", {"metadata": {"annotations": annotations}})


def start_pod(api, host, application):
    """Create a pod on the real node, and attach it. Each application must be in another namespace."""
    namespace = objects.namespace_of(application)
    api.request("POST", f"{NAMESPACES}/{namespace}/serviceaccounts", {"metadata": {"name": "default"}})
    created = api.request("POST", f"{NAMESPACES}/{namespace}/pods", objects.pod(application, node_name=OWN_NODE))
    name = created["metadata"]["name"]
    arguments = f"K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={name};K8S_POD_UID={created['metadata']['uid']}"
    pod = host.add_netns(name)
    pod.result = json.loads(pod.cni("ADD", CNI_ARGS=f"IgnoreUnknown=1;{arguments}").stdout)
    return pod


def prepare_node(api, host):
    """Give the machine the service account's credentials, and a way to the Service `kubernetes`."""
    path = f"{NAMESPACES}/weavemesh/serviceaccounts/weavemesh/token"
    host.write_file(f"{_ACCOUNT}/token", api.request("POST", path, {"spec": {}})["status"]["token"])
    host.write_file(f"{_ACCOUNT}/ca.crt", api.certificate_authority)
    host.ip("route", "add", INSTALLER.api_service_ip, "via", api.address)
    host.nft(_SERVICE_RULES.format(service=INSTALLER.api_service_ip, server=f"{api.address}:{PORT}"))


@contextmanager
def node_agent(host, source):
    """Run the DaemonSet's command from the checkout `source`. Yield the agent's process ID at once."""
    variables = {
        "PYTHONPATH": source,
        "KUBERNETES_SERVICE_HOST": INSTALLER.api_service_ip,
        "KUBERNETES_SERVICE_PORT": 443,
        "KUBERNETES_PORT_443_TCP_ADDR": INSTALLER.api_service_ip,
        "WEAVEMESH_NODE_NAME": OWN_NODE,
        "WEAVEMESH_POD_NAMESPACE": "weavemesh",
        # The light peers accept no control links.
        "WEAVEMESH_NO_DISCOVERY": "yes",
    }
    command = [
        *("env", *(f"{name}={value}" for name, value in variables.items())),
        *(str(BIN / "python"), "-P", str(Path(__file__).with_name("collections_log.py")), _COLLECTIONS_LOG),
        *("kubernetes", "agent", "--bin-dir=/run/cni/bin", f"--conf-dir={_CNI_CONFIGURATIONS}"),
    ]
    with (
        foreground_log(host).open("a") as log,
        running(host.start(*command, stdout=log.fileno(), stderr=log.fileno())) as process,
    ):
        yield wait_until(lambda: children_of(process.pid), what="the agent's process")[0]


def collections_s(host, *, generations=(0, 1, 2)):
    """Return how long each of the agent's garbage collections has taken so far."""
    lines = map(str.split, file_of(host, _COLLECTIONS_LOG).read_text().splitlines())
    return [float(seconds) for generation, seconds in lines if int(generation) in generations]


def wait_until_ready(host):
    """Wait until the agent has installed the CNI configuration, which makes a node ready. Return how long that took."""
    began = time.monotonic()
    wait_until(lambda: any(file_of(host, _CNI_CONFIGURATIONS).glob("*.conflist")), what="the node", interval_s=0.05)
    return time.monotonic() - began


def requested_memory():
    documents = yaml.safe_load_all((PROJECT / "deploy/kubernetes/weavemesh.yaml").read_text())
    daemon_set = next(document for document in documents if document["kind"] == "DaemonSet")
    return daemon_set["spec"]["template"]["spec"]["containers"][0]["resources"]["requests"]["memory"]
