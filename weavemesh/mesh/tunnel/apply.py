"""Applies the desired state to this host's tunnel device and routes.

`open` selects the WireGuard implementation without configuring the device. `apply` reads the kernel's state, computes
the difference from the desired state (`mesh.tunnel.diff`), and performs the resulting actions. It therefore adopts
whatever a previous agent left behind, and is idempotent. A failed action is recorded in the report, actions that do not
depend on it still run, and the next `apply` retries it.

Reading the state takes time proportional to the number of peers. After a successful `apply`, the kernel is therefore
assumed to stay in that state for a while (`read_interval_s`), unless it reports a change (`invalidate`). During that
time, a plan that only adds things is compared with the previous plan instead (`diff.incremental_diff`).

`tests.toolkit.fake_tunnel` is an in-memory equivalent for tests. `weavemesh.agent.cleanup` removes everything.
"""

import asyncio
import errno
import os
import time
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import groupby, islice
from typing import Final, Self, assert_never

from msgspec.structs import replace

from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress
from weavemesh.linux import claims, codes, host
from weavemesh.linux.failures import FAILURES, problem_of
from weavemesh.linux.host_view import HostViewer
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.rtnetlink import (
    MAIN_TABLE,
    PROTOCOL,
    UNREACHABLE_METRIC,
    KernelRoute,
    Link,
    RouteSocket,
    in_thread,
)
from weavemesh.linux.netlink.sockets import KernelError, Request
from weavemesh.linux.sysctl import FORWARDING, PROC_SYS, Change, ForwardingGate, Settings
from weavemesh.linux.wireguard.datapath import TUNNEL_KINDS, Datapath, choose, name_is_taken
from weavemesh.linux.wireguard.device import Device, SetPeer, port_is_taken
from weavemesh.linux.wireguard.userspace import Userspace
from weavemesh.mesh.tunnel import diff
from weavemesh.mesh.tunnel.describe import describe
from weavemesh.mesh.tunnel.interface import ApplyReport
from weavemesh.mesh.tunnel.state import DesiredState, ObservedState, Route

YIELDING_METRIC: Final = 2048
"""Metric of routes to single addresses and to networks outside the mesh. Routes to local pods have metric 0 in IPv4 and
1024 in IPv6, so they take precedence even if a peer owns the pod's address.
"""

READ_INTERVAL_S: Final = 25.0
"""Minimum interval between routine reads of the tunnel device and its routes from the kernel. In between, they are
assumed to be as the agent left them.
"""
READ_INTERVAL_S_MAX: Final = 300.0
READ_PAUSE_FACTOR: Final = 20.0
"""Ratio of the interval between reads of the tunnel device's state to the duration of the last read.

Reads are slow on an overloaded host, so this ratio spaces them out and limits their cost.
"""
READ_PEERS_PER_SECOND: Final = 1.0
"""Number of peers that add one second to the interval between reads of the tunnel device's state. A read takes about
0.2 ms per peer, and delays the tunnel to a host that joins meanwhile.
"""

BATCH_MAX: Final = 100
"""Maximum number of actions of one kind that are performed before yielding to other tasks."""
PROBLEMS_MAX: Final = 20
"""Maximum number of problems to report individually, since a single cause can make a thousand routes fail."""

_PORT_RELEASE_S: Final = 1.0
"""Time to wait for the UDP port to become free. wireguard-go closes it some milliseconds after its device is deleted.
"""
_NO_IPV6: Final = codes.NO_IPV6(
    f"this kernel has no IPv6, so {WORKLOAD}s here have IPv4 only", remedy="boot it without ipv6.disable=1"
)
_NO_SYSCTLS: Final = codes.SYSCTL_FAILED(
    f"{PROC_SYS}/net cannot be read, so the agent cannot enable forwarding for {WORKLOAD}s",
    remedy="mount it, and check that no sandbox hides it",
    subject=str(PROC_SYS),
)


def missing_ipv6() -> tuple[Problem, ...]:
    """Return a problem if the kernel has no IPv6. `apply` then configures only IPv4, and does not fail."""
    return () if _has_ipv6(Settings()) else (_NO_IPV6,)


