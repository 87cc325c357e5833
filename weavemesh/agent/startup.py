"""Loads the stored state when the agent starts, and refuses to start if that state is unusable.

In particular, the agent does not start if the address ring file belongs to another peer or another range, because it
could then assign the same address to two pods.
"""

import random
import time
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address, IPv4Network
from logging import WARNING

import msgspec

import ipam_crdt
from gossip import Mesh, MeshOptions, PeerName, PeerView, Target, TargetView
from ipam_crdt import Allocator, Electorate, Owner
from weavemesh import __version__
from weavemesh.base import state_files
from weavemesh.base.autosave import Autosave
from weavemesh.base.errors import NewerState, UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.state_directory import StateDirectory
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.config.agent_config import AgentConfig
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.credentials.identity import Identity, verify
from weavemesh.mesh.connectivity.liveness.answered_peers import read_answered
from weavemesh.mesh.connectivity.probing.path_mtu import PathMtus
from weavemesh.mesh.connectivity.relay_server.relay import Relay
from weavemesh.mesh.connectivity.service import relay_ports
from weavemesh.mesh.control import codes, gossip_cache
from weavemesh.mesh.control.record_time import stated_time
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed
from weavemesh.mesh.directory import document
from weavemesh.mesh.directory.versions import Versions
from weavemesh.mesh.limits.lineages import LineageOf
from weavemesh.mesh.peers.codes import WRONG_SECRET
from weavemesh.mesh.peers.summary import Summary, endpoint_texts, summary_of
from weavemesh.mesh.peers.table import dial_addresses
from weavemesh.mesh.tunnel.apply import Kernel
from weavemesh.mesh.tunnel.mtu import unproven_mtu


async def open_mtus(kernel: Kernel, *, device_mtu: int, lineage_of: LineageOf) -> PathMtus:
    """Create the table of path MTUs, seeded with the values that a previous run of the agent left in the routes."""
    observed = None
    # Ignore a tunnel device that cannot be read. The agent repairs it when it first configures the tunnels.
    with suppress(UserError):
        observed = await kernel.observe()
    unproven = unproven_mtu(device_mtu)
    routed = {
        route.destination: route.mtu or observed.mtu
        for route in (observed.routes if observed is not None else ())
        if observed is not None and route.kind == "device" and isinstance(route.destination, IPv4Network)
    }
    adopted = {network: packet_bytes for network, packet_bytes in routed.items() if packet_bytes != unproven}
    return PathMtus(
        device_mtu=device_mtu, unproven=unproven, adopted=adopted, rng=random.Random(), lineage_of=lineage_of
    )


def refuse_changed_ipv6_range(config: AgentConfig, folder: StateDirectory) -> None:
    """Raise UserError if the configured IPv6 range differs from the stored one, which pods may still be using."""
    kept = folder.read(state_files.IPV6_RANGE)
    if kept is not None and kept.decode() != chosen_ipv6_range(config):
        raise UserError(
            f"this host was started {_with_ipv6_range(kept.decode())} before, and its {WORKLOAD}s still "
            "have those addresses",
            remedy=f"run {_set_ipv6_range(kept.decode())}, or run `weavemesh reset` and then `weavemesh up HOST` to "
            "join as a new host",
            code=codes.OTHER_RANGE,
        )


def settle_ipv6_range(config: AgentConfig, folder: StateDirectory, peers: Collection[PeerView]) -> None:
    """Store the configured IPv6 range when this host first joins a mesh. Raises UserError if the other peers use a
    different range.

    Once a range is stored, the peers' ranges are no longer checked. Otherwise a single malicious peer could prevent the
    agent from restarting by advertising a different range.
    """
    if folder.read(state_files.IPV6_RANGE) is not None:
        return
    ours = chosen_ipv6_range(config)
    summaries = [summary for view in peers if view.hops != 0 and (summary := summary_of(view))]
    theirs = sorted({summary.ipv6_range for summary in summaries if summary.ipv6_range is not None})
    if theirs and ours not in theirs:
        raise UserError(
            f"the other hosts of this mesh were started {_with_ipv6_range(theirs[0])}, and all must have the same",
            remedy=f"run {_set_ipv6_range(theirs[0])} on this host",
            code=codes.OTHER_RANGE,
        )
    folder.write(state_files.IPV6_RANGE, ours.encode())


def chosen_ipv6_range(config: AgentConfig) -> str:
    """Return the configured IPv6 range in the form that peers publish, or "" if it is derived from the address ring."""
    return "" if config.ipalloc_range6 is None else str(config.ipalloc_range6)


def _set_ipv6_range(chosen: str) -> str:
    return f"`weavemesh set --ipalloc-range6 {chosen}`" if chosen else "`weavemesh set --unset ipalloc-range6`"


def _with_ipv6_range(chosen: str) -> str:
    return f"with --ipalloc-range6 {chosen}" if chosen else "without --ipalloc-range6"


def refuse_wrong_secret(
    targets: Collection[TargetView], failures: Mapping[Target, LinkFailed], fingerprint: str
) -> None:
    """Raise UserError if all targets have a different cluster secret, which suggests that the local secret is wrong."""
    last = [failures.get(target.target) for target in targets]
    if last and all(failure is not None and failure.kind is Failure.WRONG_SECRET for failure in last):
        raise UserError(
            f"{', '.join(target.target for target in targets)} has a different cluster secret from this "
            f"host (fingerprint {fingerprint})",
            remedy="this host may have been excluded; remove its secret file and invite it again, or copy the secret "
            "file from a host of the mesh to this one",
            code=WRONG_SECRET,
        )


