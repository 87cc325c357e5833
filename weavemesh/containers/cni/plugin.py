"""Implements the CNI commands, both as an interface plugin and as an IPAM plugin.

An attachment is identified only by its ident, which consists of network, container ID and interface name. ADD allocates
an address, writes it to disk, creates the veth pair, and then responds. The veth pair is created atomically
(`weavemesh.containers.pods.wiring`). Whatever an interrupted ADD leaves behind is removed by its own rollback, by the
runtime's subsequent DEL, or by the garbage collector. A failed ADD does not release an address that an earlier ADD
allocated; only a DEL may do that. DEL deletes the veth pair and then releases the address.

In this package, `server` listens on the socket, `request` validates the input, `result` encodes the output, and
`garbage_collector` cleans up after containers that exited without a DEL. `engine_labels` waits for the labels of an
engine's containers.
"""

import asyncio
import logging
import os
import socket
from contextlib import suppress
from ipaddress import ip_interface
from pathlib import Path
from typing import Protocol, assert_never

from weavemesh.base.errors import UserError
from weavemesh.base.keyed_lock import KeyedLock
from weavemesh.base.logs import Event, log
from weavemesh.base.types import IPAddress, IPInterface
from weavemesh.containers.cni import manual_attachment, result
from weavemesh.containers.cni.deferred_deletes import DeferredDelete, read_deferred_deletes
from weavemesh.containers.cni.engine_labels import DESCRIBE, EngineLabels
from weavemesh.containers.cni.frame import Answer, Call
from weavemesh.containers.cni.garbage_collector import GarbageCollector
from weavemesh.containers.cni.ipam_routes import container_routes
from weavemesh.containers.cni.manual_attachment import NETWORKS
from weavemesh.containers.cni.request import Command, Request, decode, version_of
from weavemesh.containers.cni.result import CniError, Dns, ErrorCode
from weavemesh.containers.pods.addresses import InvalidAddress, PodAddresses
from weavemesh.containers.pods.delegated import DelegatedPods
from weavemesh.containers.pods.model import (
    CHECK_NETWORK,
    AttachmentSpec,
    InterfaceExists,
    PodAddress,
    WiringFailed,
    host_ifname,
)
from weavemesh.containers.pods.wiring import PodWiring
from weavemesh.mesh.control.address_pool import AllocationRefused, NotDurable
from weavemesh.policy.enforce.enforcer import NotEnforced

ALLOCATION_DEADLINE_S = 20.0
"""Timeout for allocating an address. Peers respond in milliseconds, and runtimes wait a minute or two for an ADD."""
_REPEATED_ALLOCATION_DEADLINE_S = 0.5
"""Timeout after a refusal, while no address is in sight. Podman and nerdctl lock all networks during a call."""
ANSWER_DEADLINES_S = {Command.ADD: 50.0, Command.CHECK: 50.0, Command.STATUS: 0.8}
"""Timeout of each CNI command in the agent. The CNI executable waits longer (60 s, or 1 s for STATUS), so that the
runtime receives the agent's error message.
"""
ANSWER_DEADLINE_OTHERS_S = 25.0
_UNDO_DEADLINE_S = 15.0


class Netavark(Protocol):
    """Translates the calls of Podman 5, which have the formats of netavark's plugin API."""

    def decode(self, call: Call) -> Request: ...
    def encode_status(self, attached: result.InterfaceResult) -> bytes: ...
    def encode_error(self, error: CniError) -> bytes: ...


