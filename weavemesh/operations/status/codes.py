"""Codes for the problems that `weavemesh status` finds on this host and on the paths to its peers."""

from weavemesh.base import node_remedies as node
from weavemesh.base.problem import Code
from weavemesh.linux import codes as linux
from weavemesh.mesh.control.codes import LEASE_EXPIRED
from weavemesh.policy.codes import POLICIES_OUTDATED

NOT_READY = Code(
    name="not-ready",
    severity="fault",
    meaning="The agent is still starting, or is joining another mesh. New containers get no network until it is ready.",
    cause="The message names the current step, and the agent's log the earlier ones.",
    remedy="Wait a few seconds. If it is stuck, check the log for warnings.",
)
TUNNEL_DEVICE_DOWN = Code(
    name="tunnel-device-down",
    severity="fault",
    meaning="The tunnel device is missing or down, so packets to other hosts are dropped.",
    cause="`ip link show wm0` shows its state. `ip monitor link` shows when another process changes it.",
    remedy="The agent restores it within seconds. If it does not, its log says why.",
    follows=(linux.TUNNEL_DEVICE_FAILED, linux.KEEPS_CHANGING, NOT_READY),
)
CONNTRACK_FULL = Code(
    name="conntrack-full",
    severity="fault",
    meaning="The conntrack table is nearly full. At the limit, the kernel drops new connections, including those of "
    "containers.",
    cause="`conntrack -L` lists them, and `weavemesh flows` those of containers.",
    remedy="Raise net.netfilter.nf_conntrack_max on the host, and persist it in /etc/sysctl.d.",
)
FORWARDING_OFF = Code(
    name="forwarding-off",
    severity="fault",
    meaning="The kernel does not forward packets, so containers reach only this host.",
    cause="Another process changed the reported setting, often through a file in /etc/sysctl.d.",
    remedy="Run the suggested `sysctl` command, and correct that file.",
    follows=(linux.SYSCTL_FAILED, linux.KEEPS_CHANGING, linux.NFTABLES_FAILED),
)
NEIGHBOURS_FULL = Code(
    name="neighbours-full",
    severity="fault",
    meaning="The kernel's neighbour table is full, so this host cannot reach further hosts or containers.",
    cause="`ip neigh | wc -l` counts the entries. All network namespaces of a machine share the limit.",
    remedy="Run the suggested `sysctl` command on the host, and persist the setting in /etc/sysctl.d.",
    follows=(linux.SYSCTL_FAILED,),
)
ROUTE_MISSING = Code(
    name="route-missing",
    severity="fault",
    meaning="A route to a container or a host's block is missing, so its packets are dropped.",
    cause="The agent has not added it yet, which can take a while on an overloaded host. If another process keeps "
    "removing it, the status also reports `keeps-changing`. `ip monitor route` shows each change.",
    remedy="Wait for the agent to add it. If the problem persists, see the agent's log.",
    follows=(linux.ROUTE_FAILED,),
)
ROUTE_OVERRIDDEN = Code(
    name="route-overridden",
    severity="fault",
    meaning="Another program's route or routing rule, often a VPN's, diverts mesh traffic.",
    cause="`ip route get ADDRESS` shows where packets for a container go. `ip rule` lists the rules.",
    remedy="Remove that route, or add the suggested rule, which takes precedence.",
)
PEER_UNREACHABLE = Code(
    name="peer-unreachable",
    severity="fault",
    meaning="Another host's agent is unreachable, both directly and through other hosts.",
    cause="Run `weavemesh status` on that host, and test its TCP port 6783 from here.",
    remedy="Start its agent, or open the port. If the host is gone for good, or was rebuilt and has joined again, run "
    "`weavemesh rmpeer NAME`.",
    follows=(LEASE_EXPIRED,),
)
NO_TUNNEL = Code(
    name="no-tunnel",
    severity="fault",
    meaning="Another host's agent responds, but its tunnel does not. Container traffic between the hosts is lost.",
    cause="`weavemesh why NAME` says which paths were tried. `weavemesh netcheck` shows whether UDP passes at all.",
    remedy="Wait if either host has just started or is overloaded. Otherwise open port 6783 between them, for UDP or "
    "at least TCP. If both are behind NATs, add a host that both reach as a relay.",
    follows=(NOT_READY, TUNNEL_DEVICE_DOWN, ROUTE_OVERRIDDEN),
)
AGENT_SLOW = Code(
    name="agent-slow",
    severity="warning",
    meaning="The tunnel to another host works, but its agent answers late or not at all. Running containers are "
    "unaffected, but that host is slow to start containers and to learn of changes.",
    cause="The agent is paused or short of CPU time, or a firewall drops its probes to UDP port 6784 in the tunnel.",
    remedy="Run `weavemesh status` on that host. Reduce its load, or raise the agent's CPU request or limit.",
)
PACKET_LOSS = Code(
    name="packet-loss",
    severity="warning",
    meaning="The path to another host keeps losing at least 15 % of its packets. No better path was found, or "
    "none is sought because the tunnel is idle.",
    cause="A link is saturated or faulty, or UDP is rate-limited. If all paths are affected, it is this host's uplink. "
    "`weavemesh why NAME` shows the path. An idle tunnel is probed rarely, so the warning can outlast the loss by "
    "minutes.",
    remedy="Fix that link, or add a host that both reach as a relay.",
)
UDP_BLOCKED = Code(
    name="udp-blocked",
    severity="warning",
    meaning="UDP to another host is blocked or unreliable, so the agents fall back to TCP. Traffic stays encrypted, "
    "but is slower and stops while either agent restarts.",
    cause="Usually a firewall. `weavemesh netcheck` shows whether UDP passes to any host, and `weavemesh why NAME` "
    "which addresses were tried.",
    remedy="Open the reported UDP ports; tunnels return to UDP within 30 s. If they were open, remove whatever filters "
    "or throttles WireGuard, or keeps a relay from forwarding it, and allow ten minutes. To accept TCP, run "
    "`weavemesh set --expect-tcp` on either host, and restart its agent.",
    node_note=node.option("expect-tcp"),
    node_help="open the reported UDP ports; tunnels return to UDP within 30 s. If they were open, remove whatever "
    "filters or throttles WireGuard, and allow ten minutes. To accept TCP, use --expect-tcp; "
    f"{node.option('expect-tcp')}",
)
TARGET_UNREACHABLE = Code(
    name="target-unreachable",
    severity="fault",
    meaning="No agent answers at an address that was given to `weavemesh up` or `weavemesh connect`.",
    cause="`weavemesh status targets` shows the last error for each address.",
    remedy="Start the agent there, or open its TCP port. If the address is no longer needed, run `weavemesh forget "
    "ADDRESS`.",
    node_note=node.TARGETS,
    grace_s=10.0,
    node_help=f"start the agent there, or open its TCP port; {node.TARGETS}",
)
NODE_WITHOUT_AGENT = Code(
    name="node-without-agent",
    severity="fault",
    meaning="The DaemonSet has a pod for a Kubernetes node, but no agent has joined the mesh from there. Pods on that "
    "node get no network.",
    cause="`kubectl describe pod` shows why the pod does not start, or under `Last State` what its agent waits for.",
    remedy="Follow the remedy shown there. If the node is gone for good, run `kubectl delete node NAME`.",
    grace_s=90.0,
)
ROLLOUT_STOPPED = Code(
    name="rollout-stopped",
    severity="fault",
    meaning="This node's agent has a new version or new options, and lacks tunnels that worked just before. Its pod "
    "stays unready, so the DaemonSet updates no other node. The node still starts pods.",
    cause="Often a firewall does not admit a new `--port`. `weavemesh status peers` shows the tunnels, and `kubectl "
    "rollout history` the change.",
    remedy="Roll the change back, or fix it. To continue anyway, give the agent's pod the annotation "
    "`weavemesh.io/continue-rollout=true`.",
    grace_s=30.0,
)
ETCD_NEEDS_MESH = Code(
    name="etcd-needs-mesh",
    severity="warning",
    meaning="Control plane nodes reach each other through the mesh. If a reboot costs etcd its quorum, the kubelet "
    "cannot start the agent, and the cluster stays down until you start an agent by hand.",
    cause="Their InternalIPs are in different networks of `--node-network`, or behind a route. The agent goes by the "
    "nodes' roles, so it also warns if etcd runs on other machines or at other addresses.",
    remedy="Keep all control plane nodes in one private network, or peer their networks and list one that covers "
    "them. Save a copy of the cluster secret. The guide docs/guides/nodes.md has the recovery.",
)
API_SERVER_UNREACHABLE = Code(
    name="api-server-unreachable",
    severity="fault",
    meaning="The Kubernetes API server runs, but this node's pods cannot reach it. CoreDNS and controllers fail here.",
    cause="Usually the Service `kubernetes` leads to a private address in another cloud. `kubectl get endpointslice "
    "kubernetes` shows the address.",
    remedy="List the clouds' private networks with `weavemesh manifest --node-network` (Helm: options.node-network). "
    "If the clouds have the same private range, give the API server a public `--advertise-address` instead. Within one "
    "network, check the firewalls and kube-proxy.",
    follows=(NOT_READY, TUNNEL_DEVICE_DOWN),
    grace_s=40.0,
)
PERMISSION_MISSING = Code(
    name="permission-missing",
    severity="fault",
    meaning="The Kubernetes API server refuses a request that this node's agent needs.",
    cause="The message names the request. `kubectl describe clusterrole weavemesh` shows the agents' permissions.",
    remedy="Apply the full manifest of this release, and its `own-node.yaml` if you use that.",
    follows=(POLICIES_OUTDATED,),
)
EXPORTS_OUTDATED = Code(
    name="exports-outdated",
    severity="fault",
    meaning="This node gets no readiness updates for exported Services. Their names resolve to the last known pods "
    "that are still running.",
    cause="The agent cannot watch EndpointSlices. The message gives the API server's response or the connection error.",
    remedy="Apply the full manifest of this release, and check that the node reaches the API server.",
    follows=(POLICIES_OUTDATED,),
)
VERSIONS_APART = Code(
    name="versions-apart",
    severity="open",
    meaning="Hosts run non-adjacent releases, such as 0.6 and 0.8, which is untested and unsupported. The older hosts "
    "may ignore policies and routes, so that their containers are open and routed traffic leaves unencrypted.",
    cause="`weavemesh status peers` shows each host's version.",
    remedy="Upgrade the oldest hosts, and restart their agents.",
)
MORE_PROBLEMS = Code(
    name="more-problems",
    severity="fault",
    meaning="The status omits some problems with hosts or the address ring.",
    cause="`weavemesh status peers` and `weavemesh status ipam` show them all.",
    remedy="Solve the listed problems first. The others often have the same cause.",
)
PODS_UNREADABLE = Code(
    name="pods-unreadable",
    severity="fault",
    meaning="The agent cannot list the local containers' interfaces, so the status omits them.",
    cause="`ip link` makes the same request.",
    remedy="Try again. If the problem persists, check `dmesg`.",
)
