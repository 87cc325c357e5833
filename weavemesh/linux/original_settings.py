"""Records the host's sysctl values before the agent changes them, and restores them later. All calls block.

The values are stored in a file in the run directory. Like the sysctls themselves, the file survives an agent restart
but not a reboot.

IP forwarding is a global setting, and other software may come to rely on it after the agent has enabled it. Such
software cannot declare this dependency, so `restore` looks for signs of it and leaves forwarding on if it finds any.
"""

import re
import socket
import threading
from collections.abc import Collection, Iterator, Mapping
from pathlib import Path
from typing import Final, get_args

import msgspec

from weavemesh.base.errors import UserError
from weavemesh.base.private_file import write_private
from weavemesh.linux.firewalls.iptables import Variant, Version
from weavemesh.linux.host_view import role_of
from weavemesh.linux.interface_names import POD_LINK
from weavemesh.linux.netlink.rtnetlink import Link, RouteSocket
from weavemesh.linux.sysctl import ACCOUNTING, DEFAULT_ACCEPT_RA, FORWARDING, TIMESTAMPS, Settings

FILE: Final = "original-settings"
"""Name of the file in the run directory that holds the values that sysctls had before the agent changed them."""
DOCKER: Final = "Docker"
"""The value of `Enabled.taken_over_by` once dockerd would have enabled forwarding."""

_RESERVED_PORTS: Final = "net/ipv4/ip_local_reserved_ports"
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
_FORWARDED_KINDS: Final = ("bridge", "veth", "tun", "wireguard", "vxlan", "openvswitch", "xfrm", "ovpn", "ovpn-dco")
"""Link types that containers, virtual machines and VPNs use, and that therefore suggest a need for forwarding."""
_DOCKER_BRIDGE: Final = "docker0"
"""Docker's default bridge. If it is in use, IP forwarding is left on when the agent's sysctl changes are undone.

Other interfaces keep forwarding on only if they appeared after the agent started. This bridge's age does not matter,
because the bridge survives restarts of dockerd: a dockerd that started after the agent may rely on the forwarding that
the agent enabled.
"""
_SYSCTL_DIRECTORIES: Final = ("/usr/lib/sysctl.d", "/usr/local/lib/sysctl.d", "/run/sysctl.d", "/etc/sysctl.d")
"""Directories of sysctl configuration files. A file overrides its namesake in an earlier directory (sysctl.d(5))."""
_UFW_SYSCTLS: Final = Path("/etc/ufw/sysctl.conf")
_FORWARDS_ALONE: Final = {4: "forwarding", 6: "force_forwarding"}
"""The sysctl with which one interface forwards while the global setting is off, by IP version."""

_unsaved: Final[dict[Path, bytes]] = {}
"""The records that could not be written, by run directory."""
_lock: Final = threading.RLock()
"""Held while a record is updated, because the agent does that in several threads."""


class Enabled(msgspec.Struct, frozen=True):
    """The state of the host when the agent enabled forwarding for one IP version."""

    interfaces: Mapping[int, str]
    """The names of the interfaces that existed, by index. A name is empty if an earlier release did not record it."""
    forwarding: frozenset[str]
    """The interfaces that forwarded packets already."""
    taken_over_by: str | None
    """Who would have enabled forwarding by now: DOCKER, or the name of another program's bridge. None if unknown."""


class _Record(msgspec.Struct, kw_only=True):
    boot: str
    interfaces: list[int]
    """Indexes of the interfaces that existed before the agent first changed a sysctl."""
    configured: list[int]
    """IP versions for which the host's sysctl configuration files already enabled forwarding before the agent ran."""
    reserved_ports: str
    values: dict[str, str] = {}
    forward_policies: list[tuple[Version, Variant, str]] = []
    names: dict[int, dict[int, str]] = {}
    """`Enabled.interfaces`, by IP version."""
    takeovers: dict[int, str] = {}
    """`Enabled.taken_over_by`, by IP version."""