def _has_sysctls(settings: Settings) -> bool:
    return settings.read(FORWARDING[4]) is not None


def _has_ipv6(settings: Settings) -> bool:
    return settings.has_ipv6() if _has_sysctls(settings) else os.path.exists("/proc/self/net/if_inet6")


def read_interval_s(read_took_s: float, *, peers: int = 0) -> float:
    """Return the interval in seconds between reads of the kernel's state, given the last read's duration."""
    return max(
        READ_INTERVAL_S, min(max(READ_PAUSE_FACTOR * read_took_s, peers / READ_PEERS_PER_SECOND), READ_INTERVAL_S_MAX)
    )


class Kernel:
    """Configures a tunnel device and its routes in the kernel. Each instance is tied to one network namespace."""

    def __init__(
        self, interface: str, device: Device, *, may_forward: ForwardingGate | None = None, is_primary: bool = True
    ) -> None:
        """Prepare to configure the WireGuard device named `interface`.

        `is_primary` is True for the device that connects the hosts, and False for the one that serves laptops and
        phones. Only the primary instance manages the host's sysctls and `unreachable` routes.
        """
        self._is_primary = is_primary
        self._may_forward = may_forward
        self._interface = interface
        self._device = device
        self.applying = asyncio.Lock()
        """Lock held during `apply`. Any other code that reads a WireGuard peer and writes it back must hold it too."""
        self._replacing = False
        """True while `apply` is replacing an existing tunnel device with a new one."""
        self._index: int | None = None
        """Interface index of the device during `apply`, or None if there is no device."""
        self._adopted: int | None = None
        """Interface index of the tunnel device that the agent last used. A different index means that the device has
        been replaced.
        """
        self._was_held = False
        """True if the tunnel device that the agent last used was run by a separate wireguard-go pod."""
        self._applied: DesiredState | None = None
        """The state that the last `apply` established, or None if it failed."""
        self._is_invalid = False
        self._read_at = 0.0
        self._read_took_s = 0.0
        self.reads = 0
        """Number of times that `apply` has read the kernel's state."""

    @classmethod
    async def open(cls, *, interface: str, datapath: Datapath, may_forward: ForwardingGate | None = None) -> Self:
        """Select the WireGuard implementation, and restore the device's name if it has been renamed.

        With `auto`, an existing device determines the implementation, and otherwise kernel WireGuard is preferred.
        Raises UserError if the process may not configure the network, if WireGuard is unavailable, or if another
        interface has the name.
        """
        try:
            # Ignore a permission error here. `choose` will report it when it selects the WireGuard implementation.
            with suppress(KernelError):
                await in_thread(lambda netlink: _restore_name(netlink, interface))
            return cls(interface, await choose(interface, datapath), may_forward=may_forward)
        except OSError as error:
            raise UserError(
                f"the kernel's netlink interface cannot be used ({error.strerror})",
                remedy="check that no sandbox forbids it",
                code=codes.NO_PERMISSION,
            ) from error

    @property
    def device(self) -> Device:
        return self._device

    @property
    def datapath(self) -> str:
        """The WireGuard implementation in use: `kernel` or `userspace (wireguard-go)`."""
        return self._device.datapath

    async def close(self) -> None:
        """Release this object's resources, leaving the device, its routes and wireguard-go running. Idempotent."""
        await self._device.close()

    async def has_interface(self) -> bool:
        """Return whether any interface has the device's name, even if it uses the other WireGuard implementation."""
        return await self._link_of_that_name() is not None

    async def observe(self, *, with_routes: bool = True) -> ObservedState | None:
        """Return the device's current state including peer counters, or None if there is no device.

        Reading routes is the most expensive part, and `with_routes=False` skips it. Raises UserError if the state
        cannot be read.
        """
        try:
            observed, _ = await self._observe(with_routes=with_routes)
        except FAILURES as error:
            raise UserError.of(self._unreadable(error)) from error
        return observed if observed.mtu else None

    async def host_addresses(self) -> tuple[IPAddress, ...]:
        """Return the addresses at which other hosts may be able to reach this host, most likely first."""
        return await HostViewer(self._interface).ask(host.host_addresses, routes="default")

    async def underlay_mtu(self) -> int:
        """Return the MTU in bytes of the underlay network that carries the tunnels."""
        return await HostViewer(self._interface).ask(host.underlay_mtu, routes="default")

    def invalidate(self) -> None:
        self._is_invalid = True

    async def apply(self, desired: DesiredState) -> ApplyReport:
        assert desired.interface == self._interface, "this tunnel has another interface"
        async with self.applying:
            self._replacing = False
            applied, self._applied = self._applied, None
            if (
                applied is not None
                and not self._is_invalid
                and time.monotonic() < self._read_at + read_interval_s(self._read_took_s, peers=len(desired.peers))
            ):
                actions = diff.incremental_diff(applied, desired)
                if actions is not None:
                    done, problems = await self._perform_all(actions)
                    self._applied = None if problems else desired
                    return ApplyReport(tuple(done), (), _bounded(problems))
            report = await self._read_and_apply(desired)
            self._applied = None if report.problems else desired
            return report

    async def apply_unreachable(self, desired: Collection[Route]) -> ApplyReport:
        """Apply only the `unreachable` routes, which need neither the device nor an address."""
        has_ipv6 = _has_ipv6(Settings())
        possible = {route for route in desired if has_ipv6 or route.destination.version == 4}
        async with self.applying:
            self._applied = None
            try:
                ours = await in_thread(lambda netlink: netlink.routes())
            except FAILURES as error:
                return ApplyReport((), (), (problem_of(codes.ROUTE_FAILED, "reading the routes", error),))
            held, carried = set(_routes(ours, None)), {route.destination for route in ours if route.kind == "unicast"}
            # In another table, an `unreachable` route alone would hide the working route of the last agent.
            hiding = {route for route in possible if route.table != MAIN_TABLE and route.destination in carried}
            added = possible - held - hiding
            actions: list[diff.Action] = [*map(diff.AddRoute, added), *map(diff.RemoveRoute, held - possible)]
            done, problems = await self._perform_all(actions)
        return ApplyReport(tuple(done), (), _bounded(problems))

    async def _read_and_apply(self, desired: DesiredState) -> ApplyReport:
        self._is_invalid = False
        adopted, was_held = self._adopted, self._was_held
        settings = Settings()
        if self._is_primary and (self._may_forward is None or await self._may_forward(settings.affected_values())):
            settings.prepare_host()
        settings.enable_ipv6(self._interface)
        done: list[diff.Action] = []
        problems = [] if _has_sysctls(settings) else [_NO_SYSCTLS]
        possible = desired if _has_ipv6(settings) else _without_ipv6(desired)
        try:
            self._read_at = time.monotonic()
            self.reads += 1
            settings.changed += await in_thread(lambda netlink: _restore_name(netlink, self._interface))
            observed, self._index = await self._observe()
            self._read_took_s = time.monotonic() - self._read_at
            if self._index not in (None, self._adopted):
                await self._adopt(is_new=observed.private_key is None)
            done, failed = await self._perform_all(diff.diff(possible, observed, now=time.time()))
            problems += failed
        except FAILURES as error:
            problems.append(self._unreadable(error))
        settings.prepare_interface(self._interface)
        is_handover = adopted != self._adopted and (was_held or self._was_held)
        return ApplyReport(tuple(done), tuple(settings.changed), (*settings.problems, *_bounded(problems)), is_handover)

    async def _perform_all(self, actions: Sequence[diff.Action]) -> tuple[list[diff.Action], list[Problem]]:
        """Perform the actions in order. Return the actions that succeeded and the problems of those that failed."""
        done: list[diff.Action] = []
        problems: list[Problem] = []
        for batch in _batches(actions):
            outcomes = await self._attempt(batch)
            problems += [problem for problem in outcomes if problem]
            done += [action for action, problem in zip(batch, outcomes, strict=True) if not problem]
            if problems and isinstance(batch[0], diff.CreateDevice | diff.ConfigureDevice | diff.BringUp):
                # The remaining actions cannot succeed without the device.
                break
        return done, problems

    # -- observing ------------------------------------------------------------------------------------

    async def _observe(self, *, with_routes: bool = True) -> tuple[ObservedState, int | None]:
        """Read the kernel's state, and return it together with the device's interface index."""
        link = await self._link()
        held = await in_thread(lambda netlink: netlink.routes()) if with_routes else ()
        held = tuple(route for route in held if self._is_primary or route.kind != "unreachable")
        routes = tuple(_routes(held, link.index if link else None))
        if link is None:
            return diff.absent(self._interface, routes), None
        state = await self._device.read()
        addresses = await in_thread(lambda netlink: netlink.addresses(link.index))
        observed = ObservedState(
            interface=self._interface,
            up=link.up,
            mtu=link.mtu,
            private_key=state.private_key,
            listen_port=state.listen_port,
            addresses=tuple(entry.address for entry in addresses if not entry.address.is_link_local),
            peers=state.peers,
            routes=routes,
            userspace_offload=link.has_vnet_header,
        )
        return observed, link.index

    def _unreadable(self, error: UserError | OSError) -> Problem:
        return problem_of(codes.TUNNEL_DEVICE_FAILED, f"reading the tunnel device {self._interface}", error)

    async def _link(self) -> Link | None:
        """Return the tunnel device's network interface.

        Return None if it is missing, does not work, or belongs to the other WireGuard implementation (kernel or
        userspace).
        """
        link = await self._link_of_that_name()
        if link is None or link.kind != self._device.link_kind or not await self._device.is_served():
            return None
        return link

    async def _link_of_that_name(self) -> Link | None:
        return await in_thread(lambda netlink: netlink.link(self._interface))

    def _require_index(self) -> int:
        if self._index is None:
            raise KernelError(errno.ENODEV, f"{self._interface} does not exist")
        return self._index

    # -- performing -----------------------------------------------------------------------------------

    async def _attempt(self, batch: Sequence[diff.Action]) -> list[Problem | None]:
        """Make a batch of changes of the same type to the tunnel device or its routes.

        Return one item per change: a problem if it failed, or None if it succeeded.
        """
        if isinstance(batch[0], SetPeer) and len(batch) > 1:
            # If the batch fails, fall through and set the peers one by one to find the culprits. Setting a peer is
            # idempotent.
            with suppress(*FAILURES):
                await self._set_peers([action for action in batch if isinstance(action, SetPeer)])
                return [None] * len(batch)
        if isinstance(batch[0], diff.AddRoute | diff.ReplaceRoute | diff.RemoveRoute):
            return await self._change_routes(
                [action for action in batch if isinstance(action, diff.AddRoute | diff.ReplaceRoute | diff.RemoveRoute)]
            )
        outcomes: list[Problem | None] = []
        for action in batch:
            try:
                await self._perform(action)
                outcomes.append(None)
            except FAILURES as error:
                problem = _problem(action, error)
                is_taken = isinstance(error, UserError) and error.problem.code == codes.UDP_PORT_TAKEN.name
                if is_taken and not self._is_primary:
                    problem = replace(problem, remedy="end that process, because the port for devices is fixed")
                outcomes.append(problem)
        return outcomes

    async def _set_peers(self, changes: Sequence[SetPeer]) -> None:
        """Configure peers on the device.

        If the device has been replaced, also start a handshake with each peer, because the peers are still using their
        sessions with the old device.
        """
        await self._device.set_peers(
            [replace(change, handshake=change.handshake or self._replacing) for change in changes]
        )

    async def _change_routes(
        self, actions: Sequence[diff.AddRoute | diff.ReplaceRoute | diff.RemoveRoute]
    ) -> list[Problem | None]:
        try:
            routes = [self._kernel_route(action.route) for action in actions]
            if isinstance(actions[0], diff.RemoveRoute):
                requests = [rtnetlink.remove_route(route) for route in routes]
            else:
                is_replaced = isinstance(actions[0], diff.ReplaceRoute)
                requests = [rtnetlink.add_route(route, replace=is_replaced) for route in routes]
            outcomes = await in_thread(lambda netlink: netlink.attempt(requests))
        except FAILURES as error:
            return [_problem(action, error) for action in actions]
        return [
            # ESRCH means that the route to be removed is already gone.
            _problem(action, error) if error and error.errno != errno.ESRCH else None
            for action, error in zip(actions, outcomes, strict=True)
        ]

    async def _perform(self, action: diff.Action) -> None:
        match action:
            case diff.CreateDevice():
                await self._create()
            case diff.ConfigureDevice() | SetPeer() | diff.DiscardAllowedIps() | diff.RemovePeer():
                await self._perform_on_device(action)
            case diff.SetMtu() | diff.BringUp() | diff.AddAddress() | diff.RemoveAddress():
                await self._perform_on_link(action)
            case diff.AddRoute() | diff.ReplaceRoute() | diff.RemoveRoute():
                raise AssertionError("_change_routes performs these")
            case _:
                assert_never(action)

    async def _perform_on_device(
        self, action: diff.ConfigureDevice | SetPeer | diff.DiscardAllowedIps | diff.RemovePeer
    ) -> None:
        match action:
            case diff.ConfigureDevice(private_key=private_key, listen_port=listen_port):
                if listen_port is not None:
                    await _wait_for_port(listen_port)
                await self._device.configure(private_key=private_key, listen_port=listen_port)
            case SetPeer():
                await self._set_peers([action])
            case diff.DiscardAllowedIps(allowed_ips=allowed_ips):
                await self._device.discard_allowed_ips(allowed_ips)
            case diff.RemovePeer(public_key=public_key):
                await self._device.remove_peer(public_key)
            case _:
                assert_never(action)

    async def _perform_on_link(self, action: diff.SetMtu | diff.BringUp | diff.AddAddress | diff.RemoveAddress) -> None:
        index = self._require_index()
        match action:
            case diff.SetMtu(mtu=mtu):
                await _perform(rtnetlink.set_mtu(index, mtu))
            case diff.BringUp():
                await _perform(rtnetlink.bring_up(index))
            case diff.AddAddress(address=address):
                await _perform(rtnetlink.add_address(index, address))
            case diff.RemoveAddress(address=address):
                await _perform(rtnetlink.remove_address(index, address), allowed=errno.EADDRNOTAVAIL)
            case _:
                assert_never(action)

    async def _create(self) -> None:
        self._replacing = self.reads > 1
        if not await self._device.is_created_externally():
            await self._clear_name()
        await self._device.create()
        link = await self._link_of_that_name()
        self._index = link.index if link else None
        await self._adopt(is_new=True)

    async def _adopt(self, *, is_new: bool) -> None:
        """Remember the existing tunnel device as the one that this agent manages.

        If `is_new` is True, nothing has configured the device yet, so its alias and IPv6 settings are set too.
        """
        self._replacing |= self._adopted is not None
        self._adopted, self._was_held = self._require_index(), self._device.is_held()
        if not is_new:
            return
        await _perform(rtnetlink.set_alias(self._require_index(), host.alias_of_device(self._interface)))
        Settings().enable_ipv6(self._interface)
        # This fails if IPv6 is disabled, in which case there are no link-local addresses anyway.
        with suppress(KernelError):
            await _perform(rtnetlink.disable_link_local(self._require_index()))

    async def _clear_name(self) -> None:
        link = await self._link_of_that_name()
        if link is not None:
            # Only delete a leftover tunnel device: one that uses the other WireGuard implementation, or a TUN interface
            # whose wireguard-go process cannot be reached.
            if link.kind not in TUNNEL_KINDS:
                raise name_is_taken(link)
            await _perform(rtnetlink.delete_link(link.name), allowed=errno.ENODEV)
            self._replacing = True
        await Userspace(self._interface).wait_until_gone()

    def _kernel_route(self, route: Route) -> KernelRoute:
        is_device = route.kind == "device"
        yields = route.yields or route.destination.num_addresses == 1
        return KernelRoute(
            destination=route.destination,
            kind="unicast" if is_device else "unreachable",
            table=route.table,
            index=self._require_index() if is_device else None,
            source=route.source,
            metric=YIELDING_METRIC * yields if is_device else UNREACHABLE_METRIC,
            protocol=PROTOCOL,
            mtu=route.mtu,
            # Otherwise `ip route add default via ROUTER` would lead into the tunnel if that router is in the range.
            has_routers=False,
        )


