"""Fakes for the parts of a host that the CNI plugin uses, and calls of a runtime."""

import asyncio
import json
import os
import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from ipaddress import IPv4Address, IPv4Network, IPv6Address, IPv6Network
from unittest.mock import Mock

from weavemesh.base.codes import REFUSED
from weavemesh.base.keyed_lock import KeyedLock
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.containers.cni.frame import Answer, Call
from weavemesh.containers.cni.plugin import Plugin
from weavemesh.containers.cni.result import Dns
from weavemesh.containers.podman import netavark
from weavemesh.containers.pods import model
from weavemesh.containers.pods.addresses import InvalidAddress
from weavemesh.containers.pods.model import PodAddress, PodLink, WiringFailed, host_ifname
from weavemesh.mesh.control.address_pool import AllocationRefused, NotDurable
from weavemesh.mesh.directory.model import Entry, container_entry
from weavemesh.policy.enforce.enforcer import NotEnforced

MTU = 1380
HOST = PodAddress(IPv4Address("10.47.0.1"), IPv6Address("fd57::a2f:1"))
MESH: tuple[IPNetwork, ...] = (IPv4Network("10.32.0.0/12"), IPv6Network("fd57::a20:0/108"))
FIRST = PodAddress(IPv4Address("10.32.0.1"), IPv6Address("fd57::a20:1"))


@dataclass
class FakeAddresses:
    """Gives addresses in order, up to `capacity`. Allocations wait for `gate`, if it is set."""

    capacity: int = 100
    gate: asyncio.Event | None = None
    is_disk_full: bool = False
    not_enforced: str = ""
    """Why the kernel does not take the rules for new pods."""
    held: dict[str, PodAddress] = field(default_factory=dict)
    reached: asyncio.Event = field(default_factory=asyncio.Event)
    unavailable: str | None = None
    own: PodAddress | None = HOST
    published: dict[str, tuple[str, Mapping[str, str]]] = field(default_factory=dict)

    async def allocate(self, ident: str, wanted: Sequence[IPAddress], *, deadline_s: float) -> PodAddress:
        self.reached.set()
        async with asyncio.timeout(deadline_s):
            if self.gate:
                await self.gate.wait()
        if ident not in self.held:
            if len(self.held) >= self.capacity:
                raise AllocationRefused(REFUSED("no host owns a free address", remedy=""))
            used = {address.ipv4 for address in self.held.values()}
            number = next(n for n in range(self.capacity) if FIRST.ipv4 + n not in used)
            if wanted:
                number = int(wanted[0]) - int(FIRST.ipv4)
                if not 0 <= number < self.capacity:
                    raise InvalidAddress(f"{wanted[0]} is not in the range", remedy="request another one")
            assert FIRST.ipv6 is not None
            self.held[ident] = PodAddress(FIRST.ipv4 + number, FIRST.ipv6 + number)
        return self.held[ident]

    def publish(self, ident: str, display_name: str, labels: Mapping[str, str] | None, *, uid: str = "") -> None:  # noqa: ARG002
        self.published[ident] = (display_name, labels or {})

    def publish_ports(self, ident, ports, *, container_id): ...

    def set_has_ipv6(self, ident: str, *, has_ipv6: bool) -> None: ...

    def entry_of(self, ident: str) -> Entry | None:
        if ident not in self.published:
            return None
        return container_entry(self.held[ident].ipv4, *self.published[ident])

    def restore(self, ident: str, entry: Entry) -> None:
        self.publish(ident, entry.display_name, entry.labels)

    async def durable(self) -> None:
        await asyncio.sleep(0)
        if self.is_disk_full:
            raise NotDurable(REFUSED("the disk is full", remedy="make room"))

    async def ready(self, ident: str) -> None:  # noqa: ARG002
        await self.durable()
        if self.not_enforced:
            raise NotEnforced(self.not_enforced, remedy="load it")

    async def release(self, ident: str) -> None:
        self.held.pop(ident, None)
        self.published.pop(ident, None)
        if self.is_disk_full:
            raise NotDurable(REFUSED("the disk is full", remedy="make room"))

    def address_of(self, ident: str) -> PodAddress | None:
        return self.held.get(ident)

    def is_reserved(self, _ident: str) -> bool:
        return False

    def idents(self) -> tuple[str, ...]:
        return tuple(self.held)

    def mesh(self) -> tuple[IPNetwork, ...]:
        return MESH

    def subnet_prefixlen(self, address: IPAddress) -> int:
        return 13 if address.version == 4 else 109

    def host(self) -> PodAddress | None:
        return self.own

    def unavailable_reason(self) -> str | None:
        return self.unavailable


