"""Implements Docker's network driver and IPAM driver.

dockerd first requests an address, and passes the MAC address of the future container. That one call does all the work:
it allocates the address, saves it to disk, creates a veth pair and configures the host end. Join returns the name of
the other end, which dockerd moves into the container and configures. Releasing the address undoes everything, except
that an address from `--ip` stays reserved until its container is removed (`reservations`).

The container's default route does not use the mesh. For that route, dockerd adds an interface on its own bridge, which
also serves published ports.
"""

import asyncio
import logging
import re
import secrets
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from ipaddress import IPv6Address, ip_address
from typing import Any

import msgspec

from weavemesh.api.http_server import Answer, HttpRequest
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.keyed_lock import KeyedLock
from weavemesh.base.logs import Event, log
from weavemesh.base.notifier import Notifier
from weavemesh.base.types import IPAddress
from weavemesh.containers.docker import daemon, messages, sandbox
from weavemesh.containers.docker.engine_api import NETWORK
from weavemesh.containers.multicast.routes import PRELIMINARY
from weavemesh.containers.pods import model
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.containers.pods.display_names import display_name_of
from weavemesh.containers.pods.model import DOCKER_IDENT, FIXED_IDENT, WiringFailed, gateway_of, host_ifname
from weavemesh.containers.pods.wiring import PodWiring
from weavemesh.mesh.control.address_pool import AllocationRefused, NotDurable
from weavemesh.policy.enforce.enforcer import NotEnforced

ALLOCATION_DEADLINE_S = 20.0
RESTART_S = 5.0
"""How long a released address is preferred for the next container that requests an address.

This lets a container keep its address across `docker restart`, which releases the address and then requests one without
identifying the container.
"""
UNUSED_S = 60.0
"""How long the container end of a veth pair may stay on the host before it is deleted. dockerd usually moves it into
the container within a second.
"""
_CONTAINER_IFNAME_PREFIX = "wmd"
"""Name prefix of the container end of a veth pair until dockerd moves it into the container."""
_CONTAINER_IFNAME = re.compile(_CONTAINER_IFNAME_PREFIX + "[0-9a-f]{12}")
_POOL_IDS = {False: "ipv4", True: "ipv6"}
_UNDECODABLE = (msgspec.DecodeError, UnicodeDecodeError, RecursionError)
_FAILURES = (AllocationRefused, NotDurable, NotEnforced, model.InterfaceExists, WiringFailed)


