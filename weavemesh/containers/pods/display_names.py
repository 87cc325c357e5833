"""Describes the holders of addresses in messages for users, because the address pool knows only idents."""

import shlex
from ipaddress import IPv4Address

from weavemesh.base.codes import REFUSED
from weavemesh.base.problem import Problem
from weavemesh.base.types import DEVICE_IDENT, EXPOSED_IDENT, HOST_IDENT
from weavemesh.containers.pods.model import DOCKER_IDENT, FIXED_IDENT, short_container_id
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.directory.service import Directory


def display_name_of(ident: str, entry: Entry | None = None) -> str:
    """Return a noun phrase for the holder of `ident`, such as "the pod default/web".

    An ident that a user passed to `weavemesh ipam allocate` is returned unchanged.
    """
    if ident in (HOST_IDENT, EXPOSED_IDENT):
        return "this host"
    if ident.startswith(DEVICE_IDENT):
        return f"the device {ident.removeprefix(DEVICE_IDENT)}"
    name = short_container_id(ident) if entry is None else entry.display_name
    if ident.startswith(DOCKER_IDENT) and name == short_container_id(ident):
        # dockerd reveals a container's name only after the container has started.
        return "a stopped Docker container" if entry is None and ident.startswith(FIXED_IDENT) else "a Docker container"
    if entry is None and ident.count("/") < 2:
        return ident
    return f"the {'container' if entry is None else entry.kind} {name}"


def in_use(address: IPv4Address | None, pool: AddressPool, directory: Directory, *, wanted_by: str) -> Problem | None:
    """Return the conflict that prevents the ident `wanted_by` from getting `address`, or None if there is none."""
    if address is None or (held := pool.address_of(wanted_by)) == address:
        return None
    if held is not None:
        remedy = "run `weavemesh hide` first" if wanted_by == EXPOSED_IDENT else "release that first"
        return REFUSED(f"{display_name_of(wanted_by, directory.own(wanted_by))} already has {held}", remedy=remedy)
    holder = next((ident for ident, used in pool.allocator.allocations().items() if used == address), None)
    if holder is None:
        user = directory.user(address)
        return None if user is None else _in_use_elsewhere(address, user[1], directory.users(user[0]))
    display_name = display_name_of(holder, directory.own(holder))
    if holder in (HOST_IDENT, EXPOSED_IDENT):
        remedy = ", or run `weavemesh hide`" if holder == EXPOSED_IDENT else ""
        return REFUSED(f"{address} is in use by this host itself", remedy=f"choose another address{remedy}")
    remedy = (
        f"run `weavemesh ipam release {shlex.quote(holder)}`" if display_name == holder else f"remove {display_name}"
    )
    return REFUSED(f"{address} is in use here by {display_name}", remedy=f"choose another address, or {remedy}")


def _in_use_elsewhere(address: IPv4Address, user: Entry, neighbours: tuple[Entry, ...]) -> Problem:
    host = next((entry.name for entry in neighbours if entry.kind == "host"), "another host")
    place = "" if user.kind == "host" else f" on {host}"
    return REFUSED(
        f"{address} is in use by the {user.kind} {user.display_name}{place}", remedy="choose another address"
    )
