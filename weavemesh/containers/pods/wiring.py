"""Creates and checks the network interfaces of pods. Each attachment is a routed veth pair.

The pod end has a /32 and a /128 address. Its routes use a link-local gateway address that is not assigned to any
interface. Both ends have permanent neighbour entries, so there is no ARP, no neighbour discovery, no duplicate address
detection and no broadcast domain. The host end has no address. The host has a route to each of the pod's addresses.

An attachment is complete when the host end has its alias, which is set last.
"""

import asyncio
import errno
import socket
from collections.abc import Awaitable, Callable, Collection, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from ipaddress import ip_interface
from typing import Final, TypeVar

from msgspec.structs import replace

from weavemesh.containers.pods import address_order, model, route_repair
from weavemesh.containers.pods.model import AttachmentSpec, PodAddress, PodLink, WiredPod, WiringFailed, host_ifname
from weavemesh.containers.pods.routes import route_pod
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.interface_names import HOST_PREFIX
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.rtnetlink import Link, RouteSocket, VethPeer
from weavemesh.linux.netlink.sockets import KernelError, Request
from weavemesh.linux.netns import visit
from weavemesh.linux.sysctl import PROC_SYS

T = TypeVar("T")

THREADS: Final = 4
"""Number of worker threads. More threads would only contend for the kernel's lock on network devices."""

_NEW_POD_INTERFACES: Final = 2
"""Number of interfaces in a newly attached pod: `lo` and the mesh interface."""
_NO_IPV6: Final = (errno.EACCES, errno.EAFNOSUPPORT, errno.EOPNOTSUPP)
"""Errors that the kernel returns for IPv6 requests if IPv6 is disabled or unsupported."""
_HOST_SETTINGS: Final = {
    "ipv4/conf/{}/forwarding": "1",
    "ipv4/conf/{}/accept_redirects": "0",
    # Strict reverse path filtering lets a pod send only from its own address.
    "ipv4/conf/{}/rp_filter": "1",
}
# The host must ignore router advertisements from pods.
_HOST_SETTINGS_IPV6: Final = {"ipv6/conf/{}/accept_ra": "0"}


