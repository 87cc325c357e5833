"""Adds our rules to third-party packet filters, and finds the traffic that they still drop. All calls block."""

import shlex
import socket
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from logging import INFO
from typing import Final

from msgspec import Struct
from pyroute2.netlink import NETLINK_NETFILTER
from pyroute2.netlink.nfnetlink import nftsocket as nft

from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPNetwork
from weavemesh.linux import codes
from weavemesh.linux.claims import PREFIX
from weavemesh.linux.failures import problem_of
from weavemesh.linux.firewalls import default_zone, firewalld, iptables, rule_comments
from weavemesh.linux.firewalls.accept_rules import RuleCache, Table
from weavemesh.linux.firewalls.host_ports import OpenPorts
from weavemesh.linux.firewalls.iptables import COMMENT, Variant, Version
from weavemesh.linux.firewalls.needed_packets import CLIENT_PORT, Need, Packet, Traffic, prefixes
from weavemesh.linux.host import host_addresses
from weavemesh.linux.host_view import HostViewer
from weavemesh.linux.interface_names import DEVICES_INTERFACE
from weavemesh.linux.netlink.sockets import NFGENMSG_BYTES, KernelError, NetlinkSocket, raw_attributes
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.nftables.rules import HOOKS

_NFTA_CHAIN_HOOK: Final = 4
_FAMILY_OF_VERSION: Final = {4: nft.NFPROTO_IPV4, 6: nft.NFPROTO_IPV6}
_HOOKS: Final = {HOOKS[hook]: hook for hook in ("forward", "input", "output")}
_FAMILIES: Final = {nft.NFPROTO_INET: "inet", nft.NFPROTO_IPV4: "ip", nft.NFPROTO_IPV6: "ip6"}


class _Chain(Struct, frozen=True):
    """An nftables base chain in a third-party table."""

    family: int
    table: str
    name: str
    policy_drops: bool
    hook: str
    cache: RuleCache = {}
    """The rules against which sample packets are evaluated. It is filled only after our own rules have been added."""

    @property
    def full_name(self) -> str:
        """The chain's full name as written in nft(8) commands: family, table and chain."""
        return f"{_FAMILIES[self.family]} {self.table} {self.name}"

    @property
    def is_iptables(self) -> bool:
        return self.family != nft.NFPROTO_INET and (self.table, self.name) == ("filter", self.hook.upper())

    def sees(self, packet: Packet) -> bool:
        """Return whether the chain's family covers the packet's address family."""
        return self.family in (nft.NFPROTO_INET, _FAMILY_OF_VERSION[packet.source.version])


class Findings(Struct):
    problems: list[Problem]
    drops_pods: bool
    drops_devices: bool = False
    drops_probes: bool = False
    is_trusted: bool = False
    open_ports: OpenPorts | None = None
    """What the mesh may reach if it is, or will be, in firewalld's zone `trusted`. None if nothing is to be closed."""
    is_reloading: bool = False
    """True if firewalld is replacing its rules, so that `open_ports` means nothing."""
    blocked: set[IPNetwork] = set()
    filtered: set[str] = set()


class HostFirewalls:
    """The third-party nftables chains that exist now. Raises NftablesError or OSError if they cannot be read."""

    def __init__(self) -> None:
        # iptables drops nothing in its `nat` table, where kube-proxy has thousands of rules.
        self._chains = [chain for chain in _chains() if chain.table != "nat"]

    def dropping(self, packet: Packet) -> Iterator[tuple[str, bool]]:
        """Yield the name of each chain that may drop the packet or its reply, and whether the drop is certain."""
        for chain in self._chains:
            outcomes = [_outcomes(chain, sample) for sample in (packet, packet.reply())]
            if any(False in possible for possible in outcomes):
                yield chain.full_name, {False} in outcomes


def dropping(packet: Packet) -> Iterator[tuple[str, bool]]:
    """Yield each third-party chain that may drop the packet or its reply, and whether the drop is certain.

    Each call reads the chains from the kernel. To check several packets, use one `HostFirewalls`.
    """
    return HostFirewalls().dropping(packet)