class Plugin:
    """Executes CNI calls.

    Calls for different idents run concurrently. Calls for the same ident run in the order of their arrival.
    """

    def __init__(
        self,
        *,
        addresses: PodAddresses,
        wiring: PodWiring,
        mtu: int,
        lock: KeyedLock,
        dns: Dns,
        delegated: DelegatedPods,
        labels: EngineLabels,
        netavark: Netavark,
    ) -> None:
        """`mtu` is the MTU of the tunnel device. `lock` is shared with all other code that creates pod interfaces.

        `dns` is the default for containers whose configuration has no DNS settings.
        """
        self._addresses = addresses
        self._wiring = wiring
        self._delegated = delegated
        self._labels = labels
        self._netavark = netavark
        self._mtu = mtu
        self._dns = dns
        self._own_netns = _identity_of("/proc/self/ns/net")
        self._lock = lock
        self._replaying = asyncio.Lock()
        self._has_waited_in_vain = False
        self.garbage_collector = GarbageCollector(addresses, wiring, self._lock, delegated=delegated)

    async def perform(self, call: Call) -> Answer:
        """Execute a call and return the response, which may be an error. A cancelled ADD is rolled back."""
        try:
            if call.environment.get("CNI_COMMAND") == DESCRIBE:
                await self._labels.describe(call)
                return Answer(0, b"")
            request = self._decode(call)
            async with asyncio.timeout(ANSWER_DEADLINES_S.get(request.command, ANSWER_DEADLINE_OTHERS_S)):
                return await self._perform(request, call)
        except CniError as error:
            return self._error_answer(call, error)
        except TimeoutError:
            return self._error_answer(
                call, CniError(ErrorCode.TRY_AGAIN_LATER, "the weavemesh agent did not finish in time", _SEE_STATUS)
            )

    def refusal(self, call: Call, error: CniError) -> Answer:
        """Return the response that reports `error`, in the caller's format."""
        if call.is_netavark:
            return Answer(1, self._netavark.encode_error(error))
        return Answer(1, result.encode_error(error, version_of(call)))

    def _error_answer(self, call: Call, error: CniError) -> Answer:
        _log_failure(call, error)
        return self.refusal(call, error)

    def _decode(self, call: Call) -> Request:
        return self._netavark.decode(call) if call.is_netavark else decode(call)

    async def undo_add(self, answer: Answer) -> None:
        """Roll back an ADD whose response could not be delivered. Do nothing if `answer` belongs to another command."""
        if answer.attached is not None:
            async with self._lock.take(host_ifname(answer.attached)):
                await self._undo(answer.attached)

    async def replay_deferred_deletes(self, folder: Path) -> None:
        """Execute the DEL calls that the executable saved. Calls that fail temporarily are kept for a later attempt."""
        async with self._replaying:
            for deferred_delete in await asyncio.to_thread(read_deferred_deletes, folder):
                await self._replay(deferred_delete)

    async def _perform(self, request: Request, call: Call) -> Answer:
        match request.command:
            case Command.ADD:
                return await (self._add_address(request, call) if request.is_ipam else self._add(request, call))
            case Command.DEL:
                await self._delete(request)
            case Command.CHECK:
                await self._check(request, call)
            case Command.GC:
                await self.garbage_collector.collect_unlisted(request)
            case Command.STATUS:
                if reason := self._addresses.unavailable_reason():
                    raise CniError(ErrorCode.CANNOT_ADD, "containers cannot be attached now", reason)
            case Command.VERSION:
                return Answer(0, result.encode_versions(request.version))
            case _:
                assert_never(request.command)
        return Answer(0, b"")

    # -- interface plugin -------------------------------------------------------------------------------

    async def _add(self, request: Request, call: Call) -> Answer:
        netns_fd = self._pod_netns(request, call)
        if call.is_netavark:
            await self._refuse_second_network(request)
        await self.garbage_collector.free_requested_addresses(request)
        async with self._lock.take(host_ifname(request.ident)):
            held, before = self._addresses.address_of(request.ident), self._addresses.entry_of(request.ident)
            try:
                address = await self._allocate(request)
                if held is not None and held.ipv4 != address.ipv4:
                    # An ephemeral host has lost the former address, so the interface that has it is of no use.
                    await self._wiring.detach(host_ifname(request.ident))
                pod = await self._wiring.attach(self._spec(request, netns_fd), address)
                self._addresses.set_has_ipv6(request.ident, has_ipv6=pod.address.ipv6 is not None)
                if request.network in manual_attachment.NETWORKS:
                    await self._remember_link(request.ident)
            except BaseException as error:
                if before is not None:
                    # Restore the pod's previous directory entry, because network policies depend on the labels in it.
                    self._addresses.restore(request.ident, before)
                await self._clean_up(request, error, is_new=held is None)
                raise
        log(
            logging.INFO,
            Event.CONTAINER_ATTACHED,
            **_fields(request),
            address=pod.address.ipv4,
            link=pod.host_ifname,
        )
        has_dns = request.dns != Dns() or (request.chained or {}).get("dns")
        dns = request.dns if has_dns else self._dns
        attached = result.InterfaceResult(request.pod_ifname, request.netns, pod, dns, request.chained)
        encoded = result.encode_interface_result(attached, request.version)
        stdout = self._netavark.encode_status(attached) if call.is_netavark else encoded
        return Answer(0, stdout, attached=request.ident)

    async def _refuse_second_network(self, request: Request) -> None:
        """Raise CniError if the container is in the mesh already. Podman gives all networks the same ports and DNS
        server, and takes them away when the container leaves one.
        """
        others = {ident for ident in self._addresses.idents() if f"/{request.container_id}/" in ident} - {request.ident}
        for ident in others and others & {link.ident for link in await self._wiring.list_pod_links()}:
            raise CniError(
                ErrorCode.INVALID_CONFIG,
                f"the container is already in the mesh, through the network {ident.partition('/')[0]}",
                "use only one network with the driver weavemesh, because they all lead to the same mesh",
            )

    async def _allocate(self, request: Request) -> PodAddress:
        """Allocate and publish an address, and wait until it is on disk and the pod's network policies are enforced."""
        is_hopeless = request.engine and self._has_waited_in_vain and self._addresses.unavailable_reason()
        deadline_s = _REPEATED_ALLOCATION_DEADLINE_S if is_hopeless else ALLOCATION_DEADLINE_S
        try:
            address = await self._addresses.allocate(
                request.ident, request.pod_options.addresses, deadline_s=deadline_s
            )
        except AllocationRefused:
            self._has_waited_in_vain = True
            raise
        self._has_waited_in_vain = False
        if request.network != CHECK_NETWORK:
            options = request.pod_options
            self._addresses.publish(request.ident, options.label, options.labels, uid=options.uid)
            self._labels.expect(request)
            self._addresses.publish_ports(request.ident, request.ports, container_id=request.container_id)
        await self._addresses.ready(request.ident)
        return address

    async def _remember_link(self, ident: str) -> None:
        """Store the interface index of a manual attachment along with its labels.

        The same ident can be attached again with different labels, and then gets a new interface index. If the state
        directory is restored from a backup, a mismatched index reveals that the stored labels are stale.
        """
        # Both errors are harmless. OSError means that the container has just exited, and NotDurable means that the
        # index will be saved by a later write.
        with suppress(OSError, NotDurable):
            self._addresses.set_link_index(ident, socket.if_nametoindex(host_ifname(ident)))
            await self._addresses.durable()

    async def _clean_up(self, request: Request, error: BaseException, *, is_new: bool) -> None:
        """Clean up after an ADD that failed with `error`, releasing the address if `is_new` says that this ADD
        allocated it. Raises CniError if `error` is an expected failure.
        """
        if is_new:
            await self._release(request.ident)
        if explained := _to_cni_error(error):
            raise explained from error

    def _spec(self, request: Request, netns_fd: int) -> AttachmentSpec:
        return AttachmentSpec(
            ident=request.ident,
            netns_fd=netns_fd,
            ifname=request.pod_ifname,
            mtu=self._mtu,
            label=request.pod_options.label,
            mac=request.pod_options.mac,
            is_default=request.is_default,
            mesh=self._addresses.mesh(),
            prefers_ipv4=request.network in NETWORKS or request.engine == "podman",
        )

    async def _delete(self, request: Request) -> None:
        async with self._lock.take(host_ifname(request.ident)):
            had_link = not request.is_ipam and await self._detach(request.ident)
            had_address = self._addresses.address_of(request.ident) is not None
            try:
                await self._addresses.release(request.ident)
            except NotDurable as error:
                raise CniError(ErrorCode.TRY_AGAIN_LATER, "the address cannot be released yet", str(error)) from error
            if request.is_ipam:
                # Update this host's routes to the containers that got their address from the IPAM plugin. If that
                # fails, the periodic cleanup of exited containers retries it.
                with suppress(WiringFailed):
                    await self._delegated.refresh()
        if had_link or had_address:
            log(logging.INFO, Event.CONTAINER_DETACHED, **_fields(request))

    async def _check(self, request: Request, call: Call) -> None:
        if request.previous is None:
            raise CniError(ErrorCode.INVALID_CONFIG, "CHECK needs prevResult, the result of the ADD")
        netns_fd = None if request.is_ipam else self._pod_netns(request, call)
        async with self._lock.take(host_ifname(request.ident)):
            allocated = self._addresses.address_of(request.ident)
            if allocated is None:
                raise CniError(ErrorCode.ATTACHMENT_BROKEN, "the container has no address", _ADD_AGAIN)
            # Find the mesh interface by its address, because in a plugin chain its name may differ from CNI_IFNAME.
            mesh_ifnames = {previous.ifname for previous in request.previous if previous.address == allocated.ipv4}
            findings = [] if mesh_ifnames else [f"its address {allocated.ipv4} is not in prevResult"]
            in_result = {
                previous.address
                for previous in request.previous
                if previous.ifname in (mesh_ifnames or {request.ifname})
            }
            if netns_fd is not None:
                findings += [f"{ip} is not its address" for ip in sorted(map(str, in_result - set(allocated.all())))]
                expected = PodAddress(allocated.ipv4, allocated.ipv6 if allocated.ipv6 in in_result else None)
                ifname = min(mesh_ifnames, default=request.ifname)
                findings += await self._wiring.check(request.ident, netns_fd=netns_fd, ifname=ifname, address=expected)
        if findings:
            log(logging.WARNING, Event.CONTAINER_FAILED, **_fields(request), reason="; ".join(findings))
            raise CniError(
                ErrorCode.ATTACHMENT_BROKEN,
                f"{request.ifname} has changed: {findings[0]}",
                "; ".join(findings),
            )

    # -- IPAM plugin ------------------------------------------------------------------------------------

    async def _add_address(self, request: Request, call: Call) -> Answer:
        """Handle an ADD as the IPAM plugin: allocate an address for another plugin, with this host as the gateway."""
        host = self._addresses.host()
        if host is None:
            raise CniError(ErrorCode.TRY_AGAIN_LATER, "this host has no address in the mesh yet", _SEE_STATUS)
        await self.garbage_collector.free_requested_addresses(request)
        async with self._lock.take(host_ifname(request.ident)):
            is_new = self._addresses.address_of(request.ident) is None
            try:
                leased = await self._delegate(request, call, await self._allocate(request), host)
            except BaseException as error:
                await self._clean_up(request, error, is_new=is_new)
                raise
        log(logging.INFO, Event.ADDRESS_ALLOCATED, **_fields(request), address=leased.addresses[0].ip)
        return Answer(0, result.encode_ipam_result(leased, request.version), attached=request.ident)

    async def _delegate(self, request: Request, call: Call, address: PodAddress, host: PodAddress) -> result.IpamResult:
        """Prepare this host for a container whose interface is created by another CNI plugin, such as `bridge`.

        Return the addresses, gateways and routes that this other plugin must configure.
        """
        gateways: dict[int, IPAddress] = {
            ip.version: ip for ip in (*host.all(), *([request.gateway] if request.gateway else []))
        }
        addresses = [
            self._with_subnet(ip, gateways[ip.version], request.plugin)
            for ip in address.all()
            if ip.version in gateways
        ]
        try:
            addresses = await self._delegated.add(
                request.ident,
                addresses=addresses,
                gateways=gateways,
                bridge=request.bridge,
                netns_fd=call.netns_fd,
                ifname=request.ifname,
            )
        except UserError as error:
            raise CniError(ErrorCode.INVALID_CONFIG, error.sentence, error.remedy) from error
        self._addresses.set_has_ipv6(request.ident, has_ipv6=any(ip.version == 6 for ip in addresses))
        return result.IpamResult(
            addresses=tuple(addresses),
            gateways=tuple(gateways[ip.version] for ip in addresses),
            routes=container_routes(request, addresses=addresses, gateways=gateways, mesh=self._addresses.mesh()),
            dns=request.dns,
        )

    def _with_subnet(self, address: IPAddress, gateway: IPAddress, plugin: str) -> IPInterface:
        """Return `address` with the prefix length of its block, or of the whole range for the `ptp` plugin.

        Raises CniError if the plugin cannot use `gateway`.
        """
        (mesh_range,) = (network for network in self._addresses.mesh() if network.version == address.version)
        is_reachable = gateway in mesh_range or (gateway.version == 6 and gateway.is_link_local)
        if plugin in ("bridge", "ptp") and not is_reachable:
            remedy = "remove ipam.gateway, so that this host is the gateway"
            raise CniError(ErrorCode.INVALID_CONFIG, f"the gateway {gateway} is not in {mesh_range}", remedy)
        # Give `ptp` the whole range as its subnet. It requires the gateway to be inside the subnet, and its `ipMasq`
        # option masquerades all packets that leave the subnet.
        prefixlen = mesh_range.prefixlen if plugin == "ptp" else self._addresses.subnet_prefixlen(address)
        return ip_interface(f"{address}/{prefixlen}")

    def _pod_netns(self, request: Request, call: Call) -> int:
        """Return the file descriptor of the container's network namespace.

        Raises CniError if the namespace could not be opened, or if it is the host's own namespace.
        """
        if call.netns_fd is None:
            raise CniError(ErrorCode.INVALID_ENVIRONMENT, f"CNI_NETNS cannot be opened: {request.netns}")
        identity = _identity_of(call.netns_fd)
        if identity in (self._own_netns, call.own_netns_fd is not None and _identity_of(call.own_netns_fd)):
            raise CniError(ErrorCode.INVALID_NETNS, f"CNI_NETNS is the host's own network namespace: {request.netns}")
        return call.netns_fd

    async def _replay(self, deferred_delete: DeferredDelete) -> None:
        try:
            request = self._decode(deferred_delete.call) if deferred_delete.call else None
            if request and request.command is Command.DEL:
                await self._delete(request)
        except CniError as error:
            log(logging.WARNING, Event.CONTAINER_FAILED, file=deferred_delete.path, reason=error.msg)
            if error.code is ErrorCode.TRY_AGAIN_LATER:
                return
        try:
            await asyncio.to_thread(deferred_delete.remove)
        except OSError as error:
            log(logging.WARNING, Event.CONTAINER_FAILED, file=deferred_delete.path, reason=f"cannot remove it: {error}")

    async def _detach(self, ident: str) -> bool:
        try:
            return await self._wiring.detach(host_ifname(ident))
        except WiringFailed as error:
            raise CniError(ErrorCode.TRY_AGAIN_LATER, "the interface cannot be removed", error.reason) from error

    async def _undo(self, ident: str) -> None:
        try:
            await self._wiring.detach(host_ifname(ident))
        except WiringFailed as error:
            # Keep the address while the veth exists. The runtime's DEL or the garbage collector releases both.
            log(logging.WARNING, Event.CONTAINER_FAILED, container=ident, reason=error.reason)
            return
        await self._release(ident)

    async def _release(self, ident: str) -> None:
        """Release the address of a failed ADD.

        Failures are ignored, because the runtime should see the original error, and it will send a DEL afterwards.
        """
        with suppress(NotDurable, TimeoutError):
            async with asyncio.timeout(_UNDO_DEADLINE_S):
                await self._addresses.release(ident)