class PodWiring:
    """Creates and deletes the interfaces of pods in the agent's network namespace, which must have forwarding enabled.

    Calls for different idents may run concurrently, but the caller must serialize calls for the same ident.
    """

    def __init__(self, kernel: HostKernel) -> None:
        self._kernel = kernel
        self._threads = ThreadPoolExecutor(THREADS, thread_name_prefix="weavemesh-pod")
        self._links: dict[int, PodLink] = {}
        """Cached host interfaces of pods, by interface index."""
        self._cache_lock = asyncio.Lock()
        """Keeps a concurrent listing from caching a label that is being replaced."""
        self._without_ipv6: set[int] = set()
        self.last_steps: list[Callable[[AttachmentSpec, WiredPod | None], Awaitable[None]]] = []
        """Hooks that other services run for each new pod before the runtime gets its response.

        The `WiredPod` argument is None for a pod that was attached with `attach_host_end`.
        """

    async def attach(self, spec: AttachmentSpec, address: PodAddress) -> WiredPod:
        """Attach a pod atomically. The pod can send and receive packets when this returns.

        A leftover interface of the same ident, either incomplete or in another namespace, is deleted first. If the call
        is cancelled, it waits for the kernel and then rolls back its changes.

        Raises InterfaceExists if the pod already has an interface of that name, and WiringFailed for other failures.
        """
        wired = await self._run(partial(attach, spec, address), undo=partial(detach, host_ifname(spec.ident)))
        await self._finish(spec, wired)
        return wired

    async def attach_host_end(self, spec: AttachmentSpec, address: PodAddress) -> None:
        """Attach a pod whose runtime moves the pod end of the veth pair into the container and configures it.

        Only the host end is configured. Raises WiringFailed if the kernel rejects a request.
        """
        await self._run(partial(attach_host_end, spec, address), undo=partial(detach, host_ifname(spec.ident)))
        await self._finish(spec, None)

    async def _finish(self, spec: AttachmentSpec, wired: WiredPod | None) -> None:
        try:
            for step in self.last_steps:
                await step(spec, wired)
        except BaseException:
            await self.detach(host_ifname(spec.ident))
            raise

    async def set_label(self, ident: str, label: str) -> None:
        """Store the pod's name in the alias of its host interface. Raises WiringFailed if the kernel refuses."""
        async with self._cache_lock:
            self._links = {index: link for index, link in self._links.items() if link.ident != ident}
            await self._run(partial(set_label, ident, label))

    async def detach(self, name: str) -> bool:
        """Delete the veth pair whose host end is `name`, along with its routes, and return whether it existed.

        Raises WiringFailed if the kernel refuses.
        """
        return await self._run(partial(detach, name))

    async def check(self, ident: str, *, netns_fd: int, ifname: str, address: PodAddress) -> tuple[str, ...]:
        """Return a message for each interface, address or route that a pod's connection to the mesh is missing.

        Extra addresses and routes are ignored.
        """
        return await self._run(partial(check, ident, netns_fd, ifname, address))

    async def list_pod_links(self) -> tuple[PodLink, ...]:
        """Return the host ends of all pods' veth pairs. Raises WiringFailed if they cannot be read from the kernel."""
        return tuple((await self.links_by_index()).values())

    async def links_by_index(self) -> dict[int, PodLink]:
        """Return the host ends of all pods' veth pairs, by interface index."""
        # Avoid starting a worker thread on a host without pods.
        if self._links or any(name.startswith(HOST_PREFIX) for _, name in self._kernel.interface_names()):
            async with self._cache_lock:
                self._links = await self._run(partial(list_pod_links, self._kernel, self._links))
        return self._links

    async def repair(self, address_of: Callable[[str], PodAddress | None]) -> bool:
        """Restore the host interfaces, routes and neighbour entries of all pods, and return whether any were missing.

        Raises WiringFailed if the kernel rejects a request.
        """
        pods = [
            route_repair.Pod(index, link.host_ifname, address, link.ident.startswith(model.DOCKER_IDENT))
            for index, link in (await self.links_by_index()).items()
            if link.is_complete and link.ident and (address := address_of(link.ident)) is not None
        ]
        return bool(pods) and await self._run(partial(route_repair.repair, pods, self._without_ipv6))

    async def disconnect(self, idents: Collection[str]) -> None:
        """Take down the host interfaces of these pods until `repair` restores them. Raises WiringFailed."""
        indexes = [index for index, link in (await self.links_by_index()).items() if link.ident in idents]
        if indexes:
            await self._run(partial(route_repair.disconnect, indexes))

    async def close(self) -> None:
        """Wait for the calls in progress, and stop the worker threads. The pods stay connected."""
        await asyncio.to_thread(self._threads.shutdown)

    async def _run(self, work: Callable[[], T], *, undo: Callable[[], object] | None = None) -> T:
        loop = asyncio.get_running_loop()
        running = loop.run_in_executor(self._threads, work)
        try:
            return await asyncio.shield(running)
        except asyncio.CancelledError:
            # A thread cannot be cancelled, so wait for it before cleaning up.
            await asyncio.wait([running])
            if running.exception() is None and undo is not None:
                await asyncio.wait([loop.run_in_executor(self._threads, undo)])
            raise


# -- blocking functions, run in threads ---------------------------------------------------------------


def attach(spec: AttachmentSpec, address: PodAddress) -> WiredPod:
    """Create and configure both ends of a pod's veth pair. This is the blocking part of `PodWiring.attach`."""
    name = host_ifname(spec.ident)
    if not has_ipv6():
        # IPv6 is disabled for new interfaces on this host, so attach the pod with IPv4 only.
        address = PodAddress(address.ipv4, None)
    try:
        inside = visit(spec.netns_fd, RouteSocket)
    except OSError as error:
        raise WiringFailed(f"cannot enter the container's network namespace: {error.strerror}") from error
    with inside, RouteSocket() as outside:
        try:
            index, pod_index = _make_pair(spec, inside=inside, outside=outside)
        except OSError as error:
            raise WiringFailed(f"cannot {error}") from error
        try:
            _configure_host_end(name, index, address, outside)
            address = _wire_pod(address, pod_index, inside)
            is_first = len(visit(spec.netns_fd, socket.if_nameindex)) <= _NEW_POD_INTERFACES
            routes = route_pod(spec, address, pod_index, inside, is_first=is_first)
            if spec.prefers_ipv4 and address.ipv6 is not None:
                visit(spec.netns_fd, partial(address_order.prefer_ipv4, address.ipv6, pod_index))
            _wire_host(spec, address, index, outside)
        except OSError as error:
            with suppress(OSError):
                outside.perform(rtnetlink.delete_link(name))
            raise WiringFailed(f"cannot set up {spec.ifname}: {error}") from error
    return WiredPod(name, model.HOST_MAC, spec.pod_mac, spec.mtu, address, routes, is_first)


