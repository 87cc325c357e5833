"""Adds accept rules for pod traffic to iptables, using the host's own iptables tools. All calls block.

The rules in FORWARD cover all pod traffic. The rules in INPUT and OUTPUT cover the pods' DNS queries, the probes that
test the tunnels, and multicast.
"""

import re
import shutil
import subprocess
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_network
from itertools import takewhile
from pathlib import Path
from typing import Final, Literal

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import program_error
from weavemesh.base.host_port import DNS_PORT, PROBE_PORT
from weavemesh.base.types import IPNetwork
from weavemesh.linux import claims, codes
from weavemesh.linux.interface_names import HOST_PREFIX

Variant = Literal["nft", "legacy"]
Version = Literal[4, 6]
"""An IP version."""

COMMENT: Final = "weavemesh"
"""The comment that marks the rules that we add to third-party chains."""
DNS_SERVER: Final = "169.254.1.1"
"""Address of the pods' DNS server, which is also their gateway (`weavemesh.containers.pods.model`)."""
MULTICAST_PORT: Final = 6785
"""UDP destination port of multicast traffic inside the tunnels (`weavemesh.containers.multicast.device`)."""
MULTICAST_SOURCE_PORTS: Final = range(785, 787)
"""UDP source ports of tunnelled multicast traffic. Only root can bind these ports. Older kernels use only the first
port of the range.
"""
ALL_NODES: Final = {4: ip_network("224.0.0.1"), 6: ip_network("ff02::1")}
"""The all-nodes multicast address for each IP version, to which a host sends IGMP and MLD queries for its pods."""
_NAMES: Final[dict[Version, str]] = {4: "iptables", 6: "ip6tables"}
_LEGACY_TABLES: Final[dict[Version, Path]] = {
    4: Path("/proc/thread-self/net/ip_tables_names"),
    6: Path("/proc/thread-self/net/ip6_tables_names"),
}
_WAIT: Final = ("-w", "5")
"""Options that make iptables wait up to 5 s for the lock while another process is changing rules."""
_TIMEOUT_S: Final = 10
_UNCONDITIONAL: Final = r'-A \S+ (! -[io] lo )?(-m comment --comment (\S+|".*") )?'
_JUMP: Final = re.compile(_UNCONDITIONAL + r"-[jg] (?P<chain>\S+)")
_DROPS_ALL: Final = re.compile(
    _UNCONDITIONAL + r"-j (DROP|REJECT( --reject-with \S+)?|ufw6?-reject-(forward|input|output))"
)
"""Matches a rule that drops all packets, including a jump to `ufw-reject-…`, where ufw puts its REJECT rule."""
_CHAINS: Final = ("FORWARD", "INPUT", "OUTPUT")


def changes(listing: str, networks: Sequence[IPNetwork], *, table: Sequence[str] = ()) -> list[str]:
    """Return the `iptables-restore` lines that update our rules in one chain, given its `iptables -S` listing.

    Our rules are inserted as late as possible, so that more specific third-party rules still apply: before the first
    rule that drops everything, or else at the end of a chain whose policy is DROP. If `networks` is empty, our rules
    are removed. `table` lists the rules of all chains, and is used to detect jumps to a chain that drops everything.
    """
    policy, *rules = listing.splitlines()
    chain = policy.split()[1]
    ours = [rule for rule in rules if f" --comment {COMMENT} " in rule]
    others = [rule for rule in rules if rule not in ours]
    # Do not follow jumps from FORWARD: accepting before a jump would bypass the target chain's rules for specific pods.
    jumps = () if chain == "FORWARD" else table
    drops = [number for number, rule in enumerate(others) if _drops_all(rule, jumps)]
    if policy.endswith(" DROP"):
        drops.append(len(others))
    wanted: list[str] = []
    if drops and networks:
        wanted = [f"-A {chain} {match} -m comment --comment {COMMENT} -j ACCEPT" for match in _matches(chain, networks)]
    first = min(drops, default=0)
    if rules == [*others[:first], *wanted, *others[first:]]:
        return []
    return [
        *(rule.replace("-A", "-D", 1) for rule in ours),
        *(rule.replace(f"-A {chain}", f"-I {chain} {position}", 1) for position, rule in enumerate(wanted, first + 1)),
    ]


def forward_remedy(version: Version, networks: Sequence[IPNetwork]) -> str:
    """Return a remedy with the commands that insert our accept rules at the top of the FORWARD chain."""
    matches = _forwarded([network for network in networks if network.version == version])
    program = nft_program(version)
    commands = "; ".join(f"{program} -I FORWARD {match} -j ACCEPT" for match in matches)
    return f"run `{commands}`, and add these rules to the configuration of your firewall"


def input_matches(networks: Sequence[IPNetwork]) -> list[str]:
    """Return the iptables matches for the packets that INPUT must accept."""
    return list(_local(networks, is_input=True))


def _matches(chain: str, networks: Sequence[IPNetwork]) -> Iterable[str]:
    return _forwarded(networks) if chain == "FORWARD" else _local(networks, is_input=chain == "INPUT")


def _forwarded(networks: Sequence[IPNetwork]) -> list[str]:
    """Return the iptables matches for pod traffic, and for the packets that this host forwards as a relay.

    A new connection from outside to a port that Podman publishes is left to the firewall's own rules.
    """
    mask = f"{claims.RELAYED_MARK.mask:#x}"
    unpublished = f"-m mark ! --mark {claims.PUBLISHED:#x}/{mask}"
    of_pods = (match for network in networks for match in (f"-s {network}", f"-d {network} {unpublished}"))
    return [*of_pods, f"-m mark --mark {claims.RELAYED:#x}/{mask}"]


