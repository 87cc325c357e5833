"""Problem codes for kubelet forwarding."""

from weavemesh.base.problem import Code

NODE_ADDRESS_SHARED = Code(
    name="node-address-shared",
    severity="fault",
    meaning="Several Kubernetes nodes share an address. `kubectl logs`, `kubectl exec` and metrics-server reach at "
    "most one of them. With `--node-network`, so do all clients in other clouds. Pods still reach each other.",
    cause="Usually two clouds use the same private network, or a stale Node object remains. See `kubectl get nodes -o "
    "wide`.",
    remedy="Give each node a unique address, or delete the stale node. If the cluster has its own tunnel to kubelets, "
    "you can instead set WEAVEMESH_NO_KUBELET_FORWARDING=yes in the DaemonSet.",
)
