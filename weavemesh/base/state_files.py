"""Declares each file of the state directory. `make docs` generates the lists in docs/internals/state.md from this.

To add a file, declare it here, and pass the declaration to the methods of `StateDirectory`. The declarations do not
stand in the packages that own the files, because opening or resetting the directory needs all of them, and a command
must not import the whole agent for that. Each docstring names the module that defines the file's content.
"""

from typing import Final

from weavemesh.base import node_remedies
from weavemesh.base.own_pod import WORKLOAD, with_node_note
from weavemesh.base.state_file import Copy, Format, Header, LossReport, StateFile, Urgency

_API_SERVER_HAS_IT: Final = "remove it, because the API server has its content"
_ADD_ROUTES_AGAIN: Final = "remove it, and add the routes again"

# The host and its starts

IDENTITY_KEY: Final = StateFile(
    name="identity.key",
    format=Format.TEXT,
    header=Header.OWN,
    content="the host's identity",
    without_it="Without it, the agent does not start until a backup is restored or the host is reset.",
    predates_copies=True,
)
"""Owned by `weavemesh.credentials.identity`."""

WIREGUARD_KEY: Final = StateFile(
    name="wireguard.key",
    format=Format.TEXT,
    header=Header.OWN,
    content="the host's WireGuard key",
    without_it="Without it, the agent generates a new key.",
    predates_copies=True,
)
"""Owned by `weavemesh.credentials.identity`."""

ROTATION: Final = StateFile(
    name="rotation",
    format=Format.TEXT,
    content="the fingerprints of the new and the old cluster secret in the last rotation",
    without_it="Without it, the agent does not recognize a `secret.next` that an abandoned rotation has left behind.",
    is_dispensable=True,
)
"""Owned by `weavemesh.credentials.accepted_secrets`."""

MACHINE: Final = StateFile(
    name="machine",
    format=Format.JSON,
    content="the host's IP addresses, which show whether the directory has moved to another machine",
    without_it="Without it, the machine that has started later counts as the clone if two share an identity.",
    is_dispensable=True,
)
"""Owned by `weavemesh.mesh.peers.machine`."""

LOCK: Final = StateFile(
    name="lock",
    format=Format.TEXT,
    header=Header.NONE,
    copy=Copy.NONE,
    content="the ID of the process that has locked the directory",
    without_it="The next start creates it again.",
    is_written_at_start=True,
)
"""Owned by `weavemesh.base.state_directory`."""

EPOCH: Final = StateFile(
    name="epoch",
    format=Format.TEXT,
    urgency=Urgency.ALWAYS,
    content="the number of the agent's last run",
    without_it="Without it, the agent takes the next number from the clock.",
    is_written_at_start=True,
    predates_copies=True,
)
"""Owned by `weavemesh.base.state_directory`. mesh/guard/loader.c also reads it, in C."""

RESERVE: Final = StateFile(
    name="reserve",
    format=Format.BINARY,
    header=Header.OWN,
    copy=Copy.NONE,
    content="space for [a full disk](#writes-on-a-full-disk)",
    without_it="The agent writes it again once there is room.",
    is_dispensable=True,
)
"""Owned by `weavemesh.base.reserve`."""

# Options

LAST_OPTIONS: Final = StateFile(
    name="last-options.json",
    format=Format.JSON,
    header=Header.NONE,
    urgency=Urgency.UNLESS_IT_GROWS,
    content="the options of the last start, and those that are kept for the next one",
    without_it="Without it, the agent does not start until it is given the options again.",
    is_written_at_start=True,
    predates_copies=True,
)
"""Owned by `weavemesh.config.last_start`. It contains no secrets."""

STATE_FOLDER: Final = StateFile(
    name="state-folder",
    format=Format.TEXT,
    content="the path of the last start's state directory, if that is not the default",
    without_it="Without it, the agent does not start until it is given `--state-dir` again.",
    predates_copies=True,
)
"""Owned by `weavemesh.config.folders`, which also chooses its directory. mesh/guard/loader.c also reads it, in C."""

INVITED_OPTIONS: Final = StateFile(
    name="invited-options",
    format=Format.JSON,
    content="the options that came with the invitation, as stored by releases up to 0.7.0",
    without_it="It is read only until `last-options.json` has taken them over. Without it, only `--dns-domain` is "
    "taken over.",
    loss_report=LossReport("the options that came with this host's invitation", "join again with a new invitation"),
    remedy_if_newer="remove it, and give the options again",
)
"""Owned by `weavemesh.config.last_start`."""

