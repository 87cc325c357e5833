"""Runs the agent of a Kubernetes node, configured from the API server.

The order of the steps matters:

1. Install the CNI executables, because the container runtime may need them at any time to delete pods.
2. If the state directory may have been left behind by another cluster, check its origin with the API server. Otherwise,
   postpone the check until the agent is running.
3. Check that the mesh's range does not overlap the cluster's addresses, and elect the founder, the peer that creates
   the mesh.
4. Start the agent.
5. When the agent is ready and knows the network policies, install the CNI configuration, which allows the runtime to
   create pods.
"""

import hashlib
from collections.abc import Awaitable, Callable, Collection, Mapping, MutableMapping
from functools import cache as memoize
from functools import partial
from math import inf
from pathlib import Path
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from weavemesh import __version__
from weavemesh.agent import fresh_start
from weavemesh.agent.foreground import run_in_foreground
from weavemesh.base import api_server
from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import NODE_VARIABLE
from weavemesh.base.state_directory import StateDirectory
from weavemesh.base.types import Endpoint
from weavemesh.config.agent_config import NICKNAME_CHARACTERS_MAX, AgentConfig, check
from weavemesh.config.node_options import refuse_on_node
from weavemesh.config.options import Options
from weavemesh.config.variables import reject_misspelt_mesh_options
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.credentials.identity import Identity
from weavemesh.kube import ranges
from weavemesh.kube.agent_updates import NodeSetup
from weavemesh.kube.cluster_api import Cluster, ClusterError
from weavemesh.kube.cluster_cache import ClusterCache
from weavemesh.kube.cluster_client import ClusterClient
from weavemesh.kube.cluster_watch import ClusterWatch
from weavemesh.kube.decisions import node_id, nodes_to_dial, targets_of
from weavemesh.kube.first_start import FirstStart
from weavemesh.kube.founder_election import OUTSIDE, FounderWatch, elect_founder
from weavemesh.kube.node import Node
from weavemesh.kube.node_controller import NodeController, OwnNode, Restart, RestartReason
from weavemesh.kube.state_origin import NEW_CA_WAIT_S, OriginCheck, ca_digest, read_stored_state

NAMESPACE: Final = "WEAVEMESH_POD_NAMESPACE"
HEALTH_ADDR: Final = "WEAVEMESH_HEALTH_ADDR"
LEASE: Final = "30m"
"""Default address lease on Kubernetes. It is shorter than on other hosts, because nodes are replaced often and
Kubernetes reschedules their pods.
"""
_RESTARTS: Final[dict[RestartReason, str]] = {
    "left": "this host has left the mesh and starts again as a new host",
    "other-cluster": "the state of this node comes from another cluster ({evidence}), so it starts again as a new host",
    "founder": "the node that was to create the mesh is gone, so this one starts again to create it",
    "cluster-id": "the other nodes know this cluster by another ID, so the agent starts again with theirs",
}


class Installer(Struct, frozen=True):
    """Installs the CNI plugin for the container runtime."""

    executables: Callable[[], None]
    configuration: Callable[[], None]
    missing_plugins: Collection[str] = ()
    """The standard CNI plugins that the configuration would chain, but that are not installed on the node."""

    def everything(self) -> None:
        self.executables()
        self.configuration()


class Folders(Struct, frozen=True):
    """Absolute paths of the agent's state and run directories."""

    state: Path
    run: Path