def _restore_name(netlink: RouteSocket, interface: str) -> list[Change]:
    """Restore the tunnel device's name if it has been renamed, and return the changes made."""
    device = host.tunnel_device(netlink, interface)
    if device is None or device.name == interface:
        return []
    # Before Linux 6.2, only an interface that is down can be renamed.
    netlink.perform(rtnetlink.take_down(device.index), rtnetlink.rename(device.index, interface))
    return [Change(f"the name of {interface}", device.name, interface)]


def _problem(action: diff.Action, error: UserError | OSError) -> Problem:
    if isinstance(action, diff.AddRoute | diff.ReplaceRoute | diff.RemoveRoute):
        return problem_of(codes.ROUTE_FAILED, describe(action), error, subject=str(action.route.destination))
    return problem_of(codes.TUNNEL_DEVICE_FAILED, describe(action), error)


def _bounded(problems: Sequence[Problem]) -> tuple[Problem, ...]:
    """Return the first PROBLEMS_MAX problems, plus a summary problem that counts the rest."""
    if len(problems) <= PROBLEMS_MAX:
        return tuple(problems)
    sentence = f"and {len(problems) - PROBLEMS_MAX} more failures of this kind"
    return (*problems[:PROBLEMS_MAX], replace(problems[PROBLEMS_MAX], sentence=sentence, subject=""))


