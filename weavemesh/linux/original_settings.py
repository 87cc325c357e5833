"""Records the host's sysctl values before the agent changes them, and restores them later. All calls block.

The values are stored in a file in the run directory. Like the sysctls themselves, the file survives an agent restart
but not a reboot.

IP forwarding is a global setting, and other software may come to rely on it after the agent has enabled it. Such
software cannot declare this dependency, so `restore` looks for signs of it and leaves forwarding on if it finds any.
"""

import re
import socket
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Final, get_args

import msgspec

from weavemesh.base.errors import UserError
from weavemesh.base.private_file import write_private
from weavemesh.linux.firewalls.iptables import Variant, Version
from weavemesh.linux.interface_names import POD_LINK
from weavemesh.linux.netlink.rtnetlink import RouteSocket
from weavemesh.linux.sysctl import ACCOUNTING, DEFAULT_ACCEPT_RA, FORWARDING, TIMESTAMPS, Settings

FILE: Final = "original-settings"
"""Name of the file in the run directory that holds the values that sysctls had before the agent changed them."""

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


class _Record(msgspec.Struct, kw_only=True):
    boot: str
    interfaces: list[int]
    """Indexes of the interfaces that existed before the agent first changed a sysctl."""
    configured: list[int]
    """IP versions for which the host's sysctl configuration files already enabled forwarding before the agent ran."""
    reserved_ports: str
    values: dict[str, str] = {}
    forward_policies: list[tuple[Version, Variant, str]] = []


def record(run_dir: Path, values: Mapping[str, str]) -> None:
    """Store the values of sysctls that are about to change. Values that were stored earlier are kept."""
    stored = _read(run_dir)
    if stored is not None and values.keys() <= stored.values.keys():
        return
    stored = stored or _Record(
        boot=_text(_BOOT_ID),
        interfaces=[index for index, _ in socket.if_nameindex()],
        configured=[version for version in FORWARDING if _forwarding_file(version)],
        reserved_ports=Settings().read(_RESERVED_PORTS) or "",
    )
    stored.values = {**values, **stored.values}
    _write(run_dir, stored)


def enabled_forwarding(run_dir: Path) -> list[Version]:
    """Return the IP versions for which the agent has enabled forwarding, and the host is not configured as a router."""
    values = stored.values if (stored := _read(run_dir)) else {}
    routing = [key for key, value in values.items() if key.endswith("forwarding") and value == "1"]
    return [
        version
        for version in get_args(Version)
        if FORWARDING[version] in values
        and not (_forwarding_file(version) or any(key.startswith(f"net/ipv{version}/") for key in routing))
    ]


def forward_policies(run_dir: Path) -> list[tuple[Version, Variant, str]]:
    """Return the iptables tables in which the agent has set the policy of FORWARD, each with its earlier policy."""
    return stored.forward_policies if (stored := _read(run_dir)) else []


def record_forward_policies(run_dir: Path, policies: list[tuple[Version, Variant, str]]) -> None:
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


def _keep_rest(run_dir: Path, stored: _Record) -> None:
    if stored.values or stored.forward_policies:
        _write(run_dir, stored)
    else:
        (run_dir / FILE).unlink()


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
    with RouteSocket() as netlink:
        routed = {
            route.index
            for route in netlink.routes(protocol=None)
            if route.destination.version == version
            and not (route.destination.is_link_local or route.destination.is_multicast)
        }
        for index, name in socket.if_nameindex():
            is_new = index not in stored.interfaces or name == _DOCKER_BRIDGE
            link = netlink.link(name) if is_new and index in routed and not POD_LINK.fullmatch(name) else None
            if link is not None and link.up and link.kind in _FORWARDED_KINDS:
                yield f"the interface {name}"


def _forwarding_file(version: int) -> Path | None:
    return _enabling_file(f"net.ipv{version}.(?:ip_forward|conf.all.forwarding)")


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
    try:
        stored = msgspec.json.decode(_text(run_dir / FILE), type=_Record)
    except msgspec.DecodeError:
        return None
    return stored if stored.boot == _text(_BOOT_ID) else None


def _write(run_dir: Path, stored: _Record) -> None:
    # Ignore a failure to save the original sysctl values, as when the run directory is full. The sysctls must be
    # changed anyway, because pods need them.
    with suppress(UserError):
        write_private(run_dir / FILE, msgspec.json.encode(stored), overwrite=True)


def _text(path: Path) -> str:
    try:
        return path.read_text(errors="replace")
    except OSError:
        return ""
