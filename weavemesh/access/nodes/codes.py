"""Problem codes for the addresses of other nodes."""

from weavemesh.access.kubelets.codes import NODE_ADDRESS_SHARED
from weavemesh.base.problem import Code

NODES_UNREACHABLE = Code(
    name="nodes-unreachable",
    severity="warning",
    meaning="This Kubernetes node and its pods cannot reach the InternalIP of other nodes, except at the kubelet's "
    "port. Metrics and Services of `hostNetwork` pods fail there. Pods still reach each other.",
    cause="The nodes are in another cloud's private network, which `--node-network` does not list. The agent tests "
    "TCP port 6783 at their address, and guesses the networks from the nodes' addresses.",
    remedy="List each cloud's private network with `weavemesh manifest --node-network`, or under Helm's "
    "`options.node-network`.",
)
NODE_ADDRESS_REFUSED = Code(
    name="node-address-refused",
    severity="fault",
    meaning="This node sends packets for another node's InternalIP into the tunnel, but that node drops them.",
    cause="Its agent lacks the network in `--node-network`, as during a rolling update. Or the address is "
    "not on one of its interfaces.",
    remedy="Finish the DaemonSet's rolling update, so that all agents have the same options. Give the kubelet an "
    "address of its own machine as `--node-ip`.",
    grace_s=30.0,
)
NODE_ADDRESS_SKIPPED = Code(
    name="node-address-skipped",
    severity="open",
    meaning="Another node's InternalIP is in a network of `--node-network`, but its packets stay outside the tunnel, "
    "unencrypted. They may reach another machine.",
    cause="The address is also in a local network of this node, or is its router, resolver or proxy. See `ip route get "
    "ADDRESS`.",
    remedy="Give the other node or the local network other addresses. If the address already leads to that node, "
    "or if two clouds share this subnet, remove its network from the DaemonSet's `--node-network`.",
)
NODE_ADDRESS_UNROUTED = Code(
    name="node-address-unrouted",
    severity="fault",
    meaning="This node cannot connect to other nodes in the networks of `--node-network`. The kernel refuses a "
    "connection without a route before it can be steered into the tunnel.",
    cause="The node has no default route of that address family. See `ip route` and `ip -6 route`.",
    remedy="Add a default route, or a route to those networks through a router. No packet of the mesh uses it.",
)
NODE_ADDRESS_CONTESTED = Code(
    name="node-address-contested",
    severity="fault",
    meaning="Several nodes claim one InternalIP in a network of `--node-network`. This node does not know which of "
    "them had it first, and drops the packets to it.",
    cause=NODE_ADDRESS_SHARED.cause,
    remedy="Give each node a unique address, or delete the stale node.",
    follows=(NODE_ADDRESS_SHARED,),
)
