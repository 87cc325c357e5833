"""What the product makes of the objects of a cluster."""

from collections.abc import Sequence
from ipaddress import IPv4Address, ip_address

from tests.toolkit.policy_evaluator import Cluster, Connection
from weavemesh.mesh.directory.model import Entry, NamedPort
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import DIRECTIONS, Node, Policies


def policies_of(cluster: Cluster) -> Policies:
    namespaces = {one["metadata"]["name"]: one["metadata"]["labels"] for one in cluster.namespaces}
    nodes = tuple(
        Node(
            node["metadata"]["name"],
            node["metadata"]["labels"],
            tuple(one["address"] for one in node["status"]["addresses"] if one["type"] != "Hostname"),
        )
        for node in cluster.nodes
    )
    return Policies(tuple(policy for one in cluster.policies for policy in read(one)), namespaces, nodes)


def entries_of(cluster: Cluster, *, undescribed: Sequence[str] = ()) -> dict[str, Entry]:
    """What the directory says of each address of a pod."""
    entries: dict[str, Entry] = {}
    for pod in cluster.pods:
        addresses = [one["ip"] for one in pod["status"]["podIPs"]]
        ports = tuple(
            NamedPort(port["name"], port.get("protocol") or "TCP", port["containerPort"])
            for container in pod["spec"]["containers"]
            for port in container.get("ports") or ()
        )
        metadata = pod["metadata"]
        labels = metadata.get("labels") or {}
        entry = Entry(IPv4Address(addresses[0]), metadata["name"], "pod", metadata["namespace"], labels, ports)
        if addresses[0] in undescribed:
            entry = Entry(entry.address, entry.name, "pod", entry.namespace, is_described=False)
        entries |= dict.fromkeys(addresses, entry)
    return entries


def judged(
    cluster: Cluster, connections: Sequence[Connection], *, unknown: Sequence[str] = (), undescribed: Sequence[str] = ()
) -> dict[Connection, bool]:
    """Whether the product allows each connection. `unknown`: addresses of pods that nobody has described yet.

    Of the pods in `undescribed`, only the name and the namespace are known.
    """
    policies, entries = policies_of(cluster), entries_of(cluster, undescribed=undescribed)

    def end(address: str) -> Endpoint:
        names = tuple(name for name, addresses in cluster.answers.items() if address in addresses)
        return Endpoint(
            ip_address(address), None if address in unknown else entries.get(address), address in entries, names
        )

    return {
        one: all(
            evaluate(policies, end(one.client), end(one.server), one.protocol.lower(), one.port, direction).allowed
            for direction in DIRECTIONS
        )
        for one in connections
    }
