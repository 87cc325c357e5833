"""Configures the sysctls that are needed to forward and count pod traffic.

Each sysctl is read first and written only if its value is wrong, so a read-only /proc/sys is harmless on a correctly
configured host. A wrong value that cannot be changed is reported as a problem with a remedy.
"""

import os
import shlex
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path
from typing import Final

from msgspec import Struct, field

from weavemesh.base.problem import Problem
from weavemesh.linux import codes

PROC_SYS: Final = Path(os.environ.get("WEAVEMESH_PROC_SYS") or "/proc/sys")
"""Root of the sysctl tree. In an unprivileged container /proc/sys is read-only, so the host's /proc/sys is mounted at
another path. Wherever the tree is mounted, its `net` directory shows the network namespace of the reading thread.
"""

FORWARDING: Final = {4: "net/ipv4/ip_forward", 6: "net/ipv6/conf/all/forwarding"}
"""The sysctl that enables forwarding on all interfaces, by IP version."""
ACCOUNTING: Final = "net/netfilter/nf_conntrack_acct"
"""The sysctl that makes conntrack count the packets and bytes of new connections."""
TIMESTAMPS: Final = "net/netfilter/nf_conntrack_timestamp"
"""The sysctl that makes conntrack record the start time of new connections."""
DEFAULT_ACCEPT_RA: Final = "net/ipv6/conf/default/accept_ra"
"""The sysctl from which new interfaces inherit their accept_ra value."""
_ACCEPT_REDIRECTS: Final = "net/ipv4/conf/all/accept_redirects"
_SEND_REDIRECTS: Final = "net/ipv4/conf/all/send_redirects"
"""The kernel clears this sysctl as a side effect whenever an in-kernel WireGuard device comes up."""

Recorder = Callable[[Mapping[str, str]], None]
"""Callback that receives the current values of sysctls, by key, before they are changed."""
ForwardingGate = Callable[[Mapping[str, str]], Awaitable[bool]]
"""Callback that receives `Settings.affected_values`, and returns whether forwarding may be enabled."""

_STRICT, _LOOSE = "1", "2"  # rp_filter (Linux Documentation/networking/ip-sysctl.rst)
_ACCEPT_UNLESS_FORWARDING, _ACCEPT_ALWAYS = "1", "2"  # accept_ra
_ACCEPT_RA_IGNORED: Final = frozenset(("all", "lo"))
"""The entries of net/ipv6/conf for which accept_ra has no effect."""


class Change(Struct, frozen=True):
    """A sysctl that was changed, with its old and new value."""

    name: str
    """The sysctl's name in dotted form, such as `net.ipv4.ip_forward`."""
    before: str
    after: str

    def __str__(self) -> str:
        return f"{self.name} set from {self.before} to {self.after or 'none'}"