def ready_sentence(identity: Identity, address: IPv4Address, *, others: int, missing: int, datapath: str) -> str:
    """Return the message that is shown when the agent is ready.

    It reaches `others` hosts, but not `missing` more. Ephemeral hosts are never missing, since their end is expected.
    """
    peers = f"{others} other {'host' if others == 1 else 'hosts'}"
    if missing:
        peers += f" ({missing} more not reached)"
    return f"ready: {identity.nickname} has {address} in the mesh with {peers}; encrypted by WireGuard, {datapath}"


def open_mesh(
    config: AgentConfig,
    identity: Identity,
    secrets: AcceptedSecrets,
    folder: StateDirectory,
    host_addresses: Iterable[IPAddress],
    *,
    epoch: int,
    now: float,
    versions: Versions | None = None,
) -> Mesh:
    """Create the gossip core with what the last run knew of the other peers."""
    own = frozenset(Endpoint(address, config.port) for address in host_addresses)
    return Mesh(
        signer=identity,
        verify=verify,
        is_member=secrets.is_member,
        epoch=epoch,
        options=MeshOptions(
            dial_addresses=partial(dial_addresses, own=own),
            stated_time=stated_time,
            document_weight=document.weight,
            assess_document=None if versions is None else versions.assess,
            discovery=config.discovery,
        ),
        rng=random.Random(),
        snapshot=gossip_cache.load(folder, config.run_dir, proven={identity.name, *read_answered(folder)}),
        now=now,
    )


def open_relay(config: AgentConfig, folder: StateDirectory, *, lineage_of: LineageOf) -> tuple[Relay, Autosave]:
    """Return the relay, restored from its state file, and the `Autosave` that keeps the file up to date.

    A damaged file is ignored. Raises NewerState if a newer release wrote the file.
    """
    last_nonces: dict[PeerName, int] = {}
    try:
        last_nonces = state_files.RELAY.decode(folder.read(state_files.RELAY) or b"{}", dict[PeerName, int])
    except NewerState:
        raise
    except (UserError, msgspec.DecodeError) as error:
        path = state_files.RELAY.path(folder.path)
        log(WARNING, Event.STATE_UNUSABLE, file=path, reason=getattr(error, "sentence", error))
    relay = Relay(enabled=config.relay, last_nonces=last_nonces, lineage_of=lineage_of)
    return relay, Autosave(
        lambda: state_files.RELAY.encode(relay.last_nonces()), partial(folder.write, state_files.RELAY)
    )


def open_allocator(
    config: AgentConfig,
    identity: Identity,
    electorate: Electorate | None,
    snapshot: bytes | None,
    now: float,
    *,
    ring_id: bytes | None = None,
    held: Mapping[str, IPv4Address] | None = None,
) -> Allocator:
    """Create this peer's address allocator. Raises UserError if the snapshot is unusable.

    `electorate` specifies the initial peers that create the ring, and is ignored if there is a snapshot. Without a
    snapshot, `ring_id` is the ring to join, if any, and `held` contains the addresses that are already in use.
    """
    path = state_files.RING.path(config.state_dir)
    try:
        return Allocator(
            owner=Owner(identity.name),
            universe=config.ipalloc_range,
            subnet=config.ipalloc_default_subnet,
            electorate=electorate,
            lease_s=config.lease_s,
            snapshot=snapshot,
            rng=random.SystemRandom(),
            now=now,
            unix_offset=time.time() - now,
            ring_id=ring_id,
            held=held,
            is_ephemeral=config.is_ephemeral,
        )
    except ipam_crdt.UniverseMismatch as error:
        raise UserError(
            f"this host's address ring has the range {error.persisted}, but --ipalloc-range is {error.configured}",
            remedy=f"run `weavemesh set --ipalloc-range {error.persisted}`, or run `weavemesh reset` and then "
            "`weavemesh up HOST` to join as a new host",
            code=codes.OTHER_RANGE,
            is_permanent=True,
        ) from error
    except ipam_crdt.SnapshotForeign as error:
        raise UserError(
            f"{path} belongs to the host {error.belongs_to}, but this one is {identity.name}",
            remedy="restore all files of one host, or run `weavemesh reset` and then `weavemesh up HOST` to join as a "
            "new host",
            code=codes.RING_UNUSABLE,
        ) from error
    except ipam_crdt.SnapshotTooNew as error:
        raise NewerState(path, error.reason) from error
    except ipam_crdt.SnapshotCorrupt as error:
        raise UserError(
            f"{path}: {error}",
            remedy="restore it from a backup, or run `weavemesh reset` and then `weavemesh up HOST` to join as a new "
            "host",
            code=codes.RING_UNUSABLE,
        ) from error


def own_summary(
    config: AgentConfig,
    identity: Identity,
    kernel: Kernel,
    host_addresses: Iterable[IPAddress],
    device_mtu: int,
    relay: Relay,
    started_at: float,
) -> Summary:
    """Return the information that this host publishes about itself, such as its version and endpoints, before it has an
    address in the mesh.
    """
    return Summary(
        nickname=identity.nickname,
        version=__version__,
        wireguard_proof=identity.wireguard_proof,
        port=config.port,
        advertised=endpoint_texts(config.advertise),
        endpoints=endpoint_texts(Endpoint(address, config.port) for address in host_addresses),
        overlay_ipv4=None,
        datapath=kernel.datapath,
        mtu=device_mtu,
        started_at=started_at,
        relay_ports=relay_ports(enabled=relay.enabled),
        node=config.node,
        cluster=config.cluster_name if config.node else None,
        place=config.place,
        expects_tcp=config.expect_tcp,
    )
