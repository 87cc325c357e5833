"""Selects the WireGuard implementation (the data path): the kernel module or wireguard-go. Nothing is modified."""

import errno
from typing import Final, Literal

from weavemesh.base.errors import UserError, permission_remedy
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.linux import codes
from weavemesh.linux.interface_names import DEVICES_INTERFACE
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.rtnetlink import Link
from weavemesh.linux.netlink.sockets import KernelError
from weavemesh.linux.wireguard.device import Device
from weavemesh.linux.wireguard.kernel import KernelWireGuard
from weavemesh.linux.wireguard.userspace import PROGRAM, Userspace, is_installed

Datapath = Literal["auto", "kernel", "userspace", "held"]
"""The requested WireGuard implementation. `held` prefers the kernel, and otherwise waits for a wireguard-go process
that runs in a dedicated Kubernetes pod.
"""

TUNNEL_KINDS: Final = ("wireguard", "tun")


async def choose(interface: str, datapath: Datapath) -> Device:
    """Return the WireGuard implementation to use for `interface`. Raises UserError if none is usable."""
    has_kernel = await kernel_has_wireguard()
    userspace = Userspace(interface, held=datapath == "held")
    link = await rtnetlink.in_thread(lambda netlink: netlink.link(interface))
    if link is not None and link.kind not in TUNNEL_KINDS:
        raise name_is_taken(link)
    served_namespace = await userspace.socket_namespace()
    is_userspace = link is not None and link.kind == userspace.link_kind and served_namespace == "this"
    if datapath != "kernel" and is_userspace:
        return userspace
    require(datapath, has_kernel=has_kernel)
    if datapath != "userspace" and has_kernel:
        return KernelWireGuard(interface)
    if served_namespace == "other":
        raise userspace.foreign_socket_error()
    return userspace


def require(datapath: Datapath, *, has_kernel: bool) -> None:
    """Raise UserError if this host cannot create a device with the requested WireGuard implementation."""
    if datapath != "userspace" and has_kernel:
        return
    if datapath == "kernel":
        raise UserError(
            "this kernel has no WireGuard",
            remedy="load its module (`modprobe wireguard`, Linux 5.6 or later), or run `weavemesh set "
            "--datapath userspace`",
            code=codes.NO_WIREGUARD,
        )
    if datapath != "held" and not is_installed():
        raise UserError(
            "there is no WireGuard on this host" if datapath == "auto" else f"{PROGRAM} is not in PATH",
            remedy=f"load the kernel's module (`modprobe wireguard`) or install {PROGRAM}",
            code=codes.NO_WIREGUARD,
        )


async def kernel_has_wireguard() -> bool:
    """Return whether the kernel supports WireGuard. Raises UserError if this process lacks CAP_NET_ADMIN.

    The probe requests a WireGuard interface with an invalid name, so nothing is ever created. The kernel checks the
    permission first (EPERM), then the link type, loading its module if necessary (EOPNOTSUPP), and finally the name
    (EINVAL).
    """
    try:
        await rtnetlink.in_thread(lambda netlink: netlink.perform(rtnetlink.add_link(".", "wireguard")))
    except KernelError as error:
        if error.errno == errno.EPERM:
            raise UserError(
                "weavemesh is not permitted to configure networks, which requires CAP_NET_ADMIN",
                remedy=permission_remedy(),
                code=codes.NO_PERMISSION,
            ) from error
        return error.errno != errno.EOPNOTSUPP
    raise AssertionError("the kernel accepted an interface named `.`")


def name_is_taken(link: Link) -> UserError:
    """Return the error to raise when an interface of another type has the tunnel device's name."""
    return UserError(
        f"{link.name} exists and is {f'a {link.kind}' if link.kind else 'hardware'}, not a WireGuard device",
        remedy=f"remove {link.name}" + ", or run `weavemesh set --interface NAME`" * (link.name != DEVICES_INTERFACE),
        code=codes.INTERFACE_TAKEN,
    )


_KIND: Final = {"kernel": "wireguard", "userspace": "tun"}
_NAME: Final = {kind: datapath for datapath, kind in _KIND.items()}


async def data_path_change(interface: str, datapath: str) -> str | None:
    """Return a warning if the tunnel device will be recreated to switch between kernel and userspace WireGuard."""
    try:
        link = await rtnetlink.in_thread(lambda netlink: netlink.link(interface))
    except OSError:
        # Give no warning if the interface cannot be read, because the agent reports that error itself when it starts.
        return None
    if link is None or datapath not in _KIND or link.kind == _KIND[datapath] or link.kind not in _NAME:
        return None
    return (
        f"{interface} changes from the {_NAME[link.kind]} to the {datapath} data path: the {WORKLOAD}s of "
        "this host cannot reach other hosts for up to 3 s"
    )