def run_on_node(
    options: Options,
    folders: Folders,
    *,
    environment: MutableMapping[str, str],
    installer: Installer,
    run_agent: Callable[..., Awaitable[None]],
    connect: Callable[[], Cluster] = ClusterClient.of_this_pod,
    say: Callable[[str], None],
) -> RestartReason | None:
    """Run the agent until it is stopped. Return the reason why it must be restarted, or None if no restart is needed.

    If the agent must restart as a new host, a reset is requested in the state directory
    (`weavemesh.agent.fresh_start`). Raises UserError if the agent cannot start.
    """
    node, namespace = _required(environment, NODE_VARIABLE), _required(environment, NAMESPACE)
    refuse_on_node(options)
    config = check(options, state_dir=folders.state, run_dir=folders.run, environment=environment)
    ClusterSecret.load(config.secret_file, environment=dict(environment), force=config.force_weak_secret)
    health_addr = _health_addr(environment.get(HEALTH_ADDR))
    install_error = _try_install(installer)
    with StateDirectory.open(folders.state) as folder:
        peer = Identity.load_or_create(folder.path, nickname=node).name
        state = read_stored_state(folder, peer=peer)
    saved, origin, connect = state.cache, OriginCheck(state, namespace=namespace), memoize(connect)
    # The running pods of a member need its agent. The controller tries again, and reports the failure.
    if install_error is not None and saved is None:
        raise install_error

    def restart(reason: RestartReason | None) -> RestartReason | None:
        if reason in ("left", "other-cluster"):
            fresh_start.request(folders.state)
        if reason is not None:
            say(_RESTARTS[reason].format(evidence=origin.evidence))
        return reason

    def save_nodes(nodes: tuple[Node, ...], cluster: str) -> None:
        known = _cache(cluster, cache.founder, node, nodes)
        replace(known, cluster_uid=origin.cluster_uid, ca_digest=ca_digest()).save(folders.state)

    # An agent that has been in the mesh never exits for lack of the API server.
    on_failure = partial(_exit_if_stuck, FirstStart()) if saved is None else lambda _: None
    if saved is None:
        _require_api_server(connect)
    wait_s = _origin_wait_s(saved)
    if wait_s is not None and origin.ask(connect, wait_s=wait_s, say=say, on_failure=on_failure):
        return restart("other-cluster")
    setup = NodeSetup(
        ranges=config.ranges,
        node_networks=config.node_networks,
        namespace=namespace,
        port=config.port,
        api_server=environment.get(api_server.HOST_VARIABLE, ""),
        api_service=str(api_server.service_address(environment) or ""),
        missing_plugins=installer.missing_plugins,
    )
    is_founder, founder_watch = False, None
    if saved is None:
        cache, is_founder, founder_watch = _elect(
            config, connect, setup, peer=peer, node=node, environment=environment, say=say, on_failure=on_failure
        )
    else:
        cache = saved
    outcome = Restart()
    controller = partial(
        NodeController,
        own=OwnNode(
            node=node, cluster=cache.cluster, founder=cache.founder, targets=config.targets, is_new=saved is None
        ),
        setup=setup,
        watch=ClusterWatch(node, connect=connect),
        founder_watch=founder_watch,
        origin=origin,
        restart=outcome,
        on_ready=installer.configuration if install_error is None else installer.everything,
        save_nodes=save_nodes,
    )
    revision = hashlib.sha256(msgspec.json.encode((__version__, options, setup.api_server))).hexdigest()
    options = _complete(options, cache, node=node, is_founder=is_founder)
    config = check(options, state_dir=folders.state, run_dir=folders.run, environment=environment)
    config = replace(config, node=node_id(cache.cluster, node), place=cache.place, health_addr=health_addr)
    config = replace(config, revision=revision)
    try:
        run_in_foreground(config, options, partial(run_agent, controller=controller), environment=environment, say=say)
    except UserError:
        # Startup may have failed because the state directory was left behind by another cluster, which may have used a
        # different address range.
        if not origin.ask(connect, wait_s=0, say=say):
            raise
        return restart("other-cluster")
    if outcome.reason == "stuck" and outcome.obstacle is not None:
        raise UserError.of(outcome.obstacle)
    return restart(outcome.reason)


def _try_install(installer: Installer) -> UserError | None:
    try:
        installer.executables()
    except UserError as error:
        return error
    return None


def _exit_if_stuck(first_start: FirstStart, failure: ClusterError) -> None:
    error = UserError(f"this node is waiting for the API server: {failure}", remedy=failure.remedy)
    if first_start.must_exit(error.problem):
        raise error from failure