def _outcomes(chain: _Chain, packet: Packet) -> set[bool]:
    if chain.hook == packet.hook and chain.sees(packet):
        # An error usually means that the firewall's table has just changed. The change makes the agent inspect it
        # again.
        with NetlinkSocket(NETLINK_NETFILTER) as kernel, suppress(KernelError):
            table = Table(kernel, chain.family, chain.table, cache=chain.cache)
            if not table.is_dormant():
                return table.outcomes(chain.name, packet, policy_drops=chain.policy_drops)
    return {True}


def find(traffic: Traffic) -> Findings:
    """Add accept rules for the mesh's traffic to other firewalls where possible, and return what they still drop."""
    chains = _chains()
    problems = list(_check(traffic, chains))
    forwarding = {firewalld.TABLE, *(chain.full_name for chain in chains if chain.hook == "forward")}
    findings = Findings(problems, drops_pods=any(problem.subject in forwarding for problem in problems))
    findings.is_trusted = any(_is_trusted(chain, prefixes(traffic.interface)) for chain in chains)
    if traffic.host_ports is not None:
        findings.open_ports, findings.is_reloading = _open_ports(chains, traffic)
    if findings.open_ports is not None:
        findings.filtered.add("input")
    from_devices = list(_from_devices(traffic.devices_port)) if traffic.devices_port else []
    for chain in chains:
        blocked = [network for network in traffic.routes if _drops_all(chain, traffic.to_network(network))]
        findings.blocked.update(blocked)
        findings.filtered.update(_filtered(chain, traffic))
        if chain.hook != "forward" and chain.table != "nat":
            findings.drops_probes |= _drops_all(chain, traffic.probes(is_input=chain.hook == "input").packets)
            if not any(problem.subject == chain.full_name for problem in problems):
                problems += _conditional_drops(chain, traffic)
        if blocked and not any(problem.subject == chain.full_name for problem in problems):
            sentence = (
                f"the nftables chain {chain.full_name} drops the packets that this gateway forwards to {blocked[0]}"
            )
            problems.append(codes.FIREWALL_DROPS(sentence, remedy=_remedy(chain, traffic), subject=chain.full_name))
        if (port := traffic.devices_port) and _drops_all(chain, from_devices) and not _accepts_port(chain, port):
            findings.drops_devices = True
            sentence = f"the nftables chain {chain.full_name} drops UDP port {port}, so devices cannot connect"
            problems.append(codes.FIREWALL_DROPS(sentence, remedy=_port_remedy(chain, port), subject=f"udp/{port}"))
    return findings


def _open_ports(chains: Sequence[_Chain], traffic: Traffic) -> tuple[OpenPorts | None, bool]:
    """Return `Findings.open_ports` and `Findings.is_reloading`."""
    names, ports = prefixes(traffic.interface), None
    for chain in (chain for chain in chains if (chain.table, chain.hook) == (firewalld.TABLE, "input")):
        with NetlinkSocket(NETLINK_NETFILTER) as kernel:
            table = Table(kernel, chain.family, chain.table)
            try:
                # The operator's own zone decides by itself.
                if _is_trusted(chain, names) or not _matches_prefixes(chain, names):
                    ports = default_zone.open_ports(table, chain.name, traffic.mesh)
                if not table.rules(chain.name):
                    return None, True
            except KernelError:
                return None, True
        # A reload may have begun meanwhile.
        chains = (*chains, *_chains())
    return ports, any(chain.table == firewalld.RELOAD_TABLE for chain in chains)


