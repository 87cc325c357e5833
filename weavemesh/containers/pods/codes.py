"""Problem codes for this host's pods, and for the extra mesh address that `weavemesh expose` gives the host."""

from weavemesh.base.problem import Code
from weavemesh.mesh.control.codes import ADDRESS_RECLAIMED, LEASE_EXPIRED

POD_ADDRESS_LOST = Code(
    name="pod-address-lost",
    severity="fault",
    meaning="This host no longer owns a running container's address, so other hosts cannot reach it.",
    cause="Usually this host lost its state directory. `weavemesh status ipam` shows the owners.",
    remedy="Recreate the container. If the owner is this host's former identity, `weavemesh rmpeer ID` frees the "
    "address.",
)
CONTAINER_CUT_OFF = Code(
    name="container-cut-off",
    severity="fault",
    meaning="A running container has lost its interface in the mesh, or its connection to Docker's bridges.",
    cause="Usually it has not rejoined after `down` or `reset`, or `podman network reload` ran without an agent.",
    remedy="Restart the container. With Podman, `podman network reload NAME` is enough.",
    follows=(ADDRESS_RECLAIMED, LEASE_EXPIRED),
    # The agent can take 10 s to learn that a container of Podman has stopped.
    grace_s=15.0,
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
    meaning="A pod's bandwidth annotation has no effect, because its node lacks the standard CNI plugin `bandwidth`.",
    cause="The agent searches the CNI binary directory at startup.",
    remedy="Install the plugin there, for example from the containernetworking-plugins or kubernetes-cni package. "
    "Restart the agent's pod, then the affected pods.",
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