class Plugin:
    """Handles dockerd's calls to the network driver and the IPAM driver."""

    def __init__(
        self,
        *,
        addresses: PodAddresses,
        wiring: PodWiring,
        lock: KeyedLock,
        mtu: int,
        before_start: Callable[[str, str], Awaitable[None]],
    ) -> None:
        """`mtu` is the MTU of the tunnel device.

        `before_start` is awaited with the ident and the network namespace path of each new container.
        """
        self._before_start = before_start
        self._addresses = addresses
        self._wiring = wiring
        self._lock = lock
        self._mtu = mtu
        self._interfaces: dict[str, messages.Interface] = {}
        """The interface of each endpoint between CreateEndpoint and Join, by endpoint ID."""
        self._released: dict[IPAddress, float] = {}
        """Maps each recently released address to the time of its release."""
        self._unused: dict[str, float] = {}
        """Maps the name of each container-side interface that is not in any container to the time when this was first
        noticed.
        """
        self.start_failed = Notifier[()]("a failed start of a Docker container")
        """Notified when dockerd may have failed to start a container because of this plugin."""
        self._last_ident_by_mac: dict[str, str] = {}
        """The ident of the container that most recently requested an address, by MAC address."""
        self._attached: set[str] = set()
        """The idents whose address was allocated since this agent started."""
        self._joining: asyncio.Queue[tuple[str, str, IPv6Address | None]] = asyncio.Queue()
        """The ident, network namespace path and IPv6 address of each container that has just joined."""
        self._methods: dict[str, Callable[[bytes], Awaitable[object]]] = {
            "/NetworkDriver.CreateNetwork": self._create_network,
            "/NetworkDriver.CreateEndpoint": self._create_endpoint,
            "/NetworkDriver.Join": self._join,
            "/IpamDriver.RequestPool": self._request_pool,
            "/IpamDriver.RequestAddress": self._request_address,
            "/IpamDriver.ReleaseAddress": self._release_address,
        }

    async def run(self) -> None:
        """Finish the network setup of each container that joins one of the mesh's Docker networks, until cancelled."""
        async with asyncio.TaskGroup() as group:
            while True:
                ident, path, address = await self._joining.get()
                group.create_task(
                    sandbox.add_routes(
                        daemon.translate_path(path), address, is_attached=partial(self._is_attached, ident)
                    )
                )

    def _is_attached(self, ident: str) -> bool:
        return self._addresses.entry_of(ident) is not None

    async def answer(self, request: HttpRequest) -> Answer:
        """Handle a call from dockerd. Methods that the plugin does not implement succeed without doing anything."""
        method = self._methods.get(request.path)
        if method is None:
            return await fixed_answer(request)
        try:
            return Answer(msgspec.json.encode(await method(request.body)))
        except (UserError, *_UNDECODABLE, *_FAILURES) as error:
            log(logging.WARNING, Event.CONTAINER_FAILED, command=request.path, reason=error)
            self.start_failed.notify()
            return Answer(msgspec.json.encode({"Err": str(error)}), 400)
        except Exception as error:  # noqa: BLE001  # a bug in one call must not end the agent
            supervision.errors.add("a request from Docker", error)
            return Answer(
                msgspec.json.encode({"Err": "the weavemesh agent has a bug; report it with the agent's log"}), 500
            )

    async def wired_addresses(self) -> set[str]:
        """Return the IPv4 addresses of this host's pod interfaces. Raises WiringFailed if the interfaces cannot be
        listed.
        """
        return {str(link.ipv4) for link in await self._wiring.list_pod_links()}

    async def collect(self) -> None:
        """Release the addresses whose interface has been outside any container for more than UNUSED_S seconds.

        When a container exits, dockerd moves its interface back to the host, but cannot release the address if no agent
        is running. Raises WiringFailed if an interface cannot be deleted, and NotDurable if the release cannot be
        saved.
        """
        now = asyncio.get_running_loop().time()
        held = set(self._addresses.idents())
        self._attached &= held
        self._last_ident_by_mac = {mac: ident for mac, ident in self._last_ident_by_mac.items() if ident in held}
        self._unused = {ifname: self._unused.get(ifname, now) for ifname in _container_ifnames_on_host()}
        for ifname, since in self._unused.items():
            if now - since > UNUSED_S:
                await self._release(_ident_of(ifname.removeprefix(_CONTAINER_IFNAME_PREFIX)))

    # -- networks ---------------------------------------------------------------------------------------

    async def _request_pool(self, body: bytes) -> object:
        """Accept a new network only if the user has specified the mesh's whole range as its subnet.

        The plugin cannot supply the range as a default. The range overlaps the host's routes, and dockerd accepts such
        a subnet only if the user has specified it. dockerd would therefore reject the default and ask again forever.
        """
        request = msgspec.json.decode(body, type=messages.PoolRequest)
        mesh = [network for network in self._addresses.mesh() if (network.version == 6) == request.is_ipv6]
        if not mesh:
            raise UserError("the mesh has no IPv6 addresses yet", remedy="run `weavemesh status`")
        if request.subpool or not request.pool or request.pool != str(mesh[0]):
            raise UserError("the network must have the whole range of the mesh", remedy=f"use only --subnet {mesh[0]}")
        gateway = f"{gateway_of(mesh[0].version)}/{mesh[0].max_prefixlen}"
        return {"PoolID": _POOL_IDS[request.is_ipv6], "Pool": str(mesh[0]), "Data": {messages.GATEWAY_OPTION: gateway}}

    async def _create_network(self, body: bytes) -> object:
        pools = msgspec.json.decode(body, type=messages.NetworkRequest).pools or ()
        if not pools:
            raise UserError("each container needs an IPv4 address", remedy="omit --ipv4=false")
        if any(pool.address_space != messages.ADDRESS_SPACE for pool in pools):
            raise UserError("the addresses must come from the mesh", remedy=f"add --ipam-driver {NETWORK}")
        return {}

    # -- containers -------------------------------------------------------------------------------------

    async def _request_address(self, body: bytes) -> object:
        request = msgspec.json.decode(body, type=messages.AddressRequest)
        options = request.options or {}
        if options.get("RequestAddressType") == messages.GATEWAY_OPTION:
            raise UserError("the gateway cannot be chosen", remedy="omit --gateway")
        if not (mac := options.get(messages.MAC_OPTION)):
            raise UserError("only containers can have addresses", remedy="omit --aux-address")
        if request.pool_id == _POOL_IDS[True]:
            # This IPv6 request comes from the same container as the latest IPv4 request with this MAC address, because
            # dockerd connects only one container to a network at a time.
            return {
                "Address": f"{self._ipv6_address(self._last_ident_by_mac.get(mac, ''), request.address)}/128",
                "Data": {},
            }
        async with self._lock.take(request.address or mac):
            ident = _ident_of(mac)
            if request.address:
                ident = f"{FIXED_IDENT}{ip_address(request.address).packed.hex()}/eth"
                await self._free_requested(request.address, ident=self._ident_at(request.address) or ident)
            elif self._addresses.address_of(ident) is not None:
                # The ident is normally derived from the MAC address, but another container already has this one, so use
                # a random ident. Duplicate MAC addresses are harmless, because each container has its own
                # point-to-point link.
                ident = _ident_of(f"02{secrets.token_hex(5)}")
            async with self._lock.take(host_ifname(ident)):
                wanted = request.address or self._last_released()
                try:
                    address = await self._attach(ident, mac=mac, wanted=wanted)
                except AllocationRefused:
                    # A second wait for any address would outlast the request, and Docker would not show the reason.
                    if request.address or not wanted:
                        raise
                    address = await self._attach(ident, mac=mac, wanted="")
                self._last_ident_by_mac[mac] = ident
        return {"Address": f"{address.ipv4}/32", "Data": {}}

    async def _free_requested(self, address: str, *, ident: str) -> None:
        """Release `address` if the container `ident` exited while no agent was running.

        Raises UserError if the container is still running.
        """
        entry = self._addresses.entry_of(ident)
        is_starting = ident in self._attached and not (entry and entry.is_described)
        if not is_starting and _container_ifname(ident) in _container_ifnames_on_host():
            await self._release(ident)
        elif entry:
            raise UserError(
                f"{display_name_of(ident, entry)} on this host has {address}", remedy="stop it, or choose another --ip"
            )

    def _ident_at(self, address: str) -> str | None:
        """Return the ident of the Docker container that has this IPv4 address, or None if there is none."""
        for ident in self._addresses.idents():
            held = self._addresses.address_of(ident) if ident.startswith(DOCKER_IDENT) else None
            if held is not None and str(held.ipv4) == address:
                return ident
        return None

    def _last_released(self) -> str:
        """Return the address that was just released, presumably by a restarting container.

        Return an empty string if no address, or more than one, was released recently.
        """
        now = asyncio.get_running_loop().time()
        self._released = {address: when for address, when in self._released.items() if when > now - RESTART_S}
        return str(self._released.popitem()[0]) if len(self._released) == 1 else ""

    async def _attach(self, ident: str, *, mac: str, wanted: str) -> model.PodAddress:
        """Allocate an address and create the veth pair. If either step fails, both are rolled back."""
        if self._addresses.is_reserved(ident):
            # Claim the address again, because another host may have reclaimed its block while this host was off.
            self._addresses.forget(ident)
        try:
            address = await self._addresses.allocate(
                ident, (ip_address(wanted),) if wanted else (), deadline_s=ALLOCATION_DEADLINE_S
            )
            # dockerd reveals the container's name and labels only after the container has started.
            self._addresses.publish(ident, "", None)
            await self._addresses.ready(ident)
            self._attached.add(ident)
            spec = model.AttachmentSpec(
                ident=ident, netns_fd=-1, ifname=_container_ifname(ident), mtu=self._mtu, mac=mac
            )
            await self._wiring.attach_host_end(spec, address)
        except BaseException:
            with suppress(NotDurable):
                await self._addresses.release(ident)
            raise
        log(logging.INFO, Event.CONTAINER_ATTACHED, container=ident, address=address.ipv4)
        return address

    def _ipv6_address(self, ident: str, wanted: str) -> str:
        """Return the IPv6 address that is derived from the container's IPv4 address, which dockerd requests first."""
        address = self._addresses.address_of(ident)
        if address is None or address.ipv6 is None:
            raise UserError(
                "the container has no IPv4 address, so it can have no IPv6 address", remedy="start it again"
            )
        if wanted and ip_address(wanted) != address.ipv6:
            raise UserError("the IPv6 address is derived from the IPv4 address", remedy="use --ip instead of --ip6")
        return str(address.ipv6)

    async def _release_address(self, body: bytes) -> object:
        """Release an IPv4 address and its derived IPv6 address. dockerd does not say which container had it."""
        address = msgspec.json.decode(body, type=messages.AddressRequest).address
        if (ident := self._ident_at(address)) is not None:
            await self._release(ident)
            if not ident.startswith(FIXED_IDENT):
                self._released[ip_address(address)] = asyncio.get_running_loop().time()
        return {}

    async def _release(self, ident: str) -> None:
        async with self._lock.take(host_ifname(ident)):
            await self._wiring.detach(host_ifname(ident))
            await self._addresses.release(ident)
        log(logging.INFO, Event.CONTAINER_DETACHED, container=ident)

    async def _create_endpoint(self, body: bytes) -> object:
        request = msgspec.json.decode(body, type=messages.EndpointRequest)
        if request.interface is not None:
            self._interfaces[request.endpoint] = request.interface
        return {}

    async def _join(self, body: bytes) -> object:
        """Tell dockerd which interface to move into the container, and which routes to the mesh to add."""
        request = msgspec.json.decode(body, type=messages.EndpointRequest)
        interface = self._interfaces.pop(request.endpoint, messages.Interface())
        ident = self._ident_at(interface.ipv4.partition("/")[0]) or self._last_ident_by_mac.get(interface.mac)
        if ident is None:
            raise UserError("the weavemesh agent restarted at the same time", remedy="start the container again")
        if request.sandbox:
            await self._before_start(ident, daemon.translate_path(request.sandbox))
            ipv6 = IPv6Address(interface.ipv6.partition("/")[0]) if interface.ipv6 else None
            self._joining.put_nowait((ident, request.sandbox, ipv6))
        # Have dockerd add the multicast routes before the container starts. They determine the interface on which a
        # program joins a group, and it may join as soon as it starts.
        routes: list[dict[str, Any]] = [
            {"Destination": str(groups), "RouteType": messages.CONNECTED} for groups in PRELIMINARY
        ]
        for network in self._addresses.mesh():
            if network.version == 4 or interface.ipv6:
                gateway = gateway_of(network.version)
                routes.append({"Destination": f"{gateway}/{gateway.max_prefixlen}", "RouteType": messages.CONNECTED})
                routes.append({"Destination": str(network), "RouteType": messages.BY_NEXT_HOP, "NextHop": str(gateway)})
        return {"InterfaceName": {"SrcName": _container_ifname(ident), "DstPrefix": "eth"}, "StaticRoutes": routes}


async def fixed_answer(request: HttpRequest) -> Answer:
    """Return the constant response to a call that requires no action."""
    return Answer(msgspec.json.encode(messages.FIXED_ANSWERS.get(request.path, {})))


def _ident_of(mac: str) -> str:
    """Return the ident that is derived from a container's MAC address. If several containers have the same MAC address,
    only the first one uses this ident.
    """
    return f"{DOCKER_IDENT}{mac.lower().replace(':', '')}/eth"


def _container_ifname(ident: str) -> str:
    return _CONTAINER_IFNAME_PREFIX + ident.removeprefix(DOCKER_IDENT).partition("/")[0]


def _container_ifnames_on_host() -> list[str]:
    """Return the names of the container-side interfaces that are currently in the host's network namespace."""
    return [name for _, name in socket.if_nameindex() if _CONTAINER_IFNAME.fullmatch(name)]