def _local(networks: Sequence[IPNetwork], *, is_input: bool) -> Iterator[str]:
    """Yield the iptables matches for the packets that INPUT or OUTPUT must accept: pod DNS, probes and multicast.

    For IPv6, only the multicast listener (MLD) queries that this host sends to its pods need a rule.
    """
    for network in (network for network in networks if network.version == 4):
        ends = f"-s {network} -d {DNS_SERVER}/32" if is_input else f"-s {DNS_SERVER}/32 -d {network}"
        for protocol in ("udp", "tcp"):
            yield f"{ends} -p {protocol} -m {protocol} --{'d' if is_input else 's'}port {DNS_PORT}"
        yield f"-s {network} -d {network} -p udp -m udp --dport {PROBE_PORT}"
        sources = f"{MULTICAST_SOURCE_PORTS[0]}:{MULTICAST_SOURCE_PORTS[-1]}"
        yield f"-s {network} -d {network} -p udp -m udp --sport {sources} --dport {MULTICAST_PORT}"
    for version in () if is_input else (network.version for network in networks):
        yield f"-d {ALL_NODES[version]} -o {HOST_PREFIX}+"


def _drops_all(rule: str, table: Sequence[str]) -> bool:
    """Return whether a rule drops every packet that reaches it, either directly or through a chain that it jumps to."""
    if _DROPS_ALL.fullmatch(rule):
        return True
    jump = _JUMP.fullmatch(rule)
    if jump is None:
        return False
    rules = (line for line in table if line.startswith(f"-A {jump['chain']} "))
    return any(_drops_all(line, table) for line in takewhile(lambda line: not line.endswith(" -j RETURN"), rules))


def legacy_versions(table: str = "filter") -> list[Version]:
    """Return the IP versions for which the kernel has this table of iptables-legacy."""
    return [
        version
        for version, path in _LEGACY_TABLES.items()
        if path.exists() and table in path.read_text(encoding="ascii").split()
    ]


def update(version: Version, variant: Variant, networks: Sequence[IPNetwork], *, forward_policy: str = "") -> bool:
    """Update our rules in the FORWARD, INPUT and OUTPUT chains, and return whether anything changed.

    `forward_policy` is set in the same transaction. Raises UserError if iptables is not installed or fails.
    """
    program = find_program(version, variant)
    if program is None:
        name = f"{_NAMES[version]}-{variant}"
        raise UserError(
            f"the kernel has {name} rules, which cannot be read because that program is not installed",
            remedy="install the package iptables",
            code=codes.FIREWALL_UNREADABLE,
        )
    networks = [network for network in networks if network.version == version]
    lines = [f"-P FORWARD {forward_policy}"] if forward_policy else []
    table = _call(program, *_WAIT, "-S").splitlines()
    table = [lines[0] if lines and line.startswith("-P FORWARD ") else line for line in table]
    for chain in _CHAINS:
        listing = "\n".join(line for line in table if line.startswith((f"-P {chain} ", f"-A {chain} ")))
        lines += changes(listing, networks, table=table)
    if lines:
        restore(version, variant, "filter", lines)
    return bool(lines)


def restore(version: Version, variant: Variant, table: str, lines: Iterable[str]) -> None:
    """Change a table in one transaction. Raises UserError if the command fails."""
    script = "\n".join((f"*{table}", *lines, "COMMIT", ""))
    _call(f"{find_program(version, variant)}-restore", *_WAIT, "--noflush", stdin=script)


def list_chain(version: Version, variant: Variant, table: str, *chain: str) -> list[str]:
    """Return the `iptables -S` lines of one chain or a whole table, or an empty list if iptables is not installed.

    Raises UserError if the command fails.
    """
    program = find_program(version, variant)
    return _call(program, *_WAIT, "-t", table, "-S", *chain).splitlines() if program else []


def default_variant() -> Variant:
    """Return the backend of the command `iptables`. Raises UserError if that is not installed."""
    return "nft" if "nf_tables" in _call("iptables", "-V") else "legacy"


def nft_program(version: Version) -> str:
    """Return the command for a chain that is in nftables. Plain `iptables` may change the legacy tables instead."""
    return find_program(version, "nft") or f"{_NAMES[version]}-nft"


def find_program(version: Version, variant: Variant) -> str | None:
    """Return the name of the iptables command for an IP version and backend, or None if it is not installed."""
    name = _NAMES[version]
    if shutil.which(f"{name}-{variant}"):
        return f"{name}-{variant}"
    if shutil.which(name) and ("nf_tables" in _call(name, "-V")) == (variant == "nft"):
        return name
    return None


def _call(*command: str, stdin: str = "") -> str:
    try:
        return subprocess.run(
            command, input=stdin, capture_output=True, text=True, errors="replace", timeout=_TIMEOUT_S, check=True
        ).stdout
    except subprocess.CalledProcessError as error:
        reason = program_error(error.stderr, status=error.returncode)
    except (OSError, subprocess.TimeoutExpired) as error:
        reason = str(error)
    raise UserError(
        f"`{' '.join(command)}` failed: {reason}",
        remedy="run that command as root to see why",
        code=codes.FIREWALL_UNREADABLE,
    )