def attach_host_end(spec: AttachmentSpec, address: PodAddress) -> None:
    """Create the veth pair, configure its host end, and leave the pod end in this namespace as `spec.ifname`.

    The runtime that moves the pod end cannot add neighbour entries in the container, so the host end gets the gateway
    addresses and answers ARP and neighbour discovery. Raises WiringFailed if the kernel rejects a request.
    """
    name = host_ifname(spec.ident)
    if not has_ipv6():
        address = PodAddress(address.ipv4, None)
    with open("/proc/thread-self/ns/net") as own_netns, RouteSocket() as outside:
        try:
            index, _ = _make_pair(replace(spec, netns_fd=own_netns.fileno()), inside=outside, outside=outside)
            _configure_host_end(name, index, address, outside)
            gateways = [model.GATEWAY_INTERFACES[ip.version] for ip in address.all()]
            outside.perform(*(rtnetlink.add_address(index, gateway) for gateway in gateways))
            _wire_host(spec, address, index, outside)
        except OSError as error:
            with suppress(OSError):
                outside.perform(rtnetlink.delete_link(name))
            raise WiringFailed(f"cannot set up {spec.ifname}: {error}") from error


def set_label(ident: str, label: str) -> None:
    """Replace the pod's name in the alias of its host interface. This is the blocking part of `PodWiring.set_label`."""
    try:
        with RouteSocket() as outside:
            link = outside.link(host_ifname(ident))
            known = model.pod_link_of(link.name, link.alias) if link is not None else None
            if link is not None and known is not None and known.ipv4 is not None and known.mac is not None:
                outside.perform(rtnetlink.set_alias(link.index, model.alias_of(ident, label, known.ipv4, known.mac)))
    except OSError as error:
        raise WiringFailed(f"cannot set the alias of {host_ifname(ident)}: {error}") from error


def detach(name: str) -> bool:
    """Delete a veth pair, and return whether it existed. This is the blocking part of `PodWiring.detach`."""
    try:
        with RouteSocket() as outside:
            outside.perform(rtnetlink.delete_link(name))
    except OSError as error:
        if error.errno == errno.ENODEV:
            return False
        raise WiringFailed(f"cannot {error}") from error
    return True


def check(ident: str, netns_fd: int, ifname: str, address: PodAddress) -> tuple[str, ...]:
    """Return a message for each missing part of an attachment. This is the blocking part of `PodWiring.check`."""
    name = host_ifname(ident)
    try:
        with visit(netns_fd, RouteSocket) as inside, RouteSocket() as outside:
            host_link, pod_link = outside.link(name), inside.link(ifname)
            if host_link is None:
                return (f"the host's interface {name} is missing",)
            if pod_link is None:
                return (f"the container has no interface {ifname}",)
            if (host_link.peer_index, pod_link.peer_index) != (pod_link.index, host_link.index):
                return (f"{ifname} in the container is not the other end of {name}",)
            return (*_check_host(host_link, address, outside), *_check_pod(pod_link, address, inside))
    except OSError as error:
        return (f"the interfaces cannot be read: {error}",)


def list_pod_links(kernel: HostKernel, known: Mapping[int, PodLink]) -> dict[int, PodLink]:
    """Read the host ends of all pods' veth pairs, by interface index.

    An interface that `known` lists as fully set up is not read again, because it no longer changes.
    """
    links: dict[int, PodLink] = {}
    try:
        with kernel.route_socket() as outside:
            for index, name in kernel.interface_names():
                link = known.get(index)
                if link is None or not link.is_complete or link.host_ifname != name:
                    read = outside.link(name) if name.startswith(HOST_PREFIX) else None
                    link = model.pod_link_of(name, read.alias) if read else None
                if link is not None:
                    links[index] = link
    except OSError as error:
        raise WiringFailed(f"cannot {error}") from error
    return links


def _make_pair(spec: AttachmentSpec, *, inside: RouteSocket, outside: RouteSocket) -> tuple[int, int]:
    """Create a veth pair, and return the interface indexes of its host end and its pod end."""
    name = host_ifname(spec.ident)

    def make() -> None:
        peer = VethPeer(name=spec.ifname, mac=spec.pod_mac, netns_fd=spec.netns_fd)
        outside.perform(rtnetlink.add_veth(name, mac=model.HOST_MAC, mtu=spec.mtu, peer=peer))

    try:
        make()
    except KernelError as error:
        if error.errno != errno.EEXIST:
            raise
        _clear_leftover(name, spec.ifname, inside=inside, outside=outside)
        make()
    try:
        return socket.if_nametoindex(name), visit(spec.netns_fd, partial(socket.if_nametoindex, spec.ifname))
    except OSError as error:
        reason = f"{name} disappeared while it was being made, perhaps with the container's network namespace"
        raise WiringFailed(reason) from error


