"""Finds what this host depends on outside the mesh, which neither the range nor a route nor a mesh name may take."""

import asyncio
import os
import re
import time
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from typing import Final

from weavemesh.base import api_server
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import API_SERVER_PORT, split_address
from weavemesh.base.types import Endpoint, IPAddress
from weavemesh.config.agent_config import AgentConfig
from weavemesh.linux import ssh_sessions, tcp_sockets, time_servers
from weavemesh.linux.netlink import conntrack
from weavemesh.linux.resolv_conf import host_resolvers
from weavemesh.linux.wireguard.device import ObservedPeer
from weavemesh.mesh.control.initial_peers import resolve, resolve_all
from weavemesh.mesh.host import Host
from weavemesh.mesh.tunnel.apply import Kernel
from weavemesh.mesh.tunnel.diff import HANDSHAKE_LIVE_S

Dependencies = Mapping[IPAddress, str]
"""Maps each address that this host must be able to reach outside the mesh to a phrase that says why, such as "the API
server".
"""

PROXY: Final = "the proxy of this host"
_HOST: Final = "at which this host reaches another one"
RESOLVER: Final = "a resolver of this host"
_TIME_SERVER: Final = "a time server of this host"
LOGIN: Final = "from which you are logged in"
_API_SERVER: Final = "the API server"
_LOOKUP_S: Final = 7.0
"""Long enough for glibc to give up on a silent name server and ask the next."""
_NAME: Final = re.compile(r"[\w.-]+", re.ASCII)


def names(host: Host) -> list[str]:
    """Return the names and addresses by which this host finds its targets and its proxy."""
    targets = [split_address(view.target)[0] for view in host.mesh.core.targets()]
    return [*targets, host.config.proxy.host] if host.config.proxy else targets


async def of_options(config: AgentConfig) -> Dependencies:
    """Return the addresses that the options make this host depend on. No peer has a say in them."""
    targets, proxy = (
        await resolve_all(config.targets),
        await resolve_all([config.proxy.address] if config.proxy else []),
    )
    # A resolver can be behind a gateway, unless the way to all gateways begins with a lookup.
    is_proxy_named = config.proxy and not any(_addresses([split_address(config.proxy.address)[0]]))
    return {
        **{address: _HOST for addresses in targets.values() for address in addresses},
        **{address: PROXY for addresses in proxy.values() for address in addresses},
        **dict.fromkeys(host_resolvers() if is_proxy_named else (), RESOLVER),
        **dict.fromkeys(await configured_api_server() if config.node else (), _API_SERVER),
    }


async def find(host: Host, *, kernel: Kernel, ssh_connection: str = "") -> Dependencies:
    """Return the addresses of the peers, proxy, resolvers, API servers and SSH clients that this host depends on."""
    mesh, device = host.mesh.core, None
    # The tunnel service reports a WireGuard device that cannot be read.
    with suppress(UserError):
        device = await kernel.observe(with_routes=False)
    targets = await resolve_all([target.target for target in mesh.targets()])
    hosts = [address for addresses in targets.values() for address in addresses]
    hosts += _addresses(split_address(link.address)[0] for link in mesh.links() if link.established)
    chosen = {host.peers.chosen(peer) for peer in mesh.reachable()}
    hosts += tunnel_addresses(device.peers if device else (), chosen=chosen, unix_now=time.time())
    return {
        **dict.fromkeys(hosts, _HOST),
        **await resolvers_and_proxy(host.config),
        **dict.fromkeys(await _api_servers() if host.config.node else (), _API_SERVER),
        **dict.fromkeys(await logins(ssh_connection), LOGIN),
    }


def tunnel_addresses(
    peers: Iterable[ObservedPeer], *, chosen: Container[Endpoint | None], unix_now: float
) -> list[IPAddress]:
    """Return the addresses of the tunnels that work, and none that a peer has only announced.

    The session of an idle tunnel expires between its probes. So an endpoint also counts if it is among `chosen`, the
    paths that were found to reachable peers.
    """
    return [
        peer.endpoint.address
        for peer in peers
        if peer.endpoint and (peer.endpoint in chosen or unix_now - (peer.last_handshake or 0) < HANDSHAKE_LIVE_S)
    ]


