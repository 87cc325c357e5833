"""Problem codes for the address ring and for the TCP port of the control links."""

from weavemesh.base import node_remedies as node
from weavemesh.base.problem import Code

HAS_LEFT = Code(
    name="has-left",
    severity="fatal",
    meaning="This host has left the mesh and handed over its addresses, so it has no tunnels.",
    cause="`weavemesh down --leave` did not finish here.",
    remedy="Run `weavemesh reset`, then `weavemesh up HOST` to join as a new host.",
    node_remedy=node.NEW_HOST,
)
LEFT = HAS_LEFT(
    "this host has left the mesh, and others have its addresses",
    remedy="run `weavemesh reset` on this host, and then `weavemesh up HOST` to join as a new host",
)
NO_RING = Code(
    name="no-ring",
    severity="fault",
    meaning="This host has no address ring yet, so neither it nor its containers get addresses. It is waiting for the "
    "other initial hosts, or for the mesh it is joining.",
    cause="`weavemesh status targets` shows why they do not respond.",
    remedy="Start them, wait while the agent retries, or add another with `weavemesh connect HOST`. Do not create a "
    "second mesh: two meshes with containers cannot merge. To create a first mesh on one host, see "
    "docs/concepts/addresses.md.",
    node_remedy=f"start the other hosts of the mesh, or wait while the agent retries; {node.TARGETS}",
)
INITIAL_PEERS_DIFFER = Code(
    name="initial-peers-differ",
    severity="fault",
    meaning="The initial hosts disagree about who takes part, so they create no mesh.",
    cause="Compare the `Options` line of `weavemesh status --details` on these hosts.",
    remedy="Give each initial host the addresses of all the others, or run the same `weavemesh set --initial-peers "
    "COUNT` on each and restart its agent. Give later hosts `--observer` instead.",
    node_remedy="correct --initial-peers on the plain hosts; in a cluster, the agents elect who creates the mesh",
)
NO_FREE_ADDRESS = Code(
    name="no-free-address",
    severity="fault",
    meaning="A container is waiting for an address. This host has none free, and no other host has donated a block.",
    cause="`weavemesh status ipam` shows the owners and which are unreachable.",
    remedy="Wait if an owner is only slow. Otherwise start the owners, remove some containers, or run `weavemesh "
    "rmpeer NAME` for an owner that is gone for good. Its addresses are reused after two leases, and only while this "
    "host reaches another one.",
)
OWNER_UNREACHABLE = Code(
    name="owner-unreachable",
    severity="fault",
    meaning="A host that owns addresses does not respond. Only it can hand them over.",
    cause="`weavemesh status ipam` shows the owners and their blocks.",
    remedy="Start that host, or run `weavemesh rmpeer NAME` if it is gone for good.",
    grace_s=10.0,
)
INVALID_MESSAGE = Code(
    name="invalid-message",
    severity="fault",
    meaning="Another host sent an invalid IPAM message, which was ignored.",
    cause="Compare `weavemesh version` on both hosts. If they match, it is probably a bug.",
    remedy="Run the same release on both, or file a bug with the output of `weavemesh report`. The next valid message "
    "clears the problem.",
)
OTHER_RANGE = Code(
    name="other-range",
    severity="fault",
    meaning="Hosts have different address ranges, or a host's range has changed since its last start.",
    cause="Compare `Range` and `IPv6Range` in `weavemesh status --details` with `--ipalloc-range` and "
    "`--ipalloc-range6`.",
    remedy="Give the host the mesh's range with `weavemesh set`. If its ring has the wrong range, run `weavemesh "
    "reset` first.",
    node_remedy=f"set WEAVEMESH_IPALLOC_RANGE and WEAVEMESH_IPALLOC_RANGE6 in the DaemonSet as on the other hosts; to "
    f"make a node give up a wrong range, {node.RESET}, and then its other pods",
)
OTHER_MESH = Code(
    name="other-mesh",
    severity="fault",
    meaning="A connected host belongs to a separately created mesh. Both meshes use the same addresses, so no tunnel "
    "connects them.",
    cause="`weavemesh status --json` shows each host's `ring_id`. Each `weavemesh up` without hosts creates a mesh.",
    remedy="A single host without containers joins the other mesh automatically. Otherwise run `weavemesh reset` on "
    "each host of one mesh, which cuts off its containers, then `weavemesh up HOST` with a host of the other.",
    node_remedy="if only some nodes are in the wrong mesh, run `kubectl weavemesh reset --on NODE,...`; to move this "
    "whole cluster to the other mesh, set WEAVEMESH_OBSERVER=yes and WEAVEMESH_TARGETS=HOST in the DaemonSet, wait for "
    "the rollout, and run `kubectl weavemesh reset --on all`; then delete the pods of the nodes that were reset; a "
    "plain host moves to this mesh with `weavemesh reset` and `weavemesh up NODE` there",
)
ADDRESS_RECLAIMED = Code(
    name="address-reclaimed",
    severity="fault",
    meaning="Local containers use addresses that now belong to another host, which receives their packets. "
    "An ephemeral host disconnects them.",
    cause="This host was removed or is ephemeral, and stayed silent beyond its lease. Or someone ran `weavemesh ipam "
    "yield`. `weavemesh status pods` lists the addresses.",
    remedy="Restart these containers to give them new addresses. On an ephemeral host, repeat `weavemesh attach` or "
    "`weavemesh expose` if that gave the address.",
    node_note=node.DELETE_POD,
    node_help=node.DELETE_POD,
)
LEASE_EXPIRED = Code(
    name="lease-expired",
    severity="fault",
    meaning="This ephemeral host has reached no permanent host for its lease. Others may take over its addresses, so "
    "it has closed its tunnels and disconnected its containers and devices.",
    cause="`weavemesh status targets` and `weavemesh status peers` show why no permanent host answers.",
    remedy="Start a permanent host, or restore the connection to one. This host then rejoins by itself. Only if all "
    "permanent hosts are gone for good, make this one permanent with `weavemesh set --unset ephemeral`, and restart "
    "its agent. Kubernetes nodes are always permanent.",
    node_help="restore the host's connection to a permanent host; Kubernetes nodes are always permanent",
)
BLOCK_DISPUTED = Code(
    name="block-disputed",
    severity="fault",
    meaning="Two hosts claim the same address block. This host ignores the new claim. The owner reports it "
    "immediately, other hosts after two minutes.",
    cause="A host was removed during a partition, or restored from a backup. On an overloaded mesh, a transfer may "
    "just be delayed. Compare `weavemesh status ipam` on both hosts.",
    remedy="If each host lists the block as its own, run `weavemesh ipam yield BLOCK` on the one that the message "
    "names first, and restart its containers in that block. If that host keeps claiming a block that its own status "
    "does not list, something else uses its key: see docs/guides/secrets.md.",
    node_note=node.DELETE_POD,
    follows=(LEASE_EXPIRED,),
)
RING_LOST = Code(
    name="ring-lost",
    severity="fault",
    meaning="This host has lost both copies of the address ring, and is waiting for another host to send it.",
    cause="`weavemesh status targets` and `weavemesh status peers` show why no other host answers.",
    remedy="Start another host, or add one with `weavemesh connect HOST`. Only if no host has the ring, remove "
    "`wait-for-ring` from the state directory.",
    node_remedy="start another host of the mesh; only if no host has the ring, remove /var/lib/weavemesh/wait-for-ring "
    f"on this node; {node.TARGETS}",
)
IPV6_RANGE_LOST = Code(
    name="ipv6-range-lost",
    severity="fault",
    meaning="The address ring was lost and recreated with a different IPv6 range. Older containers have only IPv4.",
    cause="`weavemesh status pods` lists the containers with their addresses.",
    remedy="Recreate the older containers.",
)
RING_UNUSABLE = Code(
    name="ring-unusable",
    severity="fault",
    meaning="The stored address ring is damaged or belongs to another host. The agent does not start, because it could "
    "assign an address twice.",
    cause="Usually the state directory was only partly restored or copied.",
    remedy="Restore all files of one host, or run `weavemesh reset` and then `weavemesh up HOST` to join as a new "
    "host.",
    node_remedy=f"restore /var/lib/weavemesh on the node from a backup; or {node.RESET}, and then its other pods",
)
RANGE_OVERLAP = Code(
    name="range-overlap",
    severity="fault",
    meaning="The mesh's address range contains an address that this host needs outside the mesh, such as that of a "
    "time server or of a bridge for virtual machines. On Kubernetes, it must not overlap Services or nodes either.",
    cause="The `Overlap` lines of `weavemesh status` show the host's own networks in the range.",
    remedy="Move the machine, bridge or container to another address. Only a new mesh can choose another range.",
)
TCP_PORT_TAKEN = Code(
    name="tcp-port-taken",
    severity="fault",
    meaning="Another process uses the TCP control port, so the agent does not start.",
    cause="`ss -tlnp` shows the process. Weave Net uses the same port.",
    remedy="Stop that process, or run `weavemesh set --port PORT`.",
    node_remedy="stop the process that has the port, which `ss -tulnp` shows, or choose another; "
    f"{node.option('port')}",
)