def record(run_dir: Path, values: Mapping[str, str]) -> None:
    """Store the values of sysctls that are about to change. Values that were stored earlier are kept."""
    with _lock:
        stored = _read(run_dir)
        if stored is not None and values.keys() <= stored.values.keys():
            return
        stored = stored or _Record(
            boot=_text(_BOOT_ID),
            interfaces=[index for index, _ in socket.if_nameindex()],
            configured=[version for version in FORWARDING if _forwarding_file(version)],
            reserved_ports=Settings().read(_RESERVED_PORTS) or "",
        )
        for version, switch in FORWARDING.items():
            if switch in values and switch not in stored.values:
                stored.names[version] = dict(socket.if_nameindex())
                stored.takeovers.pop(version, None)
        stored.values = {**values, **stored.values}
        _write(run_dir, stored)


def enabled_forwarding(run_dir: Path) -> dict[Version, Enabled]:
    """Return the IP versions for which the agent has enabled forwarding, and no sysctl file does."""
    stored = _read(run_dir)
    if stored is None:
        return {}
    enabled = {}
    for version in get_args(Version):
        if FORWARDING[version] in stored.values and not _forwarding_file(version):
            pattern = re.compile(f"net/ipv{version}/conf/(?!all/|default/|lo/)(.+)/{_FORWARDS_ALONE[version]}")
            matches = (pattern.fullmatch(key) for key, value in stored.values.items() if value == "1")
            enabled[version] = Enabled(
                interfaces=stored.names.get(version) or dict.fromkeys(stored.interfaces, ""),
                forwarding=frozenset(match[1] for match in matches if match),
                taken_over_by=stored.takeovers.get(version),
            )
    return enabled


def record_takeover(run_dir: Path, users: Mapping[Version, str]) -> None:
    """Store who would have enabled forwarding without the agent, by IP version."""
    with _lock:
        stored = _read(run_dir)
        if stored is not None and not users.items() <= stored.takeovers.items():
            stored.takeovers.update(users.items())
            _write(run_dir, stored)


def forward_policies(run_dir: Path) -> list[tuple[Version, Variant, str]]:
    """Return the iptables tables in which the agent has set the policy of FORWARD, each with its earlier policy."""
    return stored.forward_policies if (stored := _read(run_dir)) else []


def record_forward_policies(run_dir: Path, policies: list[tuple[Version, Variant, str]]) -> None:
    with _lock:
        if stored := _read(run_dir):
            _keep_rest(run_dir, msgspec.structs.replace(stored, forward_policies=policies))


def restore(run_dir: Path, *, reserved_ports: range) -> list[str]:
    """Restore the original sysctl values, and return messages that describe what was done.

    Call this after the agent's devices have been removed. `reserved_ports` are the ports that the agent may have
    reserved. Values that are not restored remain in the file. Raises OSError if reading the routes or removing the file
    fails.
    """
    stored = _read(run_dir)
    if stored is None:
        return []
    settings = Settings()
    _release_ports(settings, set(reserved_ports) - _ports(stored.reserved_ports))
    messages = []
    for version, switch in FORWARDING.items():
        values = {key: value for key, value in stored.values.items() if key.startswith(f"net/ipv{version}/")}
        if (
            switch in values
            and settings.read(switch) != "0"
            and (user := next(_forwarding_users(version, stored), None))
        ):
            name = switch.replace("/", ".")
            messages.append(f"left {name} on because of {user}; if nothing needs it, run `sysctl -w {name}=0`")
        elif settings.restore(switch, _inherited(values, stored) | values):
            stored.values = {key: value for key, value in stored.values.items() if key not in values}
    for key in (ACCOUNTING, TIMESTAMPS):
        if key in stored.values and (_enabling_file(key.replace("/", ".")) or settings.ensure(key, stored.values[key])):
            del stored.values[key]
    _keep_rest(run_dir, stored)
    return [*map(str, settings.changed), *messages, *map(str, settings.problems)]


def left_on_in_doubt(run_dir: Path) -> bool:
    """Return whether `restore` has left forwarding on only because of an interface that may not need it.

    A container engine or a hypervisor would have enabled forwarding itself. Another bridge may be the host's own, and a
    tunnel that of a VPN client. Raises OSError if the routes cannot be read.
    """
    return any(
        enabled.taken_over_by is None
        and Settings().read(FORWARDING[version]) == "1"
        and all(role_of(link.name) == "own" for link in _newer_links(version, enabled.interfaces))
        for version, enabled in enabled_forwarding(run_dir).items()
    )


