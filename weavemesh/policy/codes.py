"""Defines the problem codes for network policies."""

from weavemesh.base import node_remedies as node
from weavemesh.base.problem import Code

POLICY_INVALID = Code(
    name="policy-invalid",
    severity="fault",
    meaning="This host cannot read a network policy, so it closes all that the policy could select. The policy accepts "
    "nothing here, and may deny more connections, for more containers, than you intend.",
    cause="The message names the field. `weavemesh policy list` shows what the policy selects instead.",
    remedy="Correct the policy. If it is written for a later release, upgrade weavemesh on this host.",
)
POLICY_UNSUPPORTED = Code(
    name="policy-unsupported",
    severity="fault",
    meaning="A rule of a network policy is invalid, or has a field that this release does not know. The policy "
    "applies, but that rule accepts nothing, or denies everything.",
    cause="The message and `weavemesh policy list` name each such field and its effect.",
    remedy="Correct or remove the field.",
)
POLICY_VERSION_UNSUPPORTED = Code(
    name="policy-version-unsupported",
    severity="warning",
    meaning="The cluster has ClusterNetworkPolicies in an API version that this release does not know. They are read "
    "as v1alpha2, and a policy with a field that this version lacks closes all that it could select.",
    cause="`kubectl get crd clusternetworkpolicies.policy.networking.k8s.io -o yaml` shows the served versions.",
    remedy="Install a CustomResourceDefinition that serves v1alpha2, or upgrade weavemesh.",
)
ADMIN_POLICY_IGNORED = Code(
    name="admin-policy-ignored",
    severity="open",
    meaning="The cluster has an AdminNetworkPolicy or a BaselineAdminNetworkPolicy. weavemesh does not enforce these "
    "kinds, so their `Deny` rules deny nothing. NetworkPolicies and ClusterNetworkPolicies are still enforced.",
    cause="`kubectl get adminnetworkpolicies` and `kubectl get baselineadminnetworkpolicies` list them.",
    remedy="Install the CustomResourceDefinition of their successor, ClusterNetworkPolicy. Rewrite each policy in that "
    "kind, as docs/guides/network-policy.md describes, and then delete the old object.",
)
RULE_INEFFECTIVE = Code(
    name="rule-ineffective",
    severity="warning",
    meaning="A network policy is valid and applies, but probably does not match what you mean.",
    cause="A selector matches nothing that runs. A bare word is read as the name of a label, but may be meant as a "
    "container's name, a keyword or a domain. Or a rule has a multicast address, an empty list of ports, or a network "
    "in only one address family.",
    remedy="Select containers by their labels or with `any`, and write `domain:` before a domain. For an address "
    "family, add the network that the message names.",
)
POLICY_FROM_REMOVED = Code(
    name="policy-from-removed",
    severity="open",
    meaning="This host has or had `--policy-from`, which is no longer supported. It enforces its last copies of the "
    "other hosts' policies as local policies, and never updates them. If it has the option but no copies, it refuses "
    "new containers and devices.",
    cause="`weavemesh policy list` shows each copy as HOST/NAME, and `copied-policies.json` in the run directory has "
    "their text. `weavemesh set` shows where the option comes from.",
    remedy="Follow the steps in the message: add the policies to the mesh file, remove the option, restart the agent, "
    "and delete the copies. If the admin key is on another machine, copy `copied-policies.json` there. If you keep "
    "the mesh file's source, add the policies to it too.",
    node_remedy="remove WEAVEMESH_POLICY_FROM from the DaemonSet (Helm: options.policy-from)",
)
POLICY_HOST_REPLACED = Code(
    name="policy-host-replaced",
    severity="fault",
    meaning="A policy has `host:NAME`, but that host is absent and another one has its name. The rule does not match "
    "the new host.",
    cause="The mesh file signs each host's ID with its name, and a rebuilt host has a new ID. Any member can take a "
    "name, so compare the ID with `weavemesh status` on your host.",
    remedy="If the new host is yours, remove the old one with `weavemesh rmpeer`, and run `weavemesh apply FILE`.",
    node_note=node.MESH_FILE,
)
LABELS_UNKNOWN = Code(
    name="labels-unknown",
    severity="fault",
    meaning="A network policy could select local containers whose labels are unknown. Until the labels arrive, "
    "their connections are denied, except those that any labels would allow.",
    cause="Labels come from the Kubernetes API server, or from the runtime when it attaches a container. For "
    "Podman, nerdctl and ctr, the agent or the plugin of this release asks the engine just after the start. "
    "Options such as `--root` must precede the engine's subcommand.",
    remedy="In Kubernetes, check that this node reaches the API server. Elsewhere, restart these containers.",
    # Labels usually arrive within a second.
    grace_s=10.0,
)
POLICIES_OUTDATED = Code(
    name="policies-outdated",
    severity="open",
    meaning="Policy and label updates from the Kubernetes API server have stopped. The last known policies are still "
    "enforced.",
    cause="The message gives the API server's response or the connection error.",
    remedy="Check that this node reaches the API server. If it forbids a request, apply the full manifest again.",
)
CLUSTER_DNS_UNKNOWN = Code(
    name="cluster-dns-unknown",
    severity="fault",
    meaning="A network policy names domains, but the cluster's DNS Service is unknown, so its responses allow no "
    "connections.",
    cause="The agent looks for Services with port 53 in the namespaces `kube-system` and `openshift-dns`.",
    remedy="Apply the full manifest of this release, or create the Service in `kube-system`.",
    follows=(POLICIES_OUTDATED,),
)
DNS_DENIED = Code(
    name="dns-denied",
    severity="fault",
    meaning="Network policies allow domains for some containers but deny their DNS queries, so the domain rules allow "
    "nothing.",
    cause="A ClusterNetworkPolicy that denies the rest also denies DNS.",
    remedy="Add the suggested rule, which accepts UDP and TCP port 53 to the DNS server, before the denial.",
)
RESOLVER_IGNORED = Code(
    name="resolver-ignored",
    severity="fault",
    meaning="A Kubernetes pod uses only resolvers whose responses are ignored, so its domain rules allow nothing.",
    cause="The pod has `dnsPolicy: None`, and its `dnsConfig` names neither the cluster's DNS nor the node's.",
    remedy="Remove `dnsPolicy` from the pod, or name the cluster's DNS in its `dnsConfig`.",
)
RESOLVER_OUTDATED = Code(
    name="resolver-outdated",
    severity="fault",
    meaning="A container with domain rules cannot resolve names, because it queries the host's former resolver, which "
    "does not respond.",
    cause="The host's resolvers changed, for example through DHCP. Runtimes copy /etc/resolv.conf only when a "
    "container starts.",
    remedy="Restart the container. With the options of `weavemesh dns-args`, it follows such changes automatically.",
)
DOMAINS_BYPASSED = Code(
    name="domains-bypassed",
    severity="open",
    meaning="A container has domain rules, but its default route bypasses the mesh, so no policy applies to its "
    "external connections.",
    cause="It is not a Docker container, and was attached without `--default-route`.",
    remedy="Start it with `--network none`, and connect it with `weavemesh attach --default-route`.",
)
EGRESS_BYPASSED = Code(
    name="egress-bypassed",
    severity="open",
    meaning="A container has egress rules, and a way out on which they cannot be enforced.",
    cause="It is also on another network of Podman's, or on a Docker network such as macvlan, ipvlan or overlay. Or "
    "it was created without `--dns`, so that dockerd sends its DNS queries from the host.",
    remedy="Disconnect it from that network, and publish its ports instead. For DNS, create it again with the options "
    "of `weavemesh dns-args`.",
)
KUBE_PROXY_IPVS = Code(
    name="kube-proxy-ipvs",
    severity="open",
    meaning="kube-proxy runs in IPVS mode, in which connections to Services bypass network policies. So no pod that a "
    "policy selects starts on this node, and an agent that starts here does not become ready, which stops an upgrade. "
    "Pods that are already running stay reachable through their Services. `--policy observe` refuses nothing.",
    cause="This node has network policies, the interface `kube-ipvs0`, and virtual servers in /proc/net/ip_vs.",
    remedy="Switch kube-proxy to nftables or iptables mode. If its virtual servers remain, reboot the node. Or run "
    "`ipvsadm --clear` on it, which also removes those of other programs.",
)
POLICY_GATE_FAILED = Code(
    name="policy-gate-failed",
    severity="open",
    meaning="The agent cannot update the gate that closes devices and selected containers while a flush has removed "
    "their rules. These rules still apply, but a container that they no longer concern can stay closed.",
    cause="`ip xfrm policy list priority 6783` lists the gate's entries. A security module may deny access to them.",
    remedy="See the kernel's log with `dmesg`. The agent retries every 2 s.",
)
POLICIES_LOST = Code(
    name="policies-lost",
    severity="fault",
    meaning="This host has lost its stored network policies, so it denies all connections that no policy allows.",
    cause="The state file `policies` and its copy were damaged or removed.",
    remedy="Apply the policies again, then run `weavemesh policy delete policies-were-lost`.",
)