def _conditional_drops(chain: _Chain, traffic: Traffic) -> Iterator[Problem]:
    """Yield a problem if a rule for other traffic, such as a VPN's kill switch, drops what the agent itself needs."""
    needs = [need for need in traffic.needs(chain.hook) if _drops_all(chain, need.packets)]
    if not needs or chain.table == firewalld.TABLE:
        return
    names = prefixes(traffic.interface)
    # A kill switch also drops the host's other packets to the mesh. They leave the host only in a tunnel.
    is_output = chain.hook == "output"
    if chain.is_iptables and not _is_native(chain, whole_table=True):
        program = iptables.find_program(4 if chain.family == nft.NFPROTO_IPV4 else 6, "nft")
        matches = [f"-o {name}+" for name in names] if is_output else iptables.input_matches(traffic.mesh)
        commands = "; ".join(f"{program} -I {chain.name} {match} -j ACCEPT" for match in matches)
        remedy = f"run `{commands}`, and add that to the firewall's configuration, so that it precedes the drop"
    elif is_output:
        remedy = _insert_remedy(chain, (f'oifname "{name}*"' for name in names))
    else:
        remedy = _insert_remedy(chain, (match for need in needs for match in need.matches))
    sentence = f"the nftables chain {chain.full_name} drops {' and '.join(need.description for need in needs)}"
    yield codes.FIREWALL_DROPS(sentence, remedy=remedy, subject=chain.full_name)


def _filtered(chain: _Chain, traffic: Traffic) -> Iterator[str]:
    """Yield the kinds of `Traffic.samples` of which the chain may drop a packet or a reply."""
    # An error usually means that the table has just changed, which triggers another check.
    with NetlinkSocket(NETLINK_NETFILTER) as kernel, suppress(KernelError):
        table = Table(kernel, chain.family, chain.table, cache=chain.cache)
        # iptables drops nothing in its `nat` table, where kube-proxy has thousands of chains.
        for kind, sample in traffic.samples() if chain.table != "nat" else ():
            seen = (packet for packet in (sample, sample.reply()) if packet.hook == chain.hook and chain.sees(packet))
            if any(False in table.outcomes(chain.name, packet, policy_drops=chain.policy_drops) for packet in seen):
                yield kind


def _drops_all(chain: _Chain, packets: Sequence[Packet]) -> bool:
    seen = [packet for packet in packets if chain.sees(packet)]
    return bool(seen) and all(_outcomes(chain, packet) == {False} for packet in seen)


def _from_devices(port: int) -> Iterator[Packet]:
    """Yield made-up packets with which to test whether firewalls let laptops and phones connect to the UDP `port`.

    There is one packet for each of this host's externally reachable addresses.
    """
    view = HostViewer(DEVICES_INTERFACE).read("default")
    names, packed = view.names(), {address.packed for address in host_addresses(view)}
    for entry in (entry for entry in view.addresses if entry.packed in packed):
        if not (name := names.get(entry.index, "wm")).startswith("wm"):
            yield Packet(entry.address.ip, entry.address.ip, (CLIENT_PORT, port), in_interface=name)


def _accepts_port(chain: _Chain, port: int) -> bool:
    """Return whether the chain's table has any accept rule for `port`, or cannot be read.

    Any such rule is enough, because administrators often open the port only to specific source addresses.
    """
    with NetlinkSocket(NETLINK_NETFILTER) as kernel, suppress(KernelError):
        return Table(kernel, chain.family, chain.table).accepts_port(port)
    return True


def _port_remedy(chain: _Chain, port: int) -> str:
    if chain.table == firewalld.TABLE:
        return f"run `firewall-cmd --permanent --add-port={port}/udp && firewall-cmd --reload`"
    if chain.is_iptables and not _is_native(chain, whole_table=True):
        program = iptables.nft_program(4 if chain.family == nft.NFPROTO_IPV4 else 6)
        ufw_hint = f"with ufw, `ufw allow {port}/udp` does that"
        return f"run `{program} -I INPUT -p udp --dport {port} -j ACCEPT`, and add it to your firewall; {ufw_hint}"
    return _insert_remedy(chain, [f"udp dport {port}"])