class Settings(Struct):
    """Reads and writes sysctls, and collects the changes and failures of one reconciliation pass."""

    root: Path = PROC_SYS
    changed: list[Change] = field(default_factory=list)
    problems: list[Problem] = field(default_factory=list)
    """A problem for each sysctl that has the wrong value and could not be changed."""
    record: Recorder | None = None

    def ensure(self, key: str, value: str) -> bool:
        """Set the sysctl `key`, such as `net/ipv4/ip_forward`, to `value` if it differs.

        Returns True if the sysctl now has that value or does not exist. Otherwise the failure is added to `problems`.
        """
        before = self.read(key)
        if before is None or before == value:
            return True
        name = key.replace("/", ".")
        try:
            (self.root / key).write_text(value or "\n", encoding="ascii")
        except OSError as error:
            sentence = f"{name} is {before} and cannot be set to {value} ({error.strerror or 'unknown'})"
            # With dots between the parts, sysctl would split the name of an interface such as eth0.100.
            setting = shlex.quote(f"{key if '.' in key else name}={value}")
            remedy = f"run `sysctl -w {setting}` on the host"
            self.problems.append(codes.SYSCTL_FAILED(sentence, remedy=remedy, subject=name))
            return False
        self.changed.append(Change(name, before, value))
        return True

    def read(self, key: str) -> str | None:
        """Return the value of a sysctl, or None if it does not exist or cannot be read."""
        try:
            return (self.root / key).read_text(encoding="ascii").strip()
        except OSError:
            return None

    def prepare_host(self) -> None:
        """Enable IPv4 and IPv6 forwarding, without making the host ignore router advertisements."""
        self.ensure(FORWARDING[4], "1")
        if self.read(FORWARDING[6]) != "0":
            return
        # By default, a host that forwards packets ignores router advertisements. It would lose any IPv6 default route
        # learned from them, and interfaces that are plugged in later would get no address.
        kept = [self._keep_accepting_ra(directory.name) for directory in self._ipv6_interfaces()]
        if all(kept):
            self.ensure(FORWARDING[6], "1")

    def enable_accounting(self) -> None:
        """Make conntrack record byte counts and start times for new connections, if the kernel has conntrack."""
        for key in (ACCOUNTING, TIMESTAMPS):
            if self.read(key) == "0":
                if self.record is not None:
                    self.record({key: "0"})
                self.ensure(key, "1")

    def restore(self, switch: str, values: Mapping[str, str]) -> bool:
        """Set sysctls back to their original `values`, and return False if any write fails.

        `switch` names the sysctl that enables IP forwarding. It is restored first, because writing it also changes
        other sysctls.
        """
        if switch in values and not self.ensure(switch, values[switch]):
            return False
        # If an accept_ra sysctl no longer has the value that the agent set, someone else has changed it, so leave it
        # alone.
        ours = [key for key in values if not key.endswith("/accept_ra") or self.read(key) == _ACCEPT_ALWAYS]
        restored = [self.ensure(key, values[key]) for key in ours]
        return all(restored)

    def enable_ipv6(self, interface: str) -> bool:
        """Enable IPv6 on an interface so that it accepts IPv6 addresses and routes. Return False on failure."""
        return self.ensure(f"net/ipv6/conf/{interface}/disable_ipv6", "0")

    def prepare_interface(self, interface: str) -> None:
        """Enable forwarding on the tunnel device, and relax its reverse path filter to allow asymmetric routing."""
        # Leave the interface's forwarding sysctl alone if global forwarding could not be enabled. That is already
        # reported as a problem, and fixing it also enables forwarding on this interface.
        if self.read("net/ipv4/ip_forward") != "0":
            self.ensure(f"net/ipv4/conf/{interface}/forwarding", "1")
        # The kernel uses the larger of the global and the per-interface rp_filter, so `all` = 1 makes an interface
        # strict even if its own value is 0.
        effective = (
            self.read("net/ipv4/conf/all/rp_filter"),
            self.read(f"net/ipv4/conf/{interface}/rp_filter"),
        )
        if _STRICT in effective and _LOOSE not in effective:
            self.ensure(f"net/ipv4/conf/{interface}/rp_filter", _LOOSE)

    def conntrack(self) -> tuple[int, int] | None:
        """Return the number of conntrack entries in this network namespace and their limit (0 for unlimited).

        Returns None if the kernel has no connection tracking.
        """
        count, limit = (self.read(f"net/netfilter/nf_conntrack_{name}") for name in ("count", "max"))
        return (int(count), int(limit)) if count and limit else None

    def has_ipv6(self) -> bool:
        """Return whether the kernel supports IPv6 and was not booted with ipv6.disable=1."""
        return (self.root / "net/ipv6").is_dir()

    def affected_values(self) -> dict[str, str]:
        """Return the current values of the sysctls that `prepare_host` changes or that change as a side effect."""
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
                others += [f"net/ipv6/conf/{directory.name}/accept_ra" for directory in self._ipv6_interfaces()]
            keys += [switch, *(key for key in others if self.read(key) == "1")]
        return {key: value for key in keys if (value := self.read(key)) is not None}

    def _ipv6_interfaces(self) -> list[Path]:
        """Return the IPv6 sysctl directories of the existing interfaces, plus `default` for future interfaces."""
        directory = self.root / "net/ipv6/conf"
        if not directory.is_dir():
            return []
        return sorted(path for path in directory.iterdir() if path.name not in _ACCEPT_RA_IGNORED)

    def _keep_accepting_ra(self, interface: str) -> bool:
        key = f"net/ipv6/conf/{interface}/accept_ra"
        # An interface that is marked as a router's has ignored advertisements so far.
        if self.read(key) != _ACCEPT_UNLESS_FORWARDING or self.read(f"net/ipv6/conf/{interface}/forwarding") == "1":
            return True
        return self.ensure(key, _ACCEPT_ALWAYS)
