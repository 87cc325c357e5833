"""Problem codes for this host's pods, and for the extra mesh address that `weavemesh expose` gives the host."""

from weavemesh.base.problem import Code

POD_ADDRESS_LOST = Code(
    name="pod-address-lost",
    severity="fault",
    meaning="This host no longer owns a running container's address, so other hosts cannot reach it.",
    cause="Usually this host lost its state directory. `weavemesh status ipam` shows the owners.",
    remedy="Recreate the container. If the owner is this host's former identity, `weavemesh rmpeer ID` frees the "
    "address.",
)
EXPOSE_FAILED = Code(
    name="expose-failed",
    severity="fault",
    meaning="The kernel rejects the local route for the `weavemesh expose` address, so its packets are lost.",
    cause="See `ip route show table local`.",
    remedy="Check that `lo` is up. The agent retries every 30 s until you run `weavemesh hide`.",
)
CNI_PLUGIN_MISSING = Code(
    name="cni-plugin-missing",
    severity="fault",
    meaning="A pod's bandwidth annotation or `hostPort` has no effect on its node.",
    cause="The node lacks the standard CNI plugin `bandwidth`, for which the agent searches at startup. Or the plugin "
    "`portmap` finds neither `iptables` nor `nft` (1.0.1 or newer) in the container runtime's `PATH`.",
    remedy="For `bandwidth`, copy it to the CNI binary directory from the containernetworking-plugins or "
    "kubernetes-cni package, and restart the agent's pod. For `portmap`, install the iptables package on the node. "
    "Then restart the affected pods.",
)
LOAD_BALANCER_UNREACHABLE = Code(
    name="load-balancer-unreachable",
    severity="fault",
    meaning="This node's pods cannot reach the external address of a Service with `externalTrafficPolicy: Local`, such "
    "as an ingress controller. Clients outside the cluster are unaffected.",
    cause="The Service has no endpoint on this node. kube-proxy would forward the connections of pods to another node, "
    "but does not recognise them: its `clusterCIDR` is usually missing, or is not the mesh's range.",
    remedy="With kubeadm or kind, run `kubectl -n kube-system edit configmap kube-proxy`, set `detectLocalMode` to "
    "`InterfaceNamePrefix` and `interfaceNamePrefix` under `detectLocal` to `wmv`, and run `kubectl -n kube-system "
    "rollout restart daemonset/kube-proxy`. With k3s or RKE2, add `detect-local-mode=InterfaceNamePrefix` and "
    "`pod-interface-name-prefix=wmv` to `kube-proxy-arg` on each node. With any installer, you can instead set "
    "kube-proxy's `clusterCIDR` to the mesh's ranges. The agent checks again every 20 s.",
)