def _check(traffic: Traffic, chains: Sequence[_Chain]) -> Iterator[Problem]:
    names = prefixes(traffic.interface)
    for version, variant in _iptables_chains(chains):
        filter_chains = [chain for chain in chains if chain.is_iptables and chain.family == _FAMILY_OF_VERSION[version]]
        yield from _update_iptables(version, variant, filter_chains if variant == "nft" else [], traffic)
    for chain in chains:
        if chain.table != firewalld.TABLE and not chain.is_iptables:
            yield from _problems_of(chain, traffic)
    zones = {chain.family: chain for chain in chains if chain.table == firewalld.TABLE}.values()
    is_assigned = all(_matches_prefixes(chain, names) for chain in zones)
    if not is_assigned and traffic.may_trust and not firewalld.trust(names):
        yield codes.FIREWALL_DROPS(
            f"firewalld drops {WORKLOAD} traffic, and the agent cannot change its zones",
            remedy=firewalld.remedy(names),
            subject=firewalld.TABLE,
        )


def _update_iptables(
    version: Version, variant: Variant, chains: Sequence[_Chain], traffic: Traffic
) -> Iterator[Problem]:
    """Update the iptables rules that accept the mesh's traffic, and yield any problems.

    `chains` holds the base chains of the `filter` table as read through nftables, and is empty for iptables-legacy.
    """
    try:
        if iptables.update(version, variant, traffic.mesh):
            log(INFO, Event.KERNEL_CHANGED, action=f"setting our rules in iptables-{variant} for IPv{version}")
    except UserError as error:
        if chains and all(map(_is_native, chains)):
            yield from (problem for chain in chains for problem in _problems_of(chain, traffic))
        else:
            yield as_problem(error)
        return
    if variant == "nft":
        # The rules work either way, and another process's change triggers the next check.
        with suppress(ruleset.NftablesError):
            rule_comments.convert(version)
    # No accept rules are inserted before a jump from FORWARD to a chain that drops packets, because they would bypass
    # that chain's rules for specific pods. Report a problem if pod traffic is still dropped.
    for chain in chains:
        if chain.hook == "forward":
            yield from _problems_of(chain, traffic, remedy=iptables.forward_remedy(version, traffic.mesh))


def remove(prefixes: Sequence[str]) -> Iterator[str]:
    for version, variant in _iptables_chains(_chains() if ruleset.is_available() else ()):
        # If iptables is not installed, we cannot have added any rules.
        if iptables.find_program(version, variant) and iptables.update(version, variant, ()):
            yield f"removed our rules from iptables-{variant} for IPv{version}"
    if firewalld.distrust(prefixes):
        yield "removed our interfaces from the zone `trusted` of firewalld"


def iptables_rules() -> dict[tuple[Version, Variant], list[str]]:
    """Return the `iptables -S` lines of each `filter` table that exists."""
    return {table: iptables.list_chain(*table, "filter") for table in _iptables_chains(_chains())}


def _iptables_chains(chains: Sequence[_Chain]) -> list[tuple[Version, Variant]]:
    """Return the IP version and backend of each iptables `filter` table that exists."""
    tables: set[tuple[Version, Variant]] = {
        (4 if chain.family == nft.NFPROTO_IPV4 else 6, "nft") for chain in chains if chain.is_iptables
    }
    return sorted(tables) + [(version, "legacy") for version in iptables.legacy_versions()]


def _is_native(chain: _Chain, *, whole_table: bool = False) -> bool:
    """Return whether a chain that is named like an iptables chain appears to be managed by nft(8) instead.

    This is assumed if no rule has an xtables expression.
    """
    with NetlinkSocket(NETLINK_NETFILTER) as kernel:
        rules = Table(kernel, chain.family, chain.table).rules(None if whole_table else chain.name)
    return not any(rule.is_iptables for rule in rules)


def _problems_of(chain: _Chain, traffic: Traffic, *, remedy: str = "") -> Iterator[Problem]:
    """Yield a problem if the chain drops by default and lacks an accept rule for traffic that the mesh needs."""
    needs = [need for need in traffic.needs(chain.hook) if any(map(chain.sees, need.packets))]
    if not needs:
        return
    try:
        with NetlinkSocket(NETLINK_NETFILTER) as kernel:
            unmet = _unmet(chain, Table(kernel, chain.family, chain.table), needs)
    # An error usually means that the table has just changed, which triggers another check.
    except KernelError:
        return
    if unmet:
        yield codes.FIREWALL_DROPS(
            f"the nftables chain {chain.full_name} drops {' and '.join(need.description for need in unmet)}",
            remedy=remedy or _insert_remedy(chain, (match for need in needs for match in need.matches)),
            subject=chain.full_name,
        )