async def of_new_host(config: AgentConfig, *, resolves_names: bool) -> Dependencies:
    """Return all addresses that a host is known to use before its first start."""
    sockets = await asyncio.to_thread(tcp_sockets.read)
    return {
        **dict.fromkeys(sockets.remote_addresses, "to which this host is connected"),
        **await of_configuration(config, targets=config.targets, resolves_names=resolves_names),
        **dict.fromkeys(host_resolvers(), RESOLVER),
        **dict.fromkeys(await logins(os.environ.get("SSH_CONNECTION", "")), LOGIN),
    }


async def of_configuration(config: AgentConfig, *, targets: Iterable[str], resolves_names: bool) -> Dependencies:
    """Return the addresses of the host's time servers, targets and proxy. Only `resolves_names` sends queries."""
    roles = dict.fromkeys(await asyncio.to_thread(lambda: list(time_servers.read())), _TIME_SERVER)
    roles |= {split_address(target)[0]: _HOST for target in targets}
    roles |= {split_address(config.proxy.address)[0]: PROXY} if config.proxy else {}
    literal = {address: role for name, role in roles.items() for address in _addresses([name])}
    wanted = [name for name in roles if resolves_names and _NAME.fullmatch(name)]
    resolved = await resolve_all(wanted, resolve=partial(resolve, timeout_s=_LOOKUP_S))
    return {address: roles[name] for name, addresses in resolved.items() for address in addresses} | literal


async def ssh_ports(listeners: Mapping[str, int]) -> set[int]:
    """Return the ports at which operators log in to this host. `listeners` comes from `tcp_sockets.read`."""
    connections = [os.environ.get("SSH_CONNECTION", ""), *await asyncio.to_thread(ssh_sessions.of_commands)]
    in_use = {connection.rpartition(" ")[2] for connection in connections}
    of_logins = {port for port in listeners.values() if str(port) in in_use}
    return of_logins | await asyncio.to_thread(tcp_sockets.ssh_ports, listeners)


async def resolvers_and_proxy(config: AgentConfig) -> Dependencies:
    """Return the addresses of the host's resolvers and of its proxy."""
    proxy = await resolve_all([config.proxy.address] if config.proxy else [])
    return {
        **{address: PROXY for addresses in proxy.values() for address in addresses},
        **dict.fromkeys(host_resolvers(), RESOLVER),
    }


async def logins(ssh_connection: str = "") -> list[IPAddress]:
    """Return the client addresses of operators' SSH sessions, so that a new route does not lock the operators out.

    They come from `ssh_connection`, and from the SSH_CONNECTION variable of running weavemesh commands.
    """
    connections = [ssh_connection, *await asyncio.to_thread(ssh_sessions.of_commands)]
    return list(_addresses(connection.partition(" ")[0] for connection in connections))


def api_service() -> IPAddress | None:
    """Return the address at which this node's pods reach the API server, which is usually in the Service range."""
    return api_server.service_address(os.environ)


async def configured_api_server() -> set[IPAddress]:
    """Return the addresses that the agent uses instead of the `kubernetes` Service, if its manifest names any."""
    host = api_server.configured_host(os.environ)
    return set() if host is None else set((await resolve_all([host]))[host])


async def _api_servers() -> set[IPAddress]:
    """Return the API server addresses behind the `kubernetes` Service, and those that the agent and kubelet use."""
    servers = await configured_api_server()
    if service := api_service():
        servers.add(service)
    named = {server.packed for server in servers}
    with suppress(OSError):
        connections = await asyncio.to_thread(
            conntrack.connections, lambda connection: connection.target in named or connection.port == API_SERVER_PORT
        )
        servers.update(ip_address(connection.server) for connection in connections if connection.is_answered)
    return servers


def _addresses(texts: Iterable[str]) -> Iterator[IPAddress]:
    for text in texts:
        with suppress(ValueError):
            yield ip_address(text.removeprefix("::ffff:"))
