"""Problem codes for the mesh file and the admin key."""

from weavemesh.base import node_remedies as node
from weavemesh.base.problem import Code

TRUST_THE_KEY = "run `weavemesh admin trust KEY` with what `weavemesh admin show` prints on a host that you trust"

REVISION_MISSING = Code(
    name="revision-missing",
    # Running containers lack the policies of a revision that this host never had.
    severity="open",
    meaning="This host trusts an admin key but has no valid revision of the mesh file, so it starts no containers. If "
    "it lost a revision, it also denies running containers' connections. A Kubernetes node does neither, but may lack "
    "routes and names.",
    cause="The host is new, restored or has a new key, and reaches no host with the revision. Or the key has signed no "
    "revision for this mesh. Compare `weavemesh admin show --on all`.",
    remedy="Wait for a host with the revision, or start one. Only if none has it, run `weavemesh apply FILE` here. If "
    "the "
    "mesh has no admin key, run `weavemesh admin forget --clear`.",
    node_note=node.MESH_FILE,
)
REVISION_BEHIND = Code(
    name="revision-behind",
    severity="open",
    meaning="Two hosts trust the same admin key but report different revisions of the mesh file.",
    cause="Revisions usually spread within seconds. `weavemesh status` on the lagging host shows why it cannot apply "
    "one. The reported numbers are unverified.",
    remedy="Fix the lagging host. It then catches up automatically.",
    follows=(REVISION_MISSING,),
)
REVISION_OVERRIDDEN = Code(
    name="revision-overridden",
    # The lost changes may have taken access away.
    severity="open",
    meaning="A revision of the mesh file replaced a concurrent one, whose changes are lost.",
    cause="`weavemesh apply` ran on both sides of a partition, or a previous key signed changes that the new key did "
    "not adopt. The later one wins, and `weavemesh apply --show` prints it. "
    " A host that missed more than 16 revisions cannot tell, and "
    "reports this unless its last one reached all hosts.",
    remedy="Run `weavemesh apply FILE` with the intended file, even if nothing differs.",
    node_note=node.MESH_FILE,
)
REVISION_UNSUPPORTED = Code(
    name="revision-unsupported",
    severity="fault",
    meaning="The mesh file has parts that need a newer release. If they are policies for containers, a plain host "
    "denies all connections that no other policy allows. If they are policies for hosts, its own ports stay open.",
    cause="`weavemesh status peers` shows each host's version.",
    remedy="Upgrade weavemesh on this host, or apply a file without that part.",
)
HOST_UNPROTECTED = Code(
    name="host-unprotected",
    severity="open",
    meaning="A policy for hosts selects a host whose release ignores it, so that host's ports are open to the mesh. "
    "Devices still reach it only as the policy allows.",
    cause="It runs 0.7.0, and joined or was downgraded after the policy was applied.",
    remedy="Upgrade weavemesh on that host.",
)
ADMIN_KEY_MISSING = Code(
    name="admin-key-missing",
    severity="open",
    meaning="A host trusts no admin key, so the mesh file's policies and routes do not apply there. While the file "
    "has policies, a plain host without the key starts no containers, but those that already run stay open.",
    cause="It joined with a copied secret and without `--admin`, or was down when the mesh adopted its key. A "
    "Kubernetes node needs the key in its manifest or chart.",
    remedy="Run `weavemesh admin show` on a trusted host, and pass its output to `weavemesh admin trust` on the "
    "affected host. On Kubernetes, set it as the DaemonSet's WEAVEMESH_ADMIN.",
    node_remedy=f"give that host the admin key; in a cluster, {node.GIVE_ADMIN_KEY}",
)
ADMIN_KEY_DIFFERS = Code(
    name="admin-key-differs",
    severity="open",
    meaning="Two hosts trust different admin keys, so new revisions of the mesh file reach only one.",
    cause="A host was restored from an old backup, or missed a key replacement, which the mesh does not propagate. "
    "`weavemesh admin show --on all` lists the keys.",
    remedy="Run `weavemesh admin trust --on all` with the latest key from `weavemesh admin create`.",
    node_remedy=f"give all hosts the latest admin key; in a cluster, {node.GIVE_ADMIN_KEY}",
)
