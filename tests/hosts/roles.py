"""The roles that a member can have. Each function gives the host one, and adds its traffic to the visit's checks."""

import json
from dataclasses import replace

import msgspec

from tests.hosts.model import HOST, Box, Flow, Multicast, Relayed
from tests.toolkit.agent import SECRET_FILE, file_of
from tests.toolkit.device import bring_up_device
from tests.toolkit.node_agent import tell_nodes
from tests.toolkit.told_cluster import SET_CLUSTER_POLICIES, SET_PODS, ClusterPoliciesRequest, PodsRequest
from weavemesh.mesh.directory.model import PodDetails

_OFFICE = "172.21.0.0/24"
_PUBLISHED_PORT, _ALLOWED_PORT, _KUBELET_PORT = 8080, 5432, 10250
_SERVICE = "10.96.0.9"
_SEPARATE_MEMBERS = """
nft 'table inet wm_apart { chain forward {
    type filter hook forward priority filter
    iifname to-peer oifname to-branch drop; iifname to-branch oifname to-peer drop; }; }'
"""
_POLICY = f"policies: {{database: {{for: app=database, in: [{{from: any, ports: tcp/{_ALLOWED_PORT}}}]}}}}"
_CLUSTER_POLICY = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "NetworkPolicy",
    "metadata": {"name": "database", "namespace": "guarded"},
    "spec": {"podSelector": {}, "ingress": [{"ports": [{"port": _ALLOWED_PORT}]}]},
}


def with_surroundings(row):
    """Return the row with an office network behind the host, a laptop, and a member that cannot reach the peer."""
    boxes = Box("printer", "172.21.0.9/24", "office0"), Box("laptop", "198.51.100.9"), Box("branch", "203.0.113.3")
    return replace(
        row,
        boxes=(*row.boxes, *boxes),
        setup=f"{row.setup}\nip address add 172.21.0.1/24 dev office0; ip link set office0 up",
        router=f"{row.router}\n{_SEPARATE_MEMBERS}",
        needs=(*row.needs, "wg-quick", "wireguard-go"),
    )


def as_node(row):
    """Return the row without the closed flows through the host, because a Kubernetes node forwards all packets."""
    return replace(row, closed=tuple(flow for flow in row.closed if "host" in (flow.client, flow.server)))


def relay(visit):
    """A third member joins, which reaches the peer only through the host."""
    branch = visit.site.machines["branch"]
    branch.write_file(SECRET_FILE, file_of(visit.site.host, SECRET_FILE).read_text())
    visit.command("up", _public_address(visit), on="branch")
    visit.site.machines["branch-container"] = branch.add_pod("pod")
    flow = _to_container(visit, "branch-container", "remote-container")
    visit.expect(flow, Relayed("branch", "peer"), Relayed("peer", "branch"))


def be_gateway(visit):
    for member in ("host", "peer"):
        visit.command("route", "add", _OFFICE, "--via=host", on=member)
    visit.expect(Flow("remote-container", "printer"))


def add_device(visit):
    endpoint = f"--endpoint={_public_address(visit)}"
    added = json.loads(visit.command("device", "add", "laptop", endpoint, "--no-dns", "--json"))
    bring_up_device(visit.site.machines["laptop"], added["config"])
    visit.expect(_to_container(visit, "laptop", "remote-container"), Flow("laptop", "printer"))


def join_multicast_groups(visit):
    _attach(visit, "listener")
    visit.expect(
        Multicast("remote-container", "listener", "239.1.1.1"), Multicast("listener", "remote-container", "239.2.2.2")
    )


def publish_port(visit):
    """Have the agent publish a container's port, as for a host port of Kubernetes."""
    pod = visit.site.machines["published"] = visit.site.host.add_netns("published")
    mapping = {"hostPort": _PUBLISHED_PORT, "containerPort": _PUBLISHED_PORT, "protocol": "tcp"}
    pod.result = json.loads(pod.cni("ADD", config={"runtimeConfig": {"portMappings": [mapping]}}).stdout)
    visit.expect(*to_published_port(visit, ("operator", *visit.row.visitors)))


def to_published_port(visit, clients):
    address = visit.site.address
    return [Flow(name, "published", port=_PUBLISHED_PORT, at=address("host", seen_from=name)) for name in clients]


def enforce_policy(visit):
    """A policy selects a new container, and no other."""
    visit.site.host.add_netns("guarded")
    attached = json.loads(visit.command("attach", "guarded", "--default-route", "--json", "--label=app=database"))
    visit.site.host.write_file("/run/policy.yaml", _POLICY)
    visit.command("policy", "apply", "/run/policy.yaml")
    _expect_policy(visit, attached["addresses"][0])


def be_node(visit):
    """The host and the peer are nodes in two networks, so their addresses are reached through the tunnel."""
    host, peer, peer_address = visit.site.host, visit.site.machines["peer"], str(visit.site.boxes["peer"].ip)
    visit.start_nodes(WEAVEMESH_NODE_NETWORK=f"{HOST}/32 {peer_address}/32")
    tell_nodes((host, peer), {host: (HOST,), peer: (peer_address,)})
    # This rule stands in for kube-proxy.
    host.nft(f"""table ip wm_kube_proxy {{ chain services {{
        type nat hook prerouting priority dstnat
        ip daddr {_SERVICE} dnat to {visit.site.place("remote-container").ipv4}; }}; }}""")
    _attach(visit, "client")
    visit.expect(
        Flow("client", "remote-container", at=_SERVICE),
        Flow("client", "peer"),
        Flow("host", "peer"),
        Flow("remote-container", "host", port=_KUBELET_PORT, at=HOST),
    )


def enforce_cluster_policy(visit):
    """A NetworkPolicy selects a new pod, and no other."""
    policy = msgspec.Raw(msgspec.json.encode(_CLUSTER_POLICY))
    request = ClusterPoliciesRequest(objects=(policy,), namespaces={"demo": {}, "guarded": {}})
    visit.site.host.agent.ask(SET_CLUSTER_POLICIES, request)
    visit.site.host.agent.ask(SET_PODS, PodsRequest(pods=(PodDetails("guarded", "database", {}, ()),)))
    pod = visit.site.host.add_netns("guarded")
    pod.result = json.loads(pod.cni("ADD", CNI_ARGS="K8S_POD_NAMESPACE=guarded;K8S_POD_NAME=database").stdout)
    _expect_policy(visit, str(pod.ipv4))


def _expect_policy(visit, address):
    clients = [name for name in ("published", "remote-container") if name in visit.site.machines]
    visit.expect(
        *(Flow(client, "guarded", port=_ALLOWED_PORT, at=address) for client in clients),
        closed=[Flow(client, "guarded", at=address) for client in clients],
    )


def _attach(visit, name):
    visit.site.machines[name] = visit.site.host.add_pod(name)
    return visit.site.machines[name]


def _to_container(visit, client, server):
    return Flow(client, server, at=str(visit.site.place(server).ipv4))


def _public_address(visit):
    return visit.site.address("host", seen_from="operator")
