"""Chooses the WireGuard implementation (the data path): the kernel's or wireguard-go. Changes nothing."""

import errno
from typing import Final, Literal

from weavemesh.base.errors import UserError, permission_remedy
from weavemesh.linux import codes
from weavemesh.linux.netlink import rtnetlink
from weavemesh.linux.netlink.rtnetlink import Link
from weavemesh.linux.netlink.sockets import KernelError
from weavemesh.linux.wireguard.device import Device
from weavemesh.linux.wireguard.kernel import KernelWireGuard
from weavemesh.linux.wireguard.userspace import PROGRAM, Userspace, is_installed

Datapath = Literal["auto", "kernel", "userspace", "held"]
"""`held`: the kernel's, or else a wireguard-go that another pod runs, for which the agent waits."""

TUNNEL_KINDS: Final = ("wireguard", "tun")


async def choose(interface: str, datapath: Datapath) -> Device:
    """The device for the interface of this name. UserError if no implementation can be used."""
    has_kernel = await kernel_has_wireguard()
    userspace = Userspace(interface, held=datapath == "held")
    link = await rtnetlink.in_thread(lambda netlink: netlink.link(interface))
    if link is not None and link.kind not in TUNNEL_KINDS:
        raise name_is_taken(link)
    served_namespace = await userspace.socket_namespace()
    is_userspace = link is not None and link.kind == userspace.link_kind and served_namespace == "this"
    if datapath in ("auto", "held") and is_userspace:
        return userspace
    if datapath != "userspace" and has_kernel:
        return KernelWireGuard(interface)
    if datapath == "kernel":
        raise UserError(
            "this kernel has no WireGuard",
            remedy="load its module (`modprobe wireguard`, Linux 5.6 or later), or use --datapath userspace",
            code=codes.NO_WIREGUARD,
        )
    if datapath != "held" and not is_installed():
        raise UserError(
            "there is no WireGuard on this host" if datapath == "auto" else f"{PROGRAM} is not in PATH",
            remedy=f"load the kernel's module (`modprobe wireguard`) or install {PROGRAM}",
            code=codes.NO_WIREGUARD,
        )
    if served_namespace == "other":
        raise userspace.foreign_socket_error()
    return userspace


async def kernel_has_wireguard() -> bool:
    """True if the kernel has WireGuard. UserError without permission to configure networks.

    This asks the kernel for a WireGuard interface with an invalid name, which is never created. The kernel first checks
    the permission (EPERM), then the kind, for which it loads the module (EOPNOTSUPP), then the name (EINVAL).
    """
    try:
        await rtnetlink.in_thread(lambda netlink: netlink.perform(rtnetlink.add_link(".", "wireguard")))
    except KernelError as error:
        if error.errno == errno.EPERM:
            raise UserError(
                "weavemesh may not configure networks, which needs CAP_NET_ADMIN",
                remedy=permission_remedy(),
                code=codes.NO_PERMISSION,
            ) from error
        return error.errno != errno.EOPNOTSUPP
    raise AssertionError("the kernel accepted an interface named `.`")


def name_is_taken(link: Link) -> UserError:
    """The error if an interface of another kind has the name."""
    return UserError(
        f"{link.name} exists and is {f'a {link.kind}' if link.kind else 'hardware'}, not a WireGuard device",
        remedy="remove it, or choose another name with --interface",
        code=codes.INTERFACE_TAKEN,
    )


_KIND: Final = {"kernel": "wireguard", "userspace": "tun"}
_NAME: Final = {kind: datapath for datapath, kind in _KIND.items()}


async def data_path_change(interface: str, datapath: str) -> str | None:
    """A warning if the agent will replace the existing device, because it has another data path; else None."""
    try:
        link = await rtnetlink.in_thread(lambda netlink: netlink.link(interface))
    except OSError:
        return None  # the start of the agent reports it
    if link is None or datapath not in _KIND or link.kind == _KIND[datapath] or link.kind not in _NAME:
        return None
    return (
        f"{interface} changes from the {_NAME[link.kind]} to the {datapath} data path: "
        "the pods of this host cannot reach other hosts for up to 3 s"
    )