STORED_OPTIONS: Final = StateFile(
    name="stored-options",
    format=Format.JSON,
    content="a note of the options that were set, as stored by releases 0.6.0 and 0.7.0",
    without_it="Nothing reads it, and the next start removes it.",
    is_dispensable=True,
)
"""`weavemesh.config.last_start` removes it."""

# Addresses and other hosts

RING: Final = StateFile(
    name="ring",
    format=Format.BINARY,
    copy=Copy.UNSYNCED,
    urgency=Urgency.ON_REQUEST,
    content="the address ring, and the addresses of containers",
    without_it="Without it, other hosts supply the ring, and running containers keep their addresses. The addresses "
    "from `ipam allocate` must be claimed again.",
    predates_copies=True,
)
"""Owned by `ipam_crdt.snapshot`. `weavemesh.agent.lost_ring` deals with its loss."""

WAIT_FOR_RING: Final = StateFile(
    name="wait-for-ring",
    format=Format.EMPTY,
    content="a marker that the host waits for another one to send the lost ring",
    without_it="If it is removed, a waiting agent recreates the ring.",
)
"""Owned by `weavemesh.agent.lost_ring`. An operator removes it if no other host has the ring."""

IPV6_RANGE: Final = StateFile(
    name="ipv6-range",
    format=Format.TEXT,
    content="the `--ipalloc-range6` with which the host joined",
    without_it="Without it, the agent compares its option with those of the other hosts, and stores it again.",
    predates_copies=True,
)
"""Owned by `weavemesh.agent.startup`. It is empty if the mesh derives its range from the ring."""

MESH: Final = StateFile(
    name="mesh",
    format=Format.BINARY,
    copy=Copy.UNSYNCED,
    urgency=Urgency.ON_REQUEST,
    content="[a cache](#what-other-hosts-have-published) of what the other hosts have published",
    without_it="Without it, the agent removes the tunnel to each host whose record does not arrive again within 5 s, "
    "and restores the tunnel once it does.",
    is_dispensable=True,
    predates_copies=True,
)
"""Owned by `gossip.mesh`. `weavemesh.mesh.control.gossip_cache` decides when it is written."""

ANSWERED: Final = StateFile(
    name="answered",
    format=Format.TEXT,
    copy=Copy.UNSYNCED,
    content="the list of hosts whose tunnels have answered",
    without_it="Without it, probes rebuild the list.",
    is_dispensable=True,
    predates_copies=True,
)
"""Owned by `weavemesh.mesh.connectivity.liveness.answered_peers`."""

LAST_SEEN: Final = StateFile(
    name="last-seen",
    format=Format.JSON,
    copy=Copy.UNSYNCED,
    content="the time at which each host was last seen",
    without_it="Without it, a silent host counts as last seen when it last renewed its lease.",
    is_dispensable=True,
)
"""Owned by `weavemesh.mesh.connectivity.liveness.absent_peers`."""

RELAY: Final = StateFile(
    name="relay",
    format=Format.JSON,
    content="the last relay request of each host",
    without_it="Without it, old requests can be replayed.",
    is_dispensable=True,
    predates_copies=True,
)
"""Owned by `weavemesh.agent.startup`."""

OUTSIDE_RESOLVERS: Final = StateFile(
    name="outside-resolvers",
    format=Format.TEXT,
    content="the host's last resolvers outside the routed networks, with which the agent looks up its targets",
    without_it="Without it, a host whose resolvers are behind a route cannot follow its gateway to a new address.",
    is_dispensable=True,
)
"""Owned by `weavemesh.mesh.control.outside_resolvers`."""

# The guard

GUARD: Final = StateFile(
    name="guard",
    format=Format.MESSAGEPACK,
    urgency=Urgency.ALWAYS,
    content="what [the guard](guard.md) protects, and which resolvers in the mesh's range are outside the mesh",
    without_it="A copy in `/run/weavemesh` takes precedence. Without either, the agent builds the guard from its "
    "other files.",
    is_dispensable=True,
)
"""Owned by `weavemesh.mesh.guard.saved`."""