def _clear_leftover(name: str, ifname: str, *, inside: RouteSocket, outside: RouteSocket) -> None:
    """Delete the leftover veth pair `name`, which is either incomplete or leads to another namespace.

    Raises InterfaceExists if the container has any other interface named `ifname`.
    """
    pod_link, host_link = inside.link(ifname), outside.link(name)
    if pod_link is not None:
        is_incomplete = host_link is not None and host_link.alias is None
        if not (
            host_link
            and is_incomplete
            and (host_link.peer_index, pod_link.peer_index) == (pod_link.index, host_link.index)
        ):
            raise model.InterfaceExists(ifname)
    outside.perform(rtnetlink.delete_link(name), allowed=(errno.ENODEV,))


def _configure_host_end(name: str, index: int, address: PodAddress, outside: RouteSocket) -> None:
    """Configure the host end. Call this before the pod end comes up, or the host end gets a link-local address."""
    if address.ipv6 is not None:
        outside.perform(rtnetlink.disable_link_local(index))
    for key, value in (_HOST_SETTINGS | (_HOST_SETTINGS_IPV6 if address.ipv6 else {})).items():
        (PROC_SYS / "net" / key.format(name)).write_text(value)


def _wire_pod(address: PodAddress, index: int, inside: RouteSocket) -> PodAddress:
    """Configure the addresses and next hops of the veth interface inside a pod, and return the assigned addresses.

    The IPv6 address is omitted if IPv6 is disabled in the pod.
    """
    if address.ipv6 is not None:
        inside.perform(rtnetlink.disable_link_local(index), allowed=_NO_IPV6)
    gateway = model.gateway_of(4)
    inside.perform(
        rtnetlink.bring_up(rtnetlink.LOOPBACK_INDEX),
        rtnetlink.bring_up(index),
        rtnetlink.add_address(index, ip_interface(address.ipv4)),
        rtnetlink.add_route(rtnetlink.host_route(gateway, index)),
        rtnetlink.add_neighbour(index, gateway, model.HOST_MAC),
        # The route to the gateway already exists if the pod has another mesh interface.
        allowed=(errno.EEXIST,),
    )
    if address.ipv6 is None:
        return address
    try:
        inside.perform(
            rtnetlink.add_address(index, ip_interface(address.ipv6)),
            # Add the local route explicitly. The kernel adds it asynchronously, which can be too late for the first
            # replies to the pod.
            rtnetlink.add_route(rtnetlink.local_route(address.ipv6, index), replace=True),
            rtnetlink.add_neighbour(index, model.gateway_of(6), model.HOST_MAC),
        )
    except KernelError as error:
        if error.errno not in _NO_IPV6:
            raise
        return PodAddress(address.ipv4, None)
    return address


def _wire_host(spec: AttachmentSpec, address: PodAddress, index: int, outside: RouteSocket) -> None:
    """Add the host's routes to the pod, and then set the veth's interface alias to show that setup has finished."""
    # Reading the link makes the kernel notice immediately that the pod end is up.
    outside.perform(rtnetlink.get_link(host_ifname(spec.ident)), *_routes_to_pod(address, index, spec.pod_mac))
    alias = model.alias_of(spec.ident, spec.label, address.ipv4, spec.pod_mac)
    outside.perform(rtnetlink.set_alias(index, alias))


def _routes_to_pod(address: PodAddress, index: int, mac: str) -> list[Request]:
    return [
        request
        for ip in address.all()
        for request in (
            rtnetlink.add_route(rtnetlink.host_route(ip, index), replace=True),
            rtnetlink.add_neighbour(index, ip, mac),
        )
    ]


def _check_host(host_link: Link, address: PodAddress, outside: RouteSocket) -> list[str]:
    findings = [] if host_link.up else [f"{host_link.name} is down"]
    return findings + [
        f"the host has no route to {ip} through {host_link.name}"
        for ip in address.all()
        if outside.index_towards(ip) != host_link.index
    ]


def _check_pod(pod_link: Link, address: PodAddress, inside: RouteSocket) -> list[str]:
    findings = [] if pod_link.up else [f"{pod_link.name} is down"]
    present = {assigned.address.ip for assigned in inside.addresses(pod_link.index)}
    gateways = {route.gateway for route in inside.routes(protocol=None) if route.index == pod_link.index}
    for ip in address.all():
        if ip not in present:
            findings.append(f"{pod_link.name} has no address {ip}")
        if model.gateway_of(ip.version) not in gateways:
            findings.append(f"{pod_link.name} has no default route via {model.gateway_of(ip.version)}")
    return findings


def has_ipv6() -> bool:
    """Return whether IPv6 is enabled for new interfaces on this host."""
    return _read_sysctl("ipv6/conf/default/disable_ipv6") == "0"


def _read_sysctl(setting: str) -> str:
    """Return the value of a network sysctl, or an empty string if the kernel does not have it."""
    try:
        return (PROC_SYS / "net" / setting).read_text().strip()
    except OSError:
        return ""