def _remedy(chain: _Chain, traffic: Traffic) -> str:
    if chain.is_iptables and not _is_native(chain):
        return iptables.forward_remedy(4 if chain.family == nft.NFPROTO_IPV4 else 6, traffic.mesh)
    return _insert_remedy(chain, (f'{end} "{traffic.interface}"' for end in ("iifname", "oifname")))


def _insert_remedy(chain: _Chain, matches: Iterable[str]) -> str:
    rules = "; ".join(f'insert rule {chain.full_name} {match} accept comment "{COMMENT}"' for match in matches)
    return f"run `nft {shlex.quote(rules)}`, and add these rules to the file that defines the table"


def _unmet(chain: _Chain, table: Table, needs: Sequence[Need]) -> list[Need]:
    if table.is_dormant() or not (chain.policy_drops or table.has_final_drop(chain.name)):
        return []
    # A rule with weavemesh's comment shows that the administrator has added or adapted the rules that our remedy
    # suggests. Any remaining restriction on pods is then deliberate.
    by_hand = (rule for rule in table.rules(chain.name) if not rule.is_iptables)
    if chain.hook == "forward" and any(COMMENT.encode() in rule.userdata for rule in by_hand):
        return []
    return [
        need
        for need in needs
        if not all(table.has_accept_rule(chain.name, packet) for packet in need.packets if chain.sees(packet))
    ]


def _matches_prefixes(chain: _Chain, prefixes: Sequence[str]) -> bool:
    """Return whether firewalld already handles our interfaces: the table of `chain` matches on each of their name
    `prefixes`.
    """
    with NetlinkSocket(NETLINK_NETFILTER) as kernel:
        rules = Table(kernel, chain.family, chain.table).rules()
    compared = {value for rule in rules for value in rule.compared_values()}
    return compared >= {prefix.encode() for prefix in prefixes}


def _is_trusted(chain: _Chain, prefixes: Sequence[str]) -> bool:
    """Return whether this is firewalld's input chain, and its table sends our interfaces to the zone `trusted`."""
    if (chain.table, chain.hook) != (firewalld.TABLE, "input"):
        return False
    with NetlinkSocket(NETLINK_NETFILTER) as kernel:
        rules = Table(kernel, chain.family, chain.table).rules()
    jumps = (rule for rule in rules if rule.verdict and rule.verdict.chain == firewalld.TRUSTED_CHAIN)
    return any(prefix.encode() in rule.compared_values() for rule in jumps for prefix in prefixes)


def _chains() -> list[_Chain]:
    """Return all third-party base chains on the input, forward and output hooks."""
    messages = ruleset.dump(nft.nft_chain_msg, nft.NFT_MSG_GETCHAIN, family=socket.AF_UNSPEC, wanted=_has_hook)
    return [
        _Chain(
            message["nfgen_family"],
            message.get_attr("NFTA_CHAIN_TABLE"),
            message.get_attr("NFTA_CHAIN_NAME"),
            policy_drops=message.get_attr("NFTA_CHAIN_POLICY") == 0,
            hook=hook,
        )
        for message in messages
        if message["nfgen_family"] in _FAMILIES
        and (hook := _HOOKS.get(message.get_nested("NFTA_CHAIN_HOOK", "NFTA_HOOK_HOOKNUM")))
        and not message.get_attr("NFTA_CHAIN_TABLE").startswith(PREFIX)
    ]


def _has_hook(content: memoryview) -> bool:
    """Return whether a raw message describes a base chain. This avoids decoding kube-proxy's thousands of chains."""
    return any(kind == _NFTA_CHAIN_HOOK for kind, _ in raw_attributes(content[NFGENMSG_BYTES:]))


def as_problem(error: UserError | OSError) -> Problem:
    if isinstance(error, UserError):
        return error.problem
    return problem_of(codes.FIREWALL_UNREADABLE, "reading the packet filters", error)
