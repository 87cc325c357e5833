"""Removes everything that weavemesh has created in a network namespace.

Cleanup needs neither stored state nor a running agent. It recognizes the tunnel device by its name, pod interfaces by
their prefix, routes by weavemesh's protocol number, nftables tables by their names, xfrm policies by their priority,
and the interfaces of newer releases by their aliases. Nothing else is touched.
"""

import asyncio
import errno
import socket
from collections.abc import Sequence
from pathlib import Path

from weavemesh.access.overlap.kernel import remove_rules
from weavemesh.agent import leftovers
from weavemesh.base.errors import UserError, permission_remedy
from weavemesh.base.host_port import RELAY_PORTS
from weavemesh.containers.docker import forward_policy
from weavemesh.containers.multicast import device as multicast_device
from weavemesh.containers.pods import published_ports
from weavemesh.containers.pods.model import DOCKER_IDENT, pod_link_of
from weavemesh.linux import claims, original_settings
from weavemesh.linux.claims import PREFIX
from weavemesh.linux.failures import describe_failure
from weavemesh.linux.firewalls import other_firewalls
from weavemesh.linux.host import alias_of_device, tunnel_device
from weavemesh.linux.interface_names import DEVICES_INTERFACE, POD_LINK
from weavemesh.linux.netlink import conntrack, rtnetlink, xfrm
from weavemesh.linux.netlink.rtnetlink import Link, RouteSocket
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.wireguard.device import DeviceError
from weavemesh.linux.wireguard.userspace import Userspace
from weavemesh.mesh.guard import boot_record
from weavemesh.operations.mirror import devices as mirror_devices


async def remove_everything(interface: str = "wm0", *, keep_pods: bool = False) -> list[str]:
    """Remove weavemesh's interfaces, routes and firewall rules, and return messages that describe what was removed.

    With `keep_pods`, pod interfaces are brought down instead of being removed, so that the next agent can reconnect
    them. The interfaces of Docker containers are always removed, because reconnecting a Docker container creates a new
    interface. Raises UserError if something cannot be removed.
    """
    try:
        # Pods lose their routes next, which must not reset connections that can continue after the next start.
        await ruleset.silence(claims.UNROUTED)
        removed = await rtnetlink.in_thread(_disconnect_pods if keep_pods else _remove_pods)
        await asyncio.to_thread(mirror_devices.remove, mirror_devices.present())
        await asyncio.to_thread(multicast_device.remove)
        removed += await rtnetlink.in_thread(leftovers.remove_interfaces)
        removed += await _remove_device(DEVICES_INTERFACE)
        removed += await _remove_device(interface)
        await rtnetlink.in_thread(_end_published_flows)
        removed += await rtnetlink.in_thread(_remove_routes)
        removed += await other_firewalls.remove(interface)
        if await asyncio.to_thread(xfrm.remove_all):
            removed.append("removed the gate of policies and devices")
        # The transit table must stay until `restore_settings` has turned forwarding off.
        tables = await ruleset.remove_all(keep=lambda _, name: name == claims.TRANSIT.name)
        return removed + [f"removed the nftables table {name}" for name in tables]
    except (OSError, DeviceError) as error:
        raise cleanup_error("removing the network", error) from error


async def is_untouched() -> bool:
    """Return whether this network namespace certainly has none of weavemesh's tables, routes and pods."""
    try:
        tables = await asyncio.to_thread(ruleset.tables)
        routes = await rtnetlink.in_thread(lambda netlink: netlink.routes())
        pods = await pods_left()
    except (OSError, UserError):
        return False
    return not (routes or pods or any(name.startswith(PREFIX) for name in tables))


async def remove_tunnel_device(interface: str) -> list[str]:
    """Remove the tunnel device if weavemesh created it, and return messages that describe what was removed.

    Raises UserError if the device cannot be removed.
    """
    try:
        link = await rtnetlink.in_thread(lambda netlink: tunnel_device(netlink, interface))
        return await _remove_device(interface) if link and link.alias == alias_of_device(interface) else []
    except (OSError, DeviceError) as error:
        raise UserError(describe_failure(f"removing {interface}", error), remedy="run `weavemesh down`") from error