GUARD_BOOT: Final = StateFile(
    name="guard.boot",
    format=Format.BINARY,
    urgency=Urgency.ALWAYS,
    content="the guard's finished rules for the next boot",
    without_it="Without it, the host is unprotected from the boot until the agent starts.",
    is_dispensable=True,
)
"""Owned by `weavemesh.mesh.guard.boot_file`. Only mesh/guard/loader.c reads it, in C, and its unit waits for it."""

# Containers and their policies

NAMES: Final = StateFile(
    name="names",
    format=Format.MESSAGEPACK,
    copy=Copy.UNSYNCED,
    urgency=Urgency.UNLESS_IT_GROWS,
    content="the names and labels of the host's containers",
    without_it="Without it, labels and added names are lost, and policies that could select a running container deny "
    "its traffic.",
    loss_report=LossReport(
        "the labels of this host's containers and the names that were added by hand",
        f"restart the {WORKLOAD}s that need labels, repeat `weavemesh dns add`",
    ),
    remedy_if_newer="remove it, and create the containers again to give them names",
    predates_copies=True,
)
"""Owned by `weavemesh.mesh.directory.saved`."""

DELEGATED: Final = StateFile(
    name="delegated",
    format=Format.MESSAGEPACK,
    copy=Copy.UNSYNCED,
    content="the bridges of the pods that other CNI plugins have connected",
    without_it="Without it, the agent forgets these bridges until the pods are restarted.",
    loss_report=LossReport(
        f"the bridges of the {WORKLOAD}s that another CNI plugin has connected", f"restart those {WORKLOAD}s"
    ),
    predates_copies=True,
)
"""Owned by `weavemesh.containers.pods.delegated`."""

GROUPS: Final = StateFile(
    name="groups",
    format=Format.BINARY,
    content="the multicast groups that containers have joined",
    without_it="Without it, the containers report their groups again.",
    is_dispensable=True,
)
"""Owned by `weavemesh.containers.multicast.model`. It extends the format that hosts send each other."""

MIRRORS: Final = StateFile(
    name="mirrors",
    format=Format.MESSAGEPACK,
    urgency=Urgency.UNLESS_IT_GROWS,
    content="the traffic mirrors",
    without_it="Without it, the mirrors must be started again.",
    loss_report=LossReport("the traffic mirrors of this host", "start them again with `weavemesh mirror`"),
    remedy_if_newer="remove it, and start the mirrors again",
    predates_copies=True,
)
"""Owned by `weavemesh.operations.mirror.saved`."""

POLICIES: Final = StateFile(
    name="policies",
    format=Format.JSON,
    urgency=Urgency.ALWAYS,
    content="the policies that apply on this host",
    without_it="Without it, the policy `policies-were-lost` denies whatever no other policy allows, also on hosts "
    "that follow this one. A Kubernetes node keeps its rules until the API server answers.",
    remedy_if_newer="remove it, and apply the network policies again",
    predates_copies=True,
)
"""Owned by `weavemesh.policy.sources`. `weavemesh.agent.lost_files` deals with its loss."""

DOMAINS: Final = StateFile(
    name="domains",
    format=Format.TEXT,
    header=Header.OWN,
    copy=Copy.NONE,
    content="the addresses that containers have resolved for the domains in their policies",
    without_it="Without it, a container reaches such an address again only after its next lookup.",
    is_dispensable=True,
)
"""Owned by `weavemesh.policy.domains.address_file`, which appends to it."""

RESOLVERS: Final = StateFile(
    name="resolvers",
    format=Format.JSON,
    content="the host's former resolvers, which policies still trust",
    without_it="Without it, the containers that use those resolvers must be restarted.",
    is_dispensable=True,
)
"""Owned by `weavemesh.policy.domains.former_resolvers`."""

# Access to the mesh

ADMIN_TRUST: Final = StateFile(
    name="admin.trust",
    format=Format.JSON,
    urgency=Urgency.ALWAYS,
    content="the trusted and retired admin keys, the lowest acceptable revision, and that revision's names and "
    "resolvers",
    without_it="The agent also keeps this file beside the secret and in `/run/weavemesh`, and uses the newest of the "
    "three.",
    remedy_if_newer=with_node_note("remove it, and run `weavemesh admin trust KEY`", node_remedies.GIVE_ADMIN_KEY),
)
"""Owned by `weavemesh.access.admin.trust`."""

