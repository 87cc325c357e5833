"""Sets the host settings (sysctl) for forwarding and counting the packets of pods.

Each setting is read first and written only if it is wrong. So a read-only /proc/sys does no harm if the settings are
right. A wrong setting that cannot be written is reported with its remedy.
"""

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

from msgspec import Struct, field

from weavemesh.base.problem import Problem
from weavemesh.linux import codes

PROC_SYS: Final = Path(os.environ.get("WEAVEMESH_PROC_SYS") or "/proc/sys")
"""In an unprivileged container, /proc/sys is read-only, so the host's /proc/sys is mounted at another path. Its folder
`net` shows the network namespace of the thread that reads it, wherever it is mounted."""

FORWARDING: Final = {4: "net/ipv4/ip_forward", 6: "net/ipv6/conf/all/forwarding"}
"""The switch for all interfaces, by version of IP."""
ACCOUNTING: Final = "net/netfilter/nf_conntrack_acct"
"""Whether the kernel counts the packets and bytes of connections that begin from now on."""
TIMESTAMPS: Final = "net/netfilter/nf_conntrack_timestamp"
"""Whether the kernel records when they begin."""
DEFAULT_ACCEPT_RA: Final = "net/ipv6/conf/default/accept_ra"
"""A new interface inherits this value."""
_ACCEPT_REDIRECTS: Final = "net/ipv4/conf/all/accept_redirects"
_SEND_REDIRECTS: Final = "net/ipv4/conf/all/send_redirects"
"""The kernel clears it whenever one of its WireGuard devices comes up."""

Recorder = Callable[[Mapping[str, str]], None]
"""Gets the values of the host's settings before they change."""

_STRICT, _LOOSE = "1", "2"  # rp_filter (Linux Documentation/networking/ip-sysctl.rst)
_ACCEPT_UNLESS_FORWARDING, _ACCEPT_ALWAYS = "1", "2"  # accept_ra
_WITHOUT_ADVERTISEMENTS: Final = frozenset(("all", "lo"))
"""The entries of net/ipv6/conf whose accept_ra has no effect."""


class Change(Struct, frozen=True):
    """A setting that was changed."""

    name: str
    """With dots: `net.ipv4.ip_forward`."""
    before: str
    after: str

    def __str__(self) -> str:
        return f"{self.name} set from {self.before} to {self.after or 'none'}"


