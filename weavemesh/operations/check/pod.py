"""Creates test pods: network namespaces that the agent creates itself and attaches through the CNI plugin.

Only this process's file descriptors keep such a namespace alive, so the namespace and its interface disappear when the
process exits. The agent's garbage collection of unused addresses then releases the pod's address.
"""

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from ipaddress import IPv4Address, ip_interface

import msgspec
from msgspec import Struct

from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.types import IPAddress
from weavemesh.containers.cni.frame import Answer, Call
from weavemesh.containers.pods.model import CHECK_NETWORK
from weavemesh.linux.netns import make_netns

ATTACH_S = 5.0
"""Timeout for attaching a test pod, which usually takes tens of milliseconds."""
DETACH_S = 2.0

Perform = Callable[[Call], Awaitable[Answer]]
"""A function that executes a CNI plugin call and returns its result."""


class CheckPod(Struct, frozen=True):
    """A test pod that is attached to the mesh."""

    netns_fd: int
    addresses: tuple[IPAddress, ...]

    @property
    def ipv4(self) -> IPv4Address:
        """The pod's IPv4 address. Every pod has one."""
        return next(address for address in self.addresses if isinstance(address, IPv4Address))


class _Ip(Struct):
    address: str


class _Result(Struct):
    """The fields of a CNI result or error that this module reads."""

    ips: list[_Ip] = []
    msg: str = ""
    details: str = ""


@asynccontextmanager
async def attached(perform: Perform, name: str, tasks: asyncio.TaskGroup) -> AsyncIterator[CheckPod]:
    """Create and attach a test pod, and remove it on exit. Raises UserError if it cannot be attached.

    A CNI ADD call that times out is cancelled, and finishes its cleanup in `tasks`.
    """
    try:
        netns_fd = await asyncio.to_thread(make_netns)
    except OSError as error:
        raise UserError(
            f"the agent cannot create a network namespace ({error.strerror})", remedy="give it CAP_SYS_ADMIN"
        ) from error
    try:
        addresses = await _attach(perform, name, netns_fd, tasks)
        try:
            yield CheckPod(netns_fd, addresses)
        finally:
            with suppress(TimeoutError):
                async with asyncio.timeout(DETACH_S):
                    await _guarded(perform, _call("DEL", name, None))
    finally:
        os.close(netns_fd)


async def _attach(perform: Perform, name: str, netns_fd: int, tasks: asyncio.TaskGroup) -> tuple[IPAddress, ...]:
    async def add(own_fd: int) -> Answer:
        try:
            return await _guarded(perform, _call("ADD", name, own_fd))
        finally:
            os.close(own_fd)

    adding = tasks.create_task(add(os.dup(netns_fd)))
    try:
        await asyncio.wait([adding], timeout=ATTACH_S)
        if not adding.done():
            raise UserError(
                f"a test {WORKLOAD} could not be attached within {ATTACH_S:.0f} s", remedy="run `weavemesh status`"
            )
    finally:
        adding.cancel()
    answer = adding.result()
    result = msgspec.json.decode(answer.stdout, type=_Result)
    if answer.status != 0:
        raise UserError(
            f"a test {WORKLOAD} cannot be attached: {result.msg}", remedy=result.details or "run `weavemesh status`"
        )
    return tuple(ip_interface(entry.address).ip for entry in result.ips)


async def _guarded(perform: Perform, call: Call) -> Answer:
    try:
        return await perform(call)
    except Exception as error:  # noqa: BLE001  # A bug in one CNI call must not crash the agent.
        supervision.errors.add("a CNI call", error)
        return Answer(1, b'{"msg":"the agent has a bug","details":"report it with the agent\'s log"}')


def _call(command: str, name: str, netns_fd: int | None) -> Call:
    environment = {
        "CNI_COMMAND": command,
        "CNI_CONTAINERID": name,
        "CNI_IFNAME": "eth0",
        "CNI_NETNS": "" if netns_fd is None else f"/proc/{os.getpid()}/fd/{netns_fd}",
        "CNI_ARGS": f"IgnoreUnknown=1;K8S_POD_NAMESPACE=weavemesh;K8S_POD_NAME={name}",
    }
    config = msgspec.json.encode({"cniVersion": "1.0.0", "name": CHECK_NETWORK, "type": "weavemesh"})
    return Call(environment=environment, stdin=config, netns_fd=netns_fd, own_netns_fd=None)
