"""Names the firewall that keeps a connection or tunnel from working, so that the status does not blame the network.

A rule on this host looks like one elsewhere: a rejected connection is refused, and a tunnel whose probes are dropped
is silent. VPN clients add such rules as a kill switch. All calls block.
"""

import socket
from collections.abc import Collection, Sequence
from contextlib import suppress
from ipaddress import ip_address
from itertools import islice
from typing import Final

from msgspec.structs import replace

from weavemesh.base.errors import UserError
from weavemesh.base.host_port import PROBE_PORT, split_address
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress
from weavemesh.linux.firewalls import checks, iptables
from weavemesh.linux.firewalls.needed_packets import CLIENT_PORT, Packet
from weavemesh.linux.netlink.rtnetlink import RouteSocket
from weavemesh.mesh.peers.codes import PROXY_FAILED, PROXY_INTERCEPTS
from weavemesh.operations.status.report import PeerStatus, TargetStatus

EXAMINED_MAX: Final = 16
"""Maximum number of peers, and of targets, for which one status request evaluates the firewalls."""

_PROTOCOLS: Final = {"TCP": socket.IPPROTO_TCP, "UDP": socket.IPPROTO_UDP}
_UNANSWERED: Final = ("connecting", "silent")
_PROBES: Final = "the probes that test the tunnels"


def is_troubled(peer: PeerStatus) -> bool:
    """Return whether a firewall could explain the state of a peer."""
    return not peer.ourselves and (not peer.reachable or peer.tunnel in _UNANSWERED or peer.transport == "tcp")


def of_peers(
    peers: Sequence[PeerStatus],
    *,
    targets: Sequence[TargetStatus],
    interface: str,
    port: int,
    dropping_probes: Collection[str],
) -> tuple[PeerStatus, ...]:
    """Return the peers with `firewall_drop` set. The peers in `dropping_probes` have said that of their firewall."""
    drops: dict[str, str | None] = {}
    dialled = {target.peer: target.address for target in targets}
    # Errors are ignored, because the status already reports firewalls that cannot be read.
    with suppress(OSError, UserError):
        firewalls = checks.HostFirewalls()
        for peer in islice(sorted(filter(is_troubled, peers), key=lambda peer: peer.rank), EXAMINED_MAX):
            is_silent = peer.reachable and peer.tunnel in _UNANSWERED
            drop = _of_probes(firewalls, peer, interface) if is_silent else None
            drops[peer.name] = drop or _of_underlay(firewalls, peer, peer.endpoint or dialled.get(peer.name), port)
            if is_silent and not drops[peer.name] and peer.name in dropping_probes:
                drops[peer.name] = f"a firewall on that host drops {_PROBES}, so run `weavemesh status` there"
    return tuple(replace(peer, firewall_drop=drop) if (drop := drops.get(peer.name)) else peer for peer in peers)


def of_targets(targets: Sequence[TargetStatus], *, port: int) -> tuple[TargetStatus, ...]:
    """Return the targets, with another remedy for those to which this host's firewall lets no connection out."""
    explained = {}
    with suppress(OSError, UserError):
        firewalls = checks.HostFirewalls()
        for target in islice((target for target in targets if target.problem), EXAMINED_MAX):
            drop = _to_address(firewalls, target.address, "TCP", port) if _is_direct(target.problem) else None
            if drop and target.problem:
                explained[target.address] = replace(target, problem=replace(target.problem, remedy=drop))
    return tuple(explained.get(target.address, target) for target in targets)


def _is_direct(dial_problem: Problem | None) -> bool:
    return dial_problem is None or dial_problem.code not in (PROXY_FAILED.name, PROXY_INTERCEPTS.name)


def _of_underlay(firewalls: checks.HostFirewalls, peer: PeerStatus, address: str | None, own_port: int) -> str | None:
    if address is None or peer.via not in (None, "direct"):
        return None
    host, _ = split_address(address)
    port = peer.port or own_port
    if peer.reachable:
        return _to_address(firewalls, host, "UDP", port, source_port=own_port)
    return _to_address(firewalls, host, "TCP", port) if _is_direct(peer.dial_problem) else None


def _to_address(
    firewalls: checks.HostFirewalls, text: str, protocol: str, port: int, *, source_port: int = CLIENT_PORT
) -> str | None:
    """Return advice if a chain is certain to drop the packets to an address, or their replies. Names are skipped."""
    try:
        host, given_port = split_address(text)
        destination = ip_address(host)
        with RouteSocket() as netlink:
            interface = socket.if_indextoname(netlink.index_towards(destination) or 0)
        source = _source_towards(destination)
    except (ValueError, OSError):
        return None
    port = given_port or port
    packet = Packet(source, destination, (source_port, port), _PROTOCOLS[protocol], out_interface=interface)
    for chain, is_certain in firewalls.dropping(packet):
        if is_certain:
            return f"the nftables chain {chain} on this host drops the packets, so allow {protocol} port {port} in it"
    return None


def _of_probes(firewalls: checks.HostFirewalls, peer: PeerStatus, interface: str) -> str | None:
    try:
        destination = ip_address(peer.addresses[0])
        source = _source_towards(destination)
    except (IndexError, OSError):
        return None
    chains = dict(firewalls.dropping(Packet(source, destination, (PROBE_PORT, PROBE_PORT), out_interface=interface)))
    culprits = [f"the nftables chain {chain}" for chain, is_certain in chains.items() if is_certain]
    suspects = [f"the nftables chain {chain}" for chain in chains]
    suspects += ["iptables-legacy"] if 4 in iptables.legacy_versions() else []
    if not culprits and suspects and _is_refused(destination):
        culprits = [" or ".join(suspects)]
    if not culprits:
        return None
    return f"{culprits[0]} on this host drops {_PROBES}, so let it accept the packets of {interface}"


def _source_towards(destination: IPAddress) -> IPAddress:
    with socket.socket(socket.AF_INET if destination.version == 4 else socket.AF_INET6, socket.SOCK_DGRAM) as sender:
        sender.connect((str(destination), PROBE_PORT))
        return ip_address(sender.getsockname()[0].partition("%")[0])


def _is_refused(destination: IPAddress) -> bool:
    """Return whether a local rule drops an empty probe. The kernel tells the sender so, whatever the rule tests."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
        try:
            sender.sendto(b"", (str(destination), PROBE_PORT))
        except OSError as error:
            return isinstance(error, PermissionError)
    return False
