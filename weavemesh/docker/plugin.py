"""Implements Docker's network driver and address driver.

dockerd first requests an address and sends the MAC address of the future container. This one call does all the work: it
allocates the address, saves it to disk, makes a veth pair and configures the host's end. Join returns the name of the
other end, which dockerd moves into the container and configures. Releasing the address undoes everything. So an address
and an interface exist together or not at all, as with other pods.

The container's default route is not ours. dockerd adds an interface to its own bridge for it, which also serves
published ports.
"""

import asyncio
import logging
import re
import socket
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from ipaddress import ip_address
from typing import Any

import msgspec

from weavemesh.api.http_server import Answer, Request
from weavemesh.base import supervision
from weavemesh.base.keyed_lock import KeyedLock
from weavemesh.base.logs import Event, log
from weavemesh.base.types import IPAddress
from weavemesh.control.address_pool import AllocationRefused, NotDurable
from weavemesh.directory.model import usable_labels
from weavemesh.docker.engine_api import NETWORK
from weavemesh.docker.messages import (
    ADDRESS_SPACE,
    BY_NEXT_HOP,
    CONNECTED,
    FIXED_ANSWERS,
    GATEWAY_OPTION,
    MAC_OPTION,
    AddressRequest,
    EndpointRequest,
    Interface,
    NetworkRequest,
    PoolRequest,
)
from weavemesh.pods.addresses import InvalidAddress
from weavemesh.pods.interface import AddressSource
from weavemesh.pods.model import (
    DOCKER_IDENT,
    AttachmentSpec,
    InterfaceExists,
    PodAddress,
    WiringFailed,
    gateway_of,
    host_ifname,
)
from weavemesh.pods.wiring import PodWiring
from weavemesh.policy.service import NotEnforced

ALLOCATION_DEADLINE_S = 20.0
RESTART_S = 5.0
"""`docker restart` releases a container's address, and soon requests one without saying for which container."""
UNUSED_S = 60.0
"""An unused container interface is deleted after this time. dockerd usually moves it into the container in a second."""
_END_PREFIX = "wmd"
"""Begins the name of the container's interface until dockerd moves it."""
_END = re.compile(_END_PREFIX + "[0-9a-f]{12}")
_POOL_IDS = {False: "ipv4", True: "ipv6"}
_FAILURES = (AllocationRefused, InvalidAddress, NotDurable, NotEnforced, InterfaceExists, WiringFailed)


class Refused(Exception):
    """dockerd requested something impossible. The text has the remedy."""