class Settings(Struct):
    """One pass over the settings: what it changed, and what it could not change."""

    root: Path = PROC_SYS
    changed: list[Change] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)
    """Wrong settings that could not be changed."""
    record: Recorder | None = None

    def ensure(self, key: str, value: str) -> bool:
        """Set `key` (`net/ipv4/ip_forward`) to this value. Return True if it has the value now, or does not exist."""
        before = self.read(key)
        if before is None or before == value:
            return True
        name = key.replace("/", ".")
        try:
            (self.root / key).write_text(value or "\n", encoding="ascii")
        except OSError as error:
            sentence = f"{name} is {before} and cannot be set to {value} ({error.strerror or 'unknown'})"
            remedy = f"run `sysctl -w {name}={value}` on the host"
            self.problems.append(codes.SYSCTL_FAILED(sentence, remedy=remedy, subject=name))
            return False
        self.changed.append(Change(name, before, value))
        return True

    def read(self, key: str) -> str | None:
        """The value, or None if this kernel has no such setting."""
        try:
            return (self.root / key).read_text(encoding="ascii").strip()
        except OSError:
            return None

    def prepare_host(self) -> None:
        """Enable forwarding of IPv4 and IPv6, and keep accepting router advertisements."""
        if self.record is not None:
            self.record(self._about_to_change())
        self.ensure(FORWARDING[4], "1")
        if self.read(FORWARDING[6]) != "0":
            return
        # By default, a host that forwards ignores router advertisements. It would then lose an IPv6 default route
        # that came from one, and an interface that is plugged in later would get no address.
        kept = [self._keep_advertisements(folder.name) for folder in self._ipv6_interfaces()]
        if all(kept):
            self.ensure(FORWARDING[6], "1")

    def enable_accounting(self) -> None:
        """Let the kernel count the bytes of new connections and record their start, if it tracks any."""
        for key in (ACCOUNTING, TIMESTAMPS):
            if self.read(key) == "0":
                if self.record is not None:
                    self.record({key: "0"})
                self.ensure(key, "1")

    def restore(self, switch: str, values: Mapping[str, str]) -> bool:
        """Set a switch of forwarding, and then the other recorded values. False if one of them cannot be set."""
        if switch in values and not self.ensure(switch, values[switch]):
            return False
        # If accept_ra does not have our value any more, somebody else has chosen it.
        ours = [key for key in values if not key.endswith("/accept_ra") or self.read(key) == _ACCEPT_ALWAYS]
        restored = [self.ensure(key, values[key]) for key in ours]
        return all(restored)

    def enable_ipv6(self, interface: str) -> bool:
        """Enable IPv6 on an interface, which otherwise takes no IPv6 address or route. False if it stays disabled."""
        return self.ensure(f"net/ipv6/conf/{interface}/disable_ipv6", "0")

    def prepare_interface(self, interface: str) -> None:
        """Enable forwarding on the tunnel device, also of replies that take another way back."""
        if self.read("net/ipv4/ip_forward") != "0":  # if 0, `problems` says so; setting it also sets this one
            self.ensure(f"net/ipv4/conf/{interface}/forwarding", "1")
        # The kernel uses the larger of the two values: with `all` at 1, every interface is strict.
        effective = (
            self.read("net/ipv4/conf/all/rp_filter"),
            self.read(f"net/ipv4/conf/{interface}/rp_filter"),
        )
        if _STRICT in effective and _LOOSE not in effective:
            self.ensure(f"net/ipv4/conf/{interface}/rp_filter", _LOOSE)

    def conntrack(self) -> tuple[int, int] | None:
        """The number of tracked connections in this network namespace, and its limit (0: no limit).

        None if the kernel tracks no connections.
        """
        count, limit = (self.read(f"net/netfilter/nf_conntrack_{name}") for name in ("count", "max"))
        return (int(count), int(limit)) if count and limit else None

    def has_ipv6(self) -> bool:
        """False on a kernel without IPv6, or booted with ipv6.disable=1."""
        return (self.root / "net/ipv6").is_dir()

    def _about_to_change(self) -> dict[str, str]:
        """The values that `prepare_host` changes, and those that the kernel overwrites as a side effect."""
        keys = [_SEND_REDIRECTS] if self.read(_SEND_REDIRECTS) == "1" else []
        for version, switch in FORWARDING.items():
            if self.read(switch) != "0":
                continue
            others = [
                str(path.relative_to(self.root))
                for name in ("forwarding", "force_forwarding")
                for path in self.root.glob(f"net/ipv{version}/conf/*/{name}")
            ]
            if version == 4:
                keys.append(_ACCEPT_REDIRECTS)
            else:
                others += [f"net/ipv6/conf/{folder.name}/accept_ra" for folder in self._ipv6_interfaces()]
            keys += [switch, *(key for key in others if self.read(key) == "1")]
        return {key: value for key in keys if (value := self.read(key)) is not None}

    def _ipv6_interfaces(self) -> list[Path]:
        """Return the settings directories of the present interfaces, and `default` for future ones."""
        folder = self.root / "net/ipv6/conf"
        if not folder.is_dir():
            return []
        return sorted(path for path in folder.iterdir() if path.name not in _WITHOUT_ADVERTISEMENTS)

    def _keep_advertisements(self, interface: str) -> bool:
        key = f"net/ipv6/conf/{interface}/accept_ra"
        if self.read(key) != _ACCEPT_UNLESS_FORWARDING:
            return True
        return self.ensure(key, _ACCEPT_ALWAYS)