REVISION: Final = StateFile(
    name="revision",
    format=Format.MESSAGEPACK,
    urgency=Urgency.ALWAYS,
    content="the current revision of the mesh file",
    without_it="Without it, the host denies all connections that no local policy allows, until another host supplies "
    "the revision.",
    remedy_if_newer="remove it; other hosts send it again",
)
"""Owned by `weavemesh.access.admin.saved`."""

ROUTES: Final = StateFile(
    name="routes",
    format=Format.JSON,
    urgency=Urgency.UNLESS_IT_GROWS,
    content="the local routes",
    without_it="Without it, the agent takes them from `guard`.",
    loss_report=LossReport("any routes that `weavemesh route list` lacks", "repeat `weavemesh route add` for them"),
    remedy_if_newer=_ADD_ROUTES_AGAIN,
)
"""Owned by `weavemesh.access.routes.saved`."""

SIGNED_ROUTES: Final = StateFile(
    name="signed-routes",
    format=Format.JSON,
    urgency=Urgency.ALWAYS,
    content="the routes of the mesh file",
    without_it="Without it, the agent takes them from `guard`.",
    remedy_if_newer=_ADD_ROUTES_AGAIN,
)
"""Owned by `weavemesh.access.routes.saved`. It is separate, because a network may have a route of each kind."""

DEVICES: Final = StateFile(
    name="devices",
    format=Format.MESSAGEPACK,
    urgency=Urgency.ON_REQUEST,
    content="the host's laptops and phones, with their keys",
    without_it="Without it, the devices must be added again.",
    loss_report=LossReport("the laptops and phones of this host", "repeat `weavemesh device add`"),
    remedy_if_newer="remove it, and add the devices again",
)
"""Owned by `weavemesh.access.devices.saved`."""

INVITATIONS: Final = StateFile(
    name="invitations",
    format=Format.MESSAGEPACK,
    urgency=Urgency.ON_REQUEST,
    content="the invitations, with their keys",
    without_it="Without it, the open invitations no longer work.",
    remedy_if_newer="remove it, and invite again",
)
"""Owned by `weavemesh.access.invitations.service`."""

# Kubernetes

KUBERNETES: Final = StateFile(
    name="kubernetes",
    format=Format.JSON,
    content="a cache of the cluster's ID, and of the nodes to connect to",
    without_it="Without it, the agent needs the API server in order to start.",
    remedy_if_newer=_API_SERVER_HAS_IT,
    predates_copies=True,
)
"""Owned by `weavemesh.kube.cluster_cache`."""

CLUSTER_NODES: Final = StateFile(
    name="cluster-nodes",
    format=Format.JSON,
    urgency=Urgency.ALWAYS,
    content="the ID of each node in a named cluster",
    without_it="Without it, the API server supplies the IDs again. If it was damaged, no selector admits the pods of "
    "other nodes until then.",
    remedy_if_newer=_API_SERVER_HAS_IT,
)
"""Owned by `weavemesh.mesh.directory.clusters`."""

NODES: Final = StateFile(
    name="nodes",
    format=Format.JSON,
    urgency=Urgency.ALWAYS,
    content="the nodes in [the node networks](../reference/kubernetes.md)",
    without_it="Without it, the nodes of other clouds are unreachable until the API server answers. After a boot, "
    "packets to them are also unencrypted until then.",
    remedy_if_newer=_API_SERVER_HAS_IT,
)
"""Owned by `weavemesh.access.nodes.saved`."""

RESET_REQUESTED: Final = StateFile(
    name="reset-requested",
    format=Format.EMPTY,
    header=Header.NONE,
    copy=Copy.NONE,
    content="a marker that the node's agent must start as a new host",
    without_it="Without it, the node keeps its state.",
    is_dispensable=True,
)
"""Owned by `weavemesh.agent.fresh_start`. An operator can also create it."""

ALL: Final = tuple(value for value in globals().values() if isinstance(value, StateFile))
"""All declarations above, in their order."""


def named(name: str) -> StateFile:
    """Return the declaration of the file with this name, or the defaults if it comes from a later release."""
    unknown = StateFile(name=name, format=Format.BINARY, content="unknown", without_it="unknown")
    return next((file for file in ALL if file.name == name), unknown)
