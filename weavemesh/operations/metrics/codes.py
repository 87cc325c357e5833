"""Problem codes for the metrics server."""

from weavemesh.base.problem import Code

METRICS_PORT_TAKEN = Code(
    name="metrics-port-taken",
    severity="fault",
    meaning="The agent cannot listen on `--metrics-addr`. A member retries, and a new host does not start.",
    cause="`ss -tlnp` shows the process on that port, and `ip address` this host's addresses.",
    remedy="Stop that process, or run `weavemesh set --metrics-addr ADDRESS` or `weavemesh set --unset metrics-addr`.",
    node_remedy="set WEAVEMESH_METRICS_ADDR in the DaemonSet to another address or port, or to none",
)