_SEE_STATUS = "try again; if it fails again, run `weavemesh status`"
_ADD_AGAIN = "delete the container and create it again"


def _to_cni_error(error: BaseException) -> CniError | None:
    """Convert an expected failure of an ADD into the error for the runtime. Return None for any other exception."""
    match error:
        case AllocationRefused():
            message = f"no address for the container: {error.problem.sentence}"
            return CniError(ErrorCode.TRY_AGAIN_LATER, message, error.problem.remedy)
        case InvalidAddress():
            return CniError(ErrorCode.INVALID_CONFIG, "the requested address is not possible", str(error))
        case NotDurable():
            return CniError(ErrorCode.TRY_AGAIN_LATER, "the container's address cannot be saved", str(error))
        case NotEnforced():
            return CniError(ErrorCode.TRY_AGAIN_LATER, "the container would not be protected", str(error))
        case InterfaceExists():
            return CniError(ErrorCode.INTERFACE_EXISTS, str(error), "detach that interface, or choose another name")
        case WiringFailed():
            return CniError(ErrorCode.IO_FAILURE, "the container cannot be attached", error.reason)
        case _:
            return None


def _log_failure(call: Call, error: CniError) -> None:
    environment = call.environment
    log(
        logging.WARNING,
        Event.CONTAINER_FAILED,
        command=environment.get("CNI_COMMAND"),
        container=environment.get("CNI_CONTAINERID"),
        interface=environment.get("CNI_IFNAME"),
        code=int(error.code),
        reason=": ".join(filter(None, (error.msg, error.details))),
    )


def _fields(request: Request) -> dict[str, object]:
    return {
        "container": request.container_id,
        "network": request.network,
        "interface": request.ifname,
        "pod": request.pod_options.label or None,
    }


def _identity_of(namespace: int | str) -> tuple[int, int]:
    status = os.stat(namespace)
    return status.st_dev, status.st_ino