def _keep_rest(run_dir: Path, stored: _Record) -> None:
    if stored.values or stored.forward_policies:
        _write(run_dir, stored)
    else:
        _unsaved.pop(run_dir, None)
        (run_dir / FILE).unlink(missing_ok=True)


def _inherited(values: Mapping[str, str], stored: _Record) -> dict[str, str]:
    """Return the accept_ra values to restore on interfaces that were created after the sysctls were recorded.

    These interfaces inherited the default that the agent had set, so they get the original default instead.
    """
    if DEFAULT_ACCEPT_RA not in values:
        return {}
    newer = (name for index, name in socket.if_nameindex() if index not in stored.interfaces)
    return {f"net/ipv6/conf/{name}/accept_ra": values[DEFAULT_ACCEPT_RA] for name in newer}


def _forwarding_users(version: int, stored: _Record) -> Iterator[str]:
    """Yield the configuration files and interfaces that suggest that other software now relies on forwarding."""
    if version not in stored.configured and (path := _forwarding_file(version)):
        yield str(path)
    yield from (f"the interface {link.name}" for link in _newer_links(version, stored.interfaces))


def _newer_links(version: int, earlier: Collection[int]) -> list[Link]:
    known = {index for index, name in socket.if_nameindex() if index in earlier and name != _DOCKER_BRIDGE}
    return routed_links(version, known=known)


def routed_links(version: int, *, known: Collection[int]) -> list[Link]:
    """Return the interfaces of containers, virtual machines and VPNs that have a route, except the `known` indexes."""
    with RouteSocket() as netlink:
        routed = {
            route.index
            for route in netlink.others_routes()
            if route.destination.version == version
            and not (route.destination.is_link_local or route.destination.is_multicast)
        }
        names = [name for index, name in socket.if_nameindex() if index in routed and index not in known]
        links = [netlink.link(name) for name in names if not POD_LINK.fullmatch(name)]
    return [link for link in links if link is not None and link.up and link.kind in _FORWARDED_KINDS]


def _forwarding_file(version: int) -> Path | None:
    pattern = f"net.ipv{version}.(?:ip_forward|conf.all.forwarding)"
    is_in_ufw = re.search(rf"^\s*{pattern}\s*=\s*1", _text(_UFW_SYSCTLS), re.MULTILINE)
    return _enabling_file(pattern) or (_UFW_SYSCTLS if is_in_ufw else None)


def _enabling_file(pattern: str) -> Path | None:
    """Return the configuration file that enables the sysctl matching `pattern` at boot, or None."""
    files = {path.name: path for directory in _SYSCTL_DIRECTORIES for path in Path(directory).glob("*.conf")}
    line = re.compile(rf"^\s*-?{pattern}\s*=\s*(\d+)", re.MULTILINE)
    enabling = None
    for path in (*(files[name] for name in sorted(files)), Path("/etc/sysctl.conf")):
        for value in line.findall(_text(path)):
            enabling = path if int(value) else None
    return enabling


def _release_ports(settings: Settings, ours: set[int]) -> None:
    reserved = _ports(settings.read(_RESERVED_PORTS) or "")
    if ours and ours <= reserved:
        left = reserved - ours
        firsts, lasts = (sorted(port for port in left if port + step not in left) for step in (-1, 1))
        settings.ensure(_RESERVED_PORTS, ",".join(map("{}-{}".format, firsts, lasts)))


def _ports(text: str) -> set[int]:
    """Parse a port list such as `80,8000-8099`."""
    spans = re.findall(r"(\d+)(?:-(\d+))?", text)
    return {port for first, last in spans for port in range(int(first), int(last or first) + 1)}


def _read(run_dir: Path) -> _Record | None:
    with _lock:
        unsaved = _unsaved.get(run_dir)
        try:
            stored = msgspec.json.decode(unsaved or _text(run_dir / FILE), type=_Record)
        except msgspec.DecodeError:
            return None
        if unsaved:
            _write(run_dir, stored)
    return stored if stored.boot == _text(_BOOT_ID) else None


def _write(run_dir: Path, stored: _Record) -> None:
    content = msgspec.json.encode(stored)
    try:
        write_private(run_dir / FILE, content, overwrite=True)
        _unsaved.pop(run_dir, None)
    # Pods need the sysctls even if the run directory is full. The next read tries to save the record again.
    except UserError:
        _unsaved[run_dir] = content


def _text(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""