class Plugin:
    """Answers the calls of dockerd."""

    def __init__(self, *, addresses: AddressSource, wiring: PodWiring, lock: KeyedLock, mtu: int) -> None:
        """`mtu` is that of the tunnel device."""
        self._addresses = addresses
        self._wiring = wiring
        self._lock = lock
        self._mtu = mtu
        self._interfaces: dict[str, Interface] = {}
        """Interfaces by endpoint, from creation until Join."""
        self._released: dict[IPAddress, float] = {}
        """Recently released addresses, and when they were released."""
        self._unused: dict[str, float] = {}
        """Interfaces for containers that are in no container, and since when."""
        self.has_unnamed = True
        """Whether the names of some containers may still be unknown."""
        self.joined = asyncio.Event()
        """A container has joined the network, so dockerd will soon tell its name."""
        self._methods: dict[str, Callable[[bytes], Awaitable[object]]] = {
            "/NetworkDriver.CreateNetwork": self._create_network,
            "/NetworkDriver.CreateEndpoint": self._create_endpoint,
            "/NetworkDriver.Join": self._join,
            "/IpamDriver.RequestPool": self._request_pool,
            "/IpamDriver.RequestAddress": self._request_address,
            "/IpamDriver.ReleaseAddress": self._release_address,
        }

    async def answer(self, request: Request) -> Answer:
        """Answer a call of dockerd. Methods that the plugin does not need succeed."""
        method = self._methods.get(request.path)
        if method is None:
            return await fixed_answer(request)
        try:
            return Answer(msgspec.json.encode(await method(request.body)))
        except (Refused, msgspec.DecodeError, *_FAILURES) as error:
            log(logging.WARNING, Event.CONTAINER_FAILED, command=request.path, reason=error)
            return Answer(msgspec.json.encode({"Err": str(error)}), 400)
        except Exception as error:  # noqa: BLE001  # a bug in one call must not end the agent
            supervision.errors.add("a call of Docker", error)
            return Answer(
                msgspec.json.encode({"Err": "the weavemesh agent has a bug; report it with the agent's log"}), 500
            )

    async def set_names(self, names: Mapping[str, tuple[str, Mapping[str, str]]]) -> None:
        """Store and publish the containers' names and labels, by MAC address. Raises WiringFailed."""
        self.has_unnamed = False
        for link in await self._wiring.list_pod_links():
            if link.ident and link.ident.startswith(DOCKER_IDENT) and not link.label:
                if found := names.get(_mac_of(link.ident)):
                    name, labels = found
                    with suppress(WiringFailed):  # the container has just ended
                        await self._wiring.set_label(link.ident, name)
                    if self._addresses.address_of(link.ident) is not None:
                        self._addresses.publish(link.ident, name, usable_labels(labels))
                else:
                    self.has_unnamed = True

    async def collect(self) -> None:
        """Release the addresses whose container interface has been in no container for some time.

        When a container ends, dockerd puts its interface back on the host. It does not release the address while no
        agent is running. Raises NotDurable or WiringFailed.
        """
        now = asyncio.get_running_loop().time()
        ends = [name for _, name in socket.if_nameindex() if _END.fullmatch(name)]
        self._unused = {end: self._unused.get(end, now) for end in ends}
        for end, since in self._unused.items():
            if now - since > UNUSED_S:
                await self._release(_ident_of(end.removeprefix(_END_PREFIX)))

    # -- networks ---------------------------------------------------------------------------------------

    async def _request_pool(self, body: bytes) -> object:
        """Accept a network only with the mesh's whole address range, named by the user.

        If the plugin returned a subnet that dockerd did not name and that the host has routes to, dockerd would repeat
        the request forever.
        """
        request = msgspec.json.decode(body, type=PoolRequest)
        mesh = [network for network in self._addresses.mesh() if (network.version == 6) == request.is_ipv6]
        if not mesh:
            raise Refused("the mesh has no IPv6 addresses yet; run `weavemesh status`")
        if request.subpool or not request.pool or request.pool != str(mesh[0]):
            raise Refused(f"the network must have the whole range of the mesh; use only --subnet {mesh[0]}")
        gateway = f"{gateway_of(mesh[0].version)}/{mesh[0].max_prefixlen}"
        return {"PoolID": _POOL_IDS[request.is_ipv6], "Pool": str(mesh[0]), "Data": {GATEWAY_OPTION: gateway}}

    async def _create_network(self, body: bytes) -> object:
        pools = msgspec.json.decode(body, type=NetworkRequest).pools or ()
        if any(pool.address_space != ADDRESS_SPACE for pool in pools):
            raise Refused(f"the addresses must come from the mesh; add --ipam-driver {NETWORK}")
        return {}

    # -- containers -------------------------------------------------------------------------------------

    async def _request_address(self, body: bytes) -> object:
        request = msgspec.json.decode(body, type=AddressRequest)
        options = request.options or {}
        if options.get("RequestAddressType") == GATEWAY_OPTION:
            raise Refused("the gateway cannot be chosen; omit --gateway")
        if not (mac := options.get(MAC_OPTION)):
            raise Refused("only containers can have addresses; omit --aux-address")
        ident = _ident_of(mac)
        async with self._lock.take(host_ifname(ident)):
            if request.pool_id == _POOL_IDS[True]:
                return {"Address": f"{self._ipv6_address(ident, request.address)}/128", "Data": {}}
            await self._check_mac(ident)
            try:
                address = await self._attach(ident, request.address or self._last_released())
            except AllocationRefused:
                if request.address:
                    raise
                address = await self._attach(ident, "")
        self.has_unnamed = True
        return {"Address": f"{address.ipv4}/32", "Data": {}}

    async def _check_mac(self, ident: str) -> None:
        """Check that the requested MAC address is free on this host. Matters only if the user chose it."""
        if self._addresses.address_of(ident) is not None:
            if any(link.ident == ident for link in await self._wiring.list_pod_links()):
                raise Refused(f"another container on this host has the MAC address {_mac_of(ident)}")
            await self._addresses.release(ident)  # that container ended while no agent was running

    def _last_released(self) -> str:
        """The address of a container that is being restarted. Empty if there is none, or if there are several."""
        now = asyncio.get_running_loop().time()
        self._released = {one: when for one, when in self._released.items() if when > now - RESTART_S}
        return str(self._released.popitem()[0]) if len(self._released) == 1 else ""

    async def _attach(self, ident: str, wanted: str) -> PodAddress:
        """Allocate an address and make the veth pair, or undo both."""
        try:
            address = await self._addresses.allocate(
                ident, (ip_address(wanted),) if wanted else (), deadline_s=ALLOCATION_DEADLINE_S
            )
            self._addresses.publish(ident, "", None)  # dockerd tells its name and labels after it has started
            await self._addresses.ready(ident)
            mac = _mac_of(ident)
            spec = AttachmentSpec(ident=ident, netns_fd=-1, ifname=_end_of(mac), mtu=self._mtu, mac=mac)
            await self._wiring.attach_host_end(spec, address)
        except BaseException:
            with suppress(NotDurable):
                await self._addresses.release(ident)
            raise
        log(logging.INFO, Event.CONTAINER_ATTACHED, container=ident, address=address.ipv4)
        return address

    def _ipv6_address(self, ident: str, wanted: str) -> str:
        """The IPv6 address that belongs to the IPv4 address, which dockerd requests first."""
        address = self._addresses.address_of(ident)
        if address is None or address.ipv6 is None:
            raise Refused("the container has no IPv4 address, so it can have no IPv6 address")
        if wanted and ip_address(wanted) != address.ipv6:
            raise Refused("the IPv6 address follows from the IPv4 address; use --ip instead of --ip6")
        return str(address.ipv6)

    async def _release_address(self, body: bytes) -> object:
        """Release an IPv4 address and the IPv6 address that belongs to it. dockerd sends only the address."""
        released = ip_address(msgspec.json.decode(body, type=AddressRequest).address)
        for ident in self._addresses.idents():
            held = self._addresses.address_of(ident)
            if ident.startswith(DOCKER_IDENT) and held is not None and held.ipv4 == released:
                await self._release(ident)
                self._released[held.ipv4] = asyncio.get_running_loop().time()
        return {}

    async def _release(self, ident: str) -> None:
        async with self._lock.take(host_ifname(ident)):
            await self._wiring.detach(host_ifname(ident))
            await self._addresses.release(ident)
        log(logging.INFO, Event.CONTAINER_DETACHED, container=ident)

    async def _create_endpoint(self, body: bytes) -> object:
        request = msgspec.json.decode(body, type=EndpointRequest)
        if request.interface is not None:
            self._interfaces[request.endpoint] = request.interface
        return {}

    async def _join(self, body: bytes) -> object:
        """Tell dockerd which interface to move into the container, and its routes to the mesh."""
        interface = self._interfaces.pop(msgspec.json.decode(body, type=EndpointRequest).endpoint, None)
        if interface is None:
            raise Refused("the weavemesh agent restarted at the same time; start the container again")
        self.joined.set()
        routes: list[dict[str, Any]] = []
        for network in self._addresses.mesh():
            if network.version == 4 or interface.ipv6:
                gateway = gateway_of(network.version)
                routes.append({"Destination": f"{gateway}/{gateway.max_prefixlen}", "RouteType": CONNECTED})
                routes.append({"Destination": str(network), "RouteType": BY_NEXT_HOP, "NextHop": str(gateway)})
        return {"InterfaceName": {"SrcName": _end_of(interface.mac), "DstPrefix": "eth"}, "StaticRoutes": routes}


async def fixed_answer(request: Request) -> Answer:
    """The fixed answer to calls that need no work."""
    return Answer(msgspec.json.encode(FIXED_ANSWERS.get(request.path, {})))


def _ident_of(mac: str) -> str:
    """The ident of the container with this MAC address."""
    return f"{DOCKER_IDENT}{mac.lower().replace(':', '')}/eth"


def _mac_of(ident: str) -> str:
    """The MAC address in an ident."""
    return bytes.fromhex(ident.removeprefix(DOCKER_IDENT).partition("/")[0]).hex(":")


def _end_of(mac: str) -> str:
    return _END_PREFIX + mac.lower().replace(":", "")