@dataclass
class FakeWiring:
    """Keeps interfaces in memory. If `failure` is set, calls raise it."""

    failure: WiringFailed | None = None
    wired: dict[str, model.WiredPod] = field(default_factory=dict)
    specs: dict[str, model.AttachmentSpec] = field(default_factory=dict)
    findings: tuple[str, ...] = ()
    checked: list[PodAddress] = field(default_factory=list)
    checked_ifnames: list[str] = field(default_factory=list)
    before_attach: Callable[[], None] | None = None
    unfinished: set[str] = field(default_factory=set)
    """Names of host interfaces without an ident."""

    async def attach(self, spec: model.AttachmentSpec, address: PodAddress) -> model.WiredPod:
        os.fstat(spec.netns_fd)  # raises OSError if it was closed too early
        if self.before_attach:
            self.before_attach()
        await asyncio.sleep(0)
        if self.failure:
            raise self.failure
        if spec.ident in self.wired:
            raise model.InterfaceExists(spec.ifname)
        routes = model.DEFAULT_ROUTES if spec.is_default else spec.mesh
        pod = model.WiredPod(host_ifname(spec.ident), model.HOST_MAC, spec.pod_mac, spec.mtu, address, routes)
        self.wired[spec.ident] = pod
        self.specs[spec.ident] = spec
        return pod

    async def detach(self, name: str) -> bool:
        await asyncio.sleep(0)
        if self.failure:
            raise self.failure
        self.unfinished.discard(name)
        kept = {ident: pod for ident, pod in self.wired.items() if pod.host_ifname != name}
        was_wired = len(kept) < len(self.wired)
        self.wired = kept
        return was_wired

    async def check(self, ident: str, *, netns_fd: int, ifname: str, address: PodAddress) -> tuple[str, ...]:
        os.fstat(netns_fd)
        self.checked.append(address)
        self.checked_ifnames.append(ifname)
        return self.findings if ident in self.wired else (f"{ifname} is gone",)

    async def list_pod_links(self) -> tuple[PodLink, ...]:
        if self.failure:
            raise self.failure
        whole = [PodLink(host_ifname(ident), ident, self.specs[ident].label) for ident in self.wired]
        return (*whole, *(PodLink(name, None, "", is_complete=False) for name in self.unfinished))


class FakeDelegated:
    """Accepts the pods of other plugins, and does not follow them."""

    async def add(self, _ident, *, addresses, **_):
        return addresses

    async def refresh(self): ...

    def without_veth(self):
        return []


@dataclass
class FakeHost:
    """A host with fake addresses and interfaces."""

    addresses: FakeAddresses = field(default_factory=FakeAddresses)
    wiring: FakeWiring = field(default_factory=FakeWiring)

    def plugin(self) -> Plugin:
        return Plugin(
            netavark=netavark,
            addresses=self.addresses,
            wiring=self.wiring,
            mtu=MTU,
            lock=KeyedLock(),
            dns=Dns(),
            delegated=FakeDelegated(),
            labels=Mock(),
        )

    def is_empty(self) -> bool:
        return not self.addresses.held and not self.wiring.wired


def config(**changes: object) -> bytes:
    """The configuration that a runtime passes on stdin."""
    return json.dumps({"cniVersion": "1.0.0", "name": "net", "type": "weavemesh", **changes}).encode()


def environment(command: str, **changes: str) -> dict[str, str]:
    """The variables that a runtime sets. Those changed to "" are not set."""
    usual = {"CNI_CONTAINERID": "c1", "CNI_NETNS": "/run/netns/c1", "CNI_IFNAME": "eth0", "CNI_PATH": "/opt/cni/bin"}
    return {name: value for name, value in {"CNI_COMMAND": command, **usual, **changes}.items() if value}


@contextmanager
def netns() -> Iterator[int]:
    """A descriptor in place of a container's network namespace."""
    descriptor = os.open("/dev/null", os.O_RDONLY | os.O_CLOEXEC)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def call(
    command: str, stdin: bytes | None = None, *, netns_fd: int | None = None, is_ipam: bool = False, **changes: str
) -> Call:
    """A call as the server passes it to the plugin."""
    body = config() if stdin is None else stdin
    return Call(environment(command, **changes), body, netns_fd, None, is_ipam)


def encode_call(variables: Mapping[str, str], stdin: bytes, *, flags: int = 0) -> bytes:
    """The frame that the executable sends."""
    block = b"".join(f"{name}={value}".encode() + b"\0" for name, value in variables.items())
    return struct.pack(">4sIII", b"WMC1", flags, len(block), len(stdin)) + block + stdin


def body_of(answer: Answer) -> dict[str, object]:
    """The decoded output of the executable."""
    decoded: dict[str, object] = json.loads(answer.stdout)
    return decoded
