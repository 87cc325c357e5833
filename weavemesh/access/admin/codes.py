"""Problem codes for the mesh file and the admin key."""

from weavemesh.base.problem import Code

REVISION_MISSING = Code(
    name="revision-missing",
    meaning="This host trusts an admin key, but lacks a valid revision of the mesh file, so it starts no containers. "
    "If it has lost a revision, it also denies the connections of running containers. A Kubernetes node does "
    "neither, but may lack routes and names.",
    cause="The host is new or restored, or its key was changed, and no host with the revision is reachable. Or the "
    "key has not signed a revision for this mesh. `weavemesh admin show --on all` shows what each host has.",
    remedy="Wait until a host that has the revision is reachable, or start one. Only if no host has it any more, run "
    "`weavemesh apply` here. If the mesh has no admin key, run `weavemesh admin forget --clear`.",
)
REVISION_BEHIND = Code(
    name="revision-behind",
    meaning="Two hosts trust the same admin key, but say that they have different revisions of the mesh file.",
    cause="A revision usually spreads within seconds. `weavemesh status` on the host that lags says why it cannot "
    "apply one. The numbers are only the hosts' own claims.",
    remedy="Solve the problem of the host that lags. It then catches up by itself.",
    follows=(REVISION_MISSING,),
)
REVISION_OVERRIDDEN = Code(
    name="revision-overridden",
    meaning="A revision of the mesh file was signed without knowledge of another one, and has replaced it. So the "
    "changes of the other one are lost.",
    cause="`weavemesh apply` ran on both sides of a partition, or a former key has signed something that the new key "
    "has not taken over. `weavemesh apply --show` prints the revision that has won. A host that has missed more "
    "than 16 revisions cannot tell, and reports this unless its last one had reached all hosts.",
    remedy="Run `weavemesh apply` with the file that should hold, even if nothing differs.",
)
REVISION_UNSUPPORTED = Code(
    name="revision-unsupported",
    meaning="A later release has signed a revision of the mesh file with parts that this host does not know. If they "
    "are policies, a plain host denies all connections that no other policy allows.",
    cause="The message names the part. `weavemesh status peers` shows the version of each host.",
    remedy="Upgrade weavemesh on this host, or apply a file without that part.",
)
ADMIN_KEY_MISSING = Code(
    name="admin-key-missing",
    meaning="A host trusts no admin key, so the policies and routes of the mesh file do not apply there.",
    cause="It has joined with a copied secret and without `--admin`, or it was off when the mesh adopted its key. "
    "A Kubernetes node needs release 0.5, and the key in its manifest or chart.",
    remedy="Run `weavemesh admin show` on a host that you trust, and `weavemesh admin trust` with its output on the "
    "host that lacks the key. On Kubernetes, set WEAVEMESH_ADMIN of the DaemonSet to that output.",
)
ADMIN_KEY_DIFFERS = Code(
    name="admin-key-differs",
    meaning="Two hosts trust different admin keys, so a new revision of the mesh file reaches only one of them.",
    cause="A host has missed a replacement of the key, which does not travel through the mesh, or was restored from "
    "an older backup. `weavemesh admin show --on all` lists the keys.",
    remedy="Run `weavemesh admin trust --on all` with the key that `weavemesh admin create` has printed last.",
)