def restore_settings(run_dir: Path) -> list[str]:
    """Restore the host settings that were changed by the agents of this run directory, and return messages about them.

    Raises UserError if a setting cannot be restored.
    """
    boot_record.turn_off(run_dir)
    published_ports.remove_files(run_dir)
    try:
        messages = original_settings.restore(run_dir, reserved_ports=RELAY_PORTS)
    except OSError as error:
        raise cleanup_error("restoring the settings", error) from error
    try:
        forward_policy.update(run_dir)
    except (UserError, OSError) as error:
        messages.append(describe_failure("restoring the policy of the iptables chain FORWARD", error))
    try:
        if original_settings.left_on_in_doubt(run_dir) and claims.TRANSIT.name in ruleset.tables():
            kept = f"left the nftables table {claims.TRANSIT.name}, which keeps this host from routing for neighbours"
            return [*messages, f"{kept}; to remove it, run `nft delete table inet {claims.TRANSIT.name}`"]
        tables = asyncio.run(ruleset.remove_all())
    except OSError as error:
        raise cleanup_error("removing the network", error) from error
    return [*messages, *(f"removed the nftables table {name}" for name in tables)]


def cleanup_error(action: str, error: UserError | OSError) -> UserError:
    is_denied = isinstance(error, OSError) and error.errno in (errno.EPERM, errno.EACCES)
    return UserError(describe_failure(action, error), remedy=permission_remedy() if is_denied else "run it again")


async def pods_left() -> int:
    """Return the number of pods that still have a weavemesh interface in this network namespace.

    Raises UserError if the process lacks the necessary permission.
    """
    return len(await rtnetlink.in_thread(_pod_links))


async def names_of_pods_left() -> list[str]:
    """Return the sorted names of the pods that `pods_left` counts."""
    return sorted(map(_display_name, await rtnetlink.in_thread(_pod_links)))


def _pod_links(netlink: RouteSocket) -> list[Link]:
    """Return the host ends of the pods' veth pairs."""
    names = [name for _, name in socket.if_nameindex() if POD_LINK.fullmatch(name)]
    return [link for name in names if (link := netlink.link(name)) and link.kind == "veth"]


def _remove_pods(netlink: RouteSocket, links: Sequence[Link] | None = None) -> list[str]:
    links = _pod_links(netlink) if links is None else links
    netlink.perform(*rtnetlink.delete_links(links), allowed=(errno.ENODEV,))
    return [f"removed the interface of {_display_name(link)}" for link in links]


def _disconnect_pods(netlink: RouteSocket) -> list[str]:
    links = [link for link in _pod_links(netlink) if link.up]
    docker_links = [link for link in links if f" {DOCKER_IDENT}" in (link.alias or "")]
    # Delete the mesh interfaces of Docker containers instead of taking them down. They are recreated when the
    # containers are reconnected to the mesh.
    removed = _remove_pods(netlink, docker_links)
    links = [link for link in links if link not in docker_links]
    netlink.perform(*(rtnetlink.take_down(link.index) for link in links), allowed=(errno.ENODEV,))
    names = ", ".join(sorted(set(map(_display_name, links))))
    return [*removed, *([f"disconnected from the mesh until the next `weavemesh up`: {names}"] if links else [])]


def _display_name(link: Link) -> str:
    pod = pod_link_of(link.name, link.alias)
    return pod.display_name if pod else link.name


async def _remove_device(interface: str) -> list[str]:
    userspace = Userspace(interface)
    removed = []
    link = await rtnetlink.in_thread(lambda netlink: tunnel_device(netlink, interface))
    if link is not None and link.kind in ("wireguard", "tun"):
        delete = rtnetlink.delete_link(link.name)
        await rtnetlink.in_thread(lambda netlink: netlink.perform(delete, allowed=(errno.ENODEV,)))
        removed.append(f"removed the tunnel device {interface}")
    elif link is not None:
        # An interface with this name that is neither a WireGuard nor a TUN device belongs to another program.
        return []
    if await userspace.wait_until_gone():
        removed.append(f"removed the control socket of {interface}")
    return removed


def _end_published_flows(netlink: RouteSocket) -> None:
    """Delete the conntrack entries of published ports, which would lead their clients to an address's next user."""
    if claims.PORTS.name in ruleset.tables() and not conntrack.is_unsupported():
        ranges = [route.destination for route in netlink.routes() if route.kind == "unreachable"]
        conntrack.delete(lambda connection: connection.is_diverted and connection.ends_in(ranges)[1])


def _remove_routes(netlink: RouteSocket) -> list[str]:
    remove_rules(netlink)
    routes = netlink.routes()
    for failure in netlink.attempt([rtnetlink.remove_route(route) for route in routes]):
        if failure is not None and failure.errno != errno.ESRCH:
            raise failure
    return [f"removed {len(routes)} routes"] if routes else []
