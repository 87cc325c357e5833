"""Compiles ingress policies into nftables rules for multicast packets. This module does no I/O.

A member receives a multicast packet if the same packet would be allowed to its unicast address. Conntrack does not
track these packets, and each packet has many receivers. The chains are therefore in the `netdev` family and run once
per member, with the packet mark set to the member's IPv4 address.
"""

from collections.abc import Iterator, Mapping, Sequence
from ipaddress import IPv4Address
from typing import Final

from msgspec import Struct
from msgspec.structs import astuple

from weavemesh.base.types import IPNetwork
from weavemesh.linux import claims
from weavemesh.linux.nftables import frames
from weavemesh.linux.nftables import rules as nft
from weavemesh.mesh.directory.model import Entry
from weavemesh.policy import model
from weavemesh.policy.enforce import compiler
from weavemesh.policy.enforce.compiled import CompiledPolicies
from weavemesh.policy.enforce.members import PortMembers
from weavemesh.policy.enforce.names import address_set, describe


def log_denial(direction: model.Direction) -> nft.Rule:
    """Return the rate-limited rule that logs a denied packet for `weavemesh policy watch`."""
    prefix = "in" if direction == "ingress" else "out"
    log = nft.log(claims.DENIALS_LOG.value, prefix, packet_bytes=compiler.LOGGED_BYTES)
    return nft.limit(compiler.LOGGED_PER_SECOND_MAX), log


class _ToMember(compiler.Side, frozen=True):
    """Tells the policy compiler how to match incoming multicast packets.

    The rules match packet headers instead of conntrack state, and identify the receiving pod by the packet mark.
    """

    def peer_is(self, network: IPNetwork) -> nft.Part:
        return frames.address("saddr", network)

    def peer_in(self, version: int, name: str) -> nft.Part:
        return frames.address_in("saddr", version, name)

    def by_subject(self, version: int, name: str) -> nft.Part:
        return *frames.is_version(version), *frames.mark_vmap(name)

    def port_is(self, ports: range) -> nft.Part:
        return frames.dport(ports)

    def server_in(self, version: int, name: str) -> nft.Part:
        return *frames.is_version(version), *frames.mark_and_dport_in(name)

    def deny_unreadable(self) -> Iterator[nft.Rule]:
        # Multicast needs no rule to deny malformed packets, because a packet without readable port numbers cannot reach
        # a socket.
        return iter(())


_TO_MEMBER: Final = _ToMember(*astuple(compiler.INGRESS))
ALLOWED_CHAIN, DENIED_CHAIN = "allowed-in", "denied-in"
"""Names of the chains that the compiled ingress rules `goto` for their verdict. The enclosing table must define them.
"""


class IngressRules(Struct, frozen=True):
    """The chains, maps and sets that enforce ingress policies for this host's multicast members."""

    verdicts: Mapping[IPv4Address, nft.Part] = {}
    """Maps the address of each multicast receiver that has ingress policies to the nftables verdict that jumps to that
    pod's ingress rules.
    """
    chains: tuple[nft.Chain, ...] = ()
    maps: tuple[nft.Map, ...] = ()
    sets: tuple[nft.Set, ...] = ()


class Ingress:
    """Compiles the ingress rules of this host's multicast members, reusing the chains of unchanged pods."""

    def __init__(self) -> None:
        self._compiler = compiler.Compiler(model.Policies(), (), is_enforced=True)
        self._pods: dict[IPv4Address, compiler.PodChains] = {}

    def rules(self, compiled: CompiledPolicies, members: Sequence[IPv4Address]) -> IngressRules:
        """Compile the nftables chains, maps and sets that enforce ingress policies for the multicast receivers in
        `members`.

        The address sets in the result are only declarations. Their elements are in `compiled.groups`.
        """
        if not members or not compiled.policies.policies:
            return IngressRules()
        families = tuple(map(compiler.Family, compiled.networks))
        if not compiled.policies.has_rules_of(self._compiler.policies) or self._compiler.families != families:
            self._compiler, self._pods = compiler.Compiler(compiled.policies, families, is_enforced=True), {}
        self._pods = {address: self._pod(address, compiled.own.get(address)) for address in members}
        host = self._compiler.host(self._pods.values())
        maps, sets = [self._verdicts(f"to-passed{family.suffix}") for family in families], []
        ports = self._named_ports()
        for name, selected in host.sets.items():
            for family in families:
                if isinstance(selected, PortMembers):
                    maps.append(
                        nft.Map(name + family.suffix, (nft.MARK, nft.INET_SERVICE), None, ports.get(selected, {}))
                    )
                else:
                    number, comment = compiled.numbers[selected], describe(selected)
                    sets.append(nft.Set(name + family.suffix, (family.type,), number, family.prefix, comment))
        # Only pods send to groups, so the sets of the nodes' addresses can stay empty.
        for addresses in host.addresses:
            maps += (nft.set_of(address_set(addresses, family.version), family.type, ()) for family in families)
        verdicts = {address: pod.verdicts["to-pods"][1] for address, pod in self._pods.items() if pod.chains}
        return IngressRules(verdicts, host.chains, tuple(maps), tuple(sets))

    def _pod(self, address: IPv4Address, entry: Entry | None) -> compiler.PodChains:
        pod = self._pods.get(address)
        return pod if pod is not None and pod.entry == entry else self._compiler.pod(address, entry, sides=[_TO_MEMBER])

    def _verdicts(self, name: str) -> nft.Map:
        verdicts: dict[tuple[nft.Value, ...], nft.Value] = {
            (int(address),): pod.verdicts[name][1] for address, pod in self._pods.items() if name in pod.verdicts
        }
        return nft.Map(name, (nft.MARK,), nft.VERDICT, verdicts)

    def _named_ports(self) -> dict[PortMembers, dict[tuple[nft.Value, ...], None]]:
        """Map each UDP port name to the (pod address, port number) pairs of the multicast receivers that define it.

        TCP and SCTP ports are omitted, because these protocols are never delivered by multicast.
        """
        ports: dict[PortMembers, dict[tuple[nft.Value, ...], None]] = {}
        for address, pod in self._pods.items():
            for port in pod.entry.ports if pod.entry else ():
                if port.protocol == "UDP":
                    ports.setdefault(PortMembers(port.name, "udp"), {})[int(address), port.number] = None
        return ports