def _origin_wait_s(saved: ClusterCache | None) -> float | None:
    """Return how long startup should wait to learn whether the state directory belongs to this cluster, or None to
    postpone the check until the agent is running.

    A state directory from another cluster is archived, and any pod that has already started then loses its network.
    Waiting for the check prevents pods from starting too early.
    """
    if saved is None:
        # A new node cannot start without the API server, which tells it which peer creates the mesh.
        return inf
    if not saved.cluster_uid:
        return 0
    # A static pod has no CA and no token, so it would wait in vain.
    return None if ca_digest() in (saved.ca_digest, "") else NEW_CA_WAIT_S


def _require_api_server(connect: Callable[[], Cluster]) -> None:
    try:
        connect()
    except ClusterError as error:
        raise UserError(
            f"the API server cannot be found: {error}", remedy="run this as a pod of the DaemonSet"
        ) from error


def _elect(
    config: AgentConfig,
    connect: Callable[[], Cluster],
    setup: NodeSetup,
    *,
    peer: str,
    node: str,
    environment: Mapping[str, str],
    say: Callable[[str], None],
    on_failure: Callable[[ClusterError], None],
) -> tuple[ClusterCache, bool, FounderWatch | None]:
    """Elect the founder, the peer that creates the cluster's mesh. Call this only if this peer is not in a mesh yet.

    Return the cluster's ID and node endpoints to save for restarts, whether this peer is the founder, and a
    `FounderWatch` if this peer may later have to take over as the founder.
    """
    cluster, namespace = connect(), setup.namespace

    def check_ranges(nodes: tuple[Node, ...]) -> None:
        reject_misspelt_mesh_options(environment)
        used = [*ranges.used_by_services(cluster), *ranges.used_by_nodes(nodes, api_addresses=setup.api_addresses)]
        ranges.refuse_collision(setup.ranges, used)

    election = elect_founder(
        cluster,
        peer=peer,
        node=node,
        namespace=namespace,
        observer=config.observer,
        say=say,
        check_new_mesh=check_ranges,
        on_failure=on_failure,
    )
    record = election.record
    is_founder = record.founder == peer
    if record.founder == OUTSIDE or (config.observer and not is_founder):
        say("this cluster joins an existing mesh")
    else:
        say(f"the host {record.founder} on the node {record.node} creates the mesh of this cluster")
    founder_watch = None
    if not (is_founder or config.observer):
        founder_watch = FounderWatch(record, peer=peer, node=node, namespace=namespace)
    return _cache(record.cluster, record.node, node, election.nodes), is_founder, founder_watch


def _cache(cluster: str, founder: str, node: str, nodes: tuple[Node, ...]) -> ClusterCache:
    own = next((candidate for candidate in nodes if candidate.name == node), None)
    return ClusterCache(
        cluster=cluster,
        founder=founder,
        targets=targets_of(nodes_to_dial(node, nodes, founder=founder)),
        advertised=own.advertised() if own else (),
        place=own.place() if own else None,
    )


def _complete(options: Options, cache: ClusterCache, *, node: str, is_founder: bool) -> Options:
    """Return the user's options, with defaults filled in from what is known about the cluster."""
    return replace(
        options,
        targets=tuple(dict.fromkeys((*(options.targets or ()), *cache.targets))) or None,
        advertise=options.advertise or cache.advertised or None,
        nickname=options.nickname or node[:NICKNAME_CHARACTERS_MAX],
        lease=options.lease or LEASE,
        initial_peers="1" if is_founder else None,
        observer=not is_founder,
    )


def _health_addr(text: str | None) -> Endpoint | None:
    try:
        return Endpoint.parse(text) if text else None
    except ValueError as error:
        sentence = f"{HEALTH_ADDR}: {text!r} is not an address with a port"
        raise UserError(sentence, remedy="write it like 127.0.0.1:6788", exit_status=2) from error


def _required(environment: MutableMapping[str, str], name: str) -> str:
    value = environment.get(name, "")
    if not value:
        raise UserError(
            f"the environment variable {name} is missing",
            remedy="run this in the DaemonSet (`weavemesh manifest`), or use `weavemesh up` outside Kubernetes",
            exit_status=2,
        )
    return value