async def _perform(request: Request, *, allowed: int = 0) -> None:
    await in_thread(lambda netlink: netlink.perform(request, allowed=(allowed,)))


def _batches(actions: Iterable[diff.Action]) -> Iterator[list[diff.Action]]:
    """Split a list of tunnel changes into batches that can be made together, preserving their order.

    Each batch holds at most BATCH_MAX changes, all of the same type.
    """
    for _, batch in groupby(actions, type):
        while portion := list(islice(batch, BATCH_MAX)):
            yield portion


async def _wait_for_port(port: int) -> None:
    """Wait for an exiting process to release the UDP port. Raises DeviceError if the port stays taken."""
    deadline = time.monotonic() + _PORT_RELEASE_S
    while host.udp_port_is_taken(port):
        if time.monotonic() > deadline:
            raise port_is_taken(port)
        await asyncio.sleep(0.02)


def _routes(routes: Iterable[KernelRoute], index: int | None) -> Iterable[Route]:
    """Yield the routes into the tunnel device and the `unreachable` routes, skipping the routes to local pods."""
    for route in routes:
        if route.table not in (MAIN_TABLE, claims.NODE_TABLE.value, claims.ROUTED_TABLE.value):
            continue
        if route.kind == "unicast" and index is not None and route.index == index:
            yields = route.metric == YIELDING_METRIC and route.destination.num_addresses > 1
            yield Route(route.destination, "device", route.source, route.mtu, yields, route.table)
        elif route.kind == "unreachable" and route.metric == UNREACHABLE_METRIC:
            yield Route(route.destination, "unreachable", None, table=route.table)


def _without_ipv6(desired: DesiredState) -> DesiredState:
    peers = (
        replace(peer, allowed_ips=tuple(network for network in peer.allowed_ips if network.version == 4))
        for peer in desired.peers
    )
    return replace(
        desired,
        addresses=tuple(address for address in desired.addresses if address.version == 4),
        peers=tuple(peers),
        routes=tuple(route for route in desired.routes if route.destination.version == 4),
    )
