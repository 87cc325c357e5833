"""Defines the problem codes for network policies."""

from weavemesh.base.problem import Code

POLICY_INVALID = Code(
    name="policy-invalid",
    meaning="This host cannot read a network policy from Kubernetes or from another host. The policy has no effect "
    "here; all others apply.",
    cause="The message names the policy and its field. `weavemesh policy list` shows the policies that apply.",
    remedy="Correct the policy. If a later release has published it, upgrade weavemesh on this host.",
)
POLICY_UNSUPPORTED = Code(
    name="policy-unsupported",
    meaning="A network policy has a field that this release does not know. The policy applies, but a rule with such a "
    "field accepts nothing, or denies everything.",
    cause="The message and `weavemesh policy list` name each such field, and what follows from it.",
    remedy="Write the policy without this field.",
)
POLICY_VERSION_UNSUPPORTED = Code(
    name="policy-version-unsupported",
    meaning="The cluster has ClusterNetworkPolicies in an API version that this release cannot read. None of them is "
    "enforced. NetworkPolicies still are.",
    cause="`kubectl get crd clusternetworkpolicies.policy.networking.k8s.io -o yaml` shows the served versions.",
    remedy="Install a CustomResourceDefinition that serves v1alpha2, or upgrade weavemesh.",
)
RULE_INEFFECTIVE = Code(
    name="rule-ineffective",
    meaning="A rule of a network policy is valid, but probably does not match what you mean. The policy is applied.",
    cause="The rule has an empty value, a placeholder, a negated label among alternatives, or a multicast address. Or "
    "a word such as `all`, or a domain without `domain:`, is read as a label.",
    remedy="Select containers by their labels or with `any`, and write `domain:` before a domain.",
)
POLICY_HOST_UNKNOWN = Code(
    name="policy-host-unknown",
    meaning="A host that `--policy-from` names has not joined the mesh yet, so its network policies do not apply here.",
    cause="`weavemesh status peers` lists the hosts of the mesh with their names.",
    remedy="Start that host, or correct the name in `--policy-from`.",
)
POLICY_HOST_AMBIGUOUS = Code(
    name="policy-host-ambiguous",
    meaning="Several hosts have a name that `--policy-from` names. Only the policies of the host that had it first "
    "count, or none if this host cannot tell.",
    cause="The message has their IDs. `weavemesh status peers` shows their addresses.",
    remedy="Rename the other hosts, or give the ID of the right one to `--policy-from`.",
)
LABELS_UNKNOWN = Code(
    name="labels-unknown",
    meaning="The agent does not know the labels of some pods of this host, and a network policy could select them. "
    "Their connections are denied until it does.",
    cause="In Kubernetes, labels come from the API server. Elsewhere, they come from the runtime when it attaches a "
    "container.",
    remedy="In Kubernetes, check that this node reaches the API server. Elsewhere, restart these containers.",
)
POLICIES_OUTDATED = Code(
    name="policies-outdated",
    meaning="Changes of network policies and labels do not arrive from the Kubernetes API server. The last known "
    "policies are still enforced.",
    cause="The message has the answer of the API server, or says why there is none.",
    remedy="Check that this node reaches the API server. If it forbids a request, apply the whole manifest again.",
)
CLUSTER_DNS_UNKNOWN = Code(
    name="cluster-dns-unknown",
    meaning="A network policy names domains, but the agent does not know the DNS Service of the cluster. Its answers "
    "allow no connections.",
    cause="The agent looks for Services with port 53 in the namespaces `kube-system` and `openshift-dns`. The message "
    "says whether there is none, or why the API server does not list them.",
    remedy="Apply the whole manifest of this release, or create the Service in `kube-system`.",
    follows=(POLICIES_OUTDATED,),
)
DNS_DENIED = Code(
    name="dns-denied",
    meaning="Network policies name domains for some pods, but deny their DNS queries. So these pods find no address, "
    "and the rules with domains allow nothing.",
    cause="A ClusterNetworkPolicy that denies the rest also denies DNS. The message names the policy.",
    remedy="Accept UDP and TCP port 53 to the DNS server in an earlier rule. The message has this rule.",
)
RESOLVER_IGNORED = Code(
    name="resolver-ignored",
    meaning="Network policies name domains for a Kubernetes pod that uses only resolvers whose answers are ignored. "
    "So the rules with domains allow nothing.",
    cause="The pod has `dnsPolicy: None`, and its `dnsConfig` names neither the cluster's DNS nor the node's.",
    remedy="Remove `dnsPolicy` from the pod, or name the cluster's DNS in its `dnsConfig`.",
)
RESOLVER_OUTDATED = Code(
    name="resolver-outdated",
    meaning="A container with domain rules queries a resolver that the host had when the container started. That "
    "resolver does not respond, so the container finds no addresses.",
    cause="The host's resolvers have changed, for example by DHCP. Runtimes copy /etc/resolv.conf only at the start.",
    remedy="Restart the container. With the options of `weavemesh dns-args`, it follows such changes by itself.",
)
DOMAINS_BYPASSED = Code(
    name="domains-bypassed",
    meaning="A network policy names domains for a container whose default route does not lead through the mesh. Its "
    "connections to the outside use another interface, where no policy applies.",
    cause="The container is not one of Docker, and was attached without `--default-route`.",
    remedy="Start it with `--network none`, and connect it with `weavemesh attach --default-route`.",
)
EGRESS_BYPASSED = Code(
    name="egress-bypassed",
    meaning="A Docker container has egress rules, and an interface on which they cannot be enforced.",
    cause="It is also in a network of a driver such as macvlan, ipvlan or overlay, whose packets the host never sees.",
    remedy="Disconnect it from that network, and publish its ports instead.",
)
KUBE_PROXY_IPVS = Code(
    name="kube-proxy-ipvs",
    meaning="kube-proxy runs in IPVS mode, in which connections to Services bypass network policies.",
    cause="This node has network policies, and the interface `kube-ipvs0`.",
    remedy="Set the mode of kube-proxy to nftables or iptables. Then remove `kube-ipvs0`, or restart the node.",
)
POLICIES_LOST = Code(
    name="policies-lost",
    meaning="The stored network policies of this host are lost. So it denies all connections that no policy allows.",
    cause="The file `policies` of the state directory and its copy were damaged or removed.",
    remedy="Apply the policies again, and then run `weavemesh policy delete policies-were-lost`.",
)
