"""Problem codes for the names, labels and cluster memberships that hosts publish."""

from weavemesh.base.problem import Code

TOO_MANY_NAMES = Code(
    name="too-many-names",
    severity="fault",
    meaning="This host has more names and labels than it can publish. Other hosts cannot resolve some of its "
    "containers, and may deny their connections.",
    cause="`weavemesh ps --all` on another host shows which names have arrived.",
    remedy="Run fewer containers on this host, or give them fewer labels.",
)
CLUSTER_UNCONFIRMED = Code(
    name="cluster-unconfirmed",
    severity="fault",
    meaning="A host claims to belong to this named cluster, but no Node object confirms it. No policy selector allows "
    "its pods, and any deny rule that could match them applies.",
    cause="Another cluster has the same name, the host's node was deleted, or an agent does not reach the API server. "
    "`kubectl get node NAME -o yaml` shows the annotation weavemesh.io/peer, which must have the host's ID.",
    remedy="Give each cluster a unique name. Shut down deleted nodes, and check that the others reach the API server.",
    grace_s=30.0,
)
