"""Compiles the policies that select this host itself. This module does no I/O.

A container can address its host by any of the host's addresses, so the chains tell packets apart by where they come
from: the tunnel, a container's veth, the devices' interface, or a container's address on a bridge of its engine. No
other packet meets a rule, which is why no policy can lock out somebody who logs in from outside.

The sets of the selectors have only mesh addresses. So each bridge address leads to a chain with the ports that its
container may reach.
"""

from collections.abc import Collection, Iterable, Iterator, Sequence
from ipaddress import IPv4Address, IPv4Network, ip_address, ip_network
from itertools import product
from typing import Final

from msgspec import Struct

from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.types import IPNetwork
from weavemesh.linux import claims
from weavemesh.linux.firewalls.iptables import DNS_SERVER
from weavemesh.linux.interface_names import DEVICES_INTERFACE, HOST_PREFIX
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.rules import Chain
from weavemesh.mesh.directory.model import Entry, PublishedPort
from weavemesh.policy import agent_traffic, model
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.enforce import gate
from weavemesh.policy.enforce.compiler import INGRESS, Compiler, Family, PodChains, SharedChain, allowed_in, port_match
from weavemesh.policy.enforce.names import address_set
from weavemesh.policy.evaluation import rules_for, rules_for_all

_TO_HOST: Final = "to/host"
_ROUTED: Final = "to/host/routed"
_EXEMPT: Final = "host-exempt"
_CLIENTS: Final = {4: "host-clients", 6: "host-clients-6"}
_GATED: Final = {4: "host-gated", 6: "host-gated-6"}
_LINK_MESSAGES: Final = (range(130, 134), range(135, 137), 143)
"""The ICMPv6 types that a container needs on its link: MLD, router solicitations and neighbor discovery."""


class OwnHost(Struct, frozen=True, kw_only=True):
    """What the rules need to know about this host."""

    id: str
    tunnel: str
    addresses: tuple[IPv4Address, ...]
    """Its mesh address, and then its exposed address if it has one."""
    routed: tuple[IPNetwork, ...] = ()
    """The routed networks in which it may have an address."""
    proxied: frozenset[PublishedPort] = frozenset()
    """The ports that an engine publishes itself. Its proxy is a process of the host, so no NAT takes them past us."""


def compile_host(
    compiler: Compiler, host: OwnHost, pods: Collection[Entry]
) -> tuple[PodChains, tuple[nft.Map, ...]] | None:
    """Return the chains and maps that protect the host, or None if no policy selects it. `pods` are its own."""
    if not (policies := compiler.policies.protecting(host.id)):
        return None
    written = [compiler.policy_chain(policy, INGRESS) for policy in policies]
    agents = compiler.accepting(agent_traffic.RULES)
    exempt = Chain(_EXEMPT, (*_needed(compiler), (nft.jump(agents.chain.name),), *_proxied(host.proxied)))
    shared: list[SharedChain] = [*written, agents, SharedChain(exempt, (), {}, (model.Resolvers(),))]
    # Docker masquerades its containers on their way to a routed network, so a host's address proves nothing there.
    shared.append(for_all := compiler.accepting(rules_for_all(policies)))
    masqueraded = (
        (
            compiler.peer_in(model.Hosts(), INGRESS, family),
            nft.no(nft.ct_saddr("reply", family.network)),
            nft.goto(_ROUTED),
        )
        for family in compiler.families
    )
    chains = {
        _TO_HOST: Chain(_TO_HOST, (*masqueraded, *_deciding(_TO_HOST, written).rules)),
        _ROUTED: _deciding(_ROUTED, [for_all]),
    }
    clients: dict[int, dict[tuple[nft.Value, ...], nft.Value]] = {4: {}, 6: {}}
    for pod in (pod for pod in pods if pod.description and pod.description.bridged):
        for interface in pod.bridged:
            family = compiler.families[0 if interface.version == 4 else -1]
            client = Endpoint(ip_address(family.address(pod.address)), pod, is_mesh=True)
            shared.append(ports := compiler.accepting(rules_for(client, policies)))
            name = f"{ports.chain.name}/bridged"
            chains[name] = _deciding(name, [ports])
            clients[interface.version][interface.packed,] = nft.goto(name)
    maps = []
    for version, kind in nft.ADDRESS_TYPES.items():
        maps.append(nft.Map(_CLIENTS[version], (kind,), nft.VERDICT, clients[version]))
        maps.append(nft.Map(_GATED[version], (kind,), nft.VERDICT, dict.fromkeys(clients[version], gate.LET_THROUGH)))
    return PodChains(None, tuple(chains.values()), tuple(shared), {}), tuple(maps)


def stages(compiler: Compiler, host: OwnHost, number: int) -> Iterator[Chain]:
    """Yield the base chains. `number` is the version of the rules as stored in the conntrack mark."""
    interfaces, to_host = (host.tunnel, f"{HOST_PREFIX}*", DEVICES_INTERFACE), nft.goto(_TO_HOST)
    arriving = (
        *((nft.saddr(family.network), gate.LET_THROUGH) for family in compiler.families),
        *((nft.vmap(nft.SADDR[version], name),) for version, name in _GATED.items()),
        (nft.CT_DIRECTION_REPLY, nft.ACCEPT),
        (allowed_in(number), nft.ACCEPT),
        *((nft.iifname(name), to_host) for name in interfaces),
        # After a change of `--interface`, the tunnel has another name than in these rules for a moment.
        *(
            (nft.saddr(family.network), nft.daddr(ip_network(family.address(own))), nft.no(nft.iifname("lo")), to_host)
            for own, family in product(host.addresses, compiler.families)
        ),
        *((nft.vmap(nft.SADDR[version], name),) for version, name in _CLIENTS.items()),
    )
    yield nft.base_chain(claims.TO_HOST, arriving, changes_last=True)
    # Without this stage, a server could keep sending over a connection that is no longer allowed.
    leaving = (
        (allowed_in(number), nft.ACCEPT),
        *((nft.CT_DIRECTION_REPLY, nft.oifname(name), to_host) for name in interfaces),
        *((nft.CT_DIRECTION_REPLY, nft.vmap(nft.DADDR[version], name)) for version, name in _CLIENTS.items()),
    )
    yield nft.base_chain(claims.HOST_REPLIES, leaving, changes_last=True)


def gated(compiler: Compiler, host: OwnHost, pods: Collection[Entry]) -> gate.GatedHost:
    """Return the packets that the gate must block. `stages` marks all of them.

    The gate cannot see interfaces, and the mesh's range may overlap the network from which somebody logs in. So it
    takes the range for the mesh only where the destination is in the mesh or in a routed network too.
    """
    families = compiler.families
    sources = [
        *(ip_address(family.address(pod.address)) for pod in pods for family in families),
        *(interface.ip for pod in pods for interface in pod.bridged),
    ]
    pairs: list[tuple[IPNetwork, IPNetwork | None]] = [(ip_network(source), None) for source in sources]
    for family in families:
        own = [ip_network(family.address(address)) for address in host.addresses]
        targets = (*own, *(network for network in host.routed if network.version == family.version))
        pairs += product(_others(families[0].network, host, family), targets)
    return gate.GatedHost(frozenset(pairs))


def _others(mesh: IPNetwork, host: OwnHost, family: Family) -> Iterator[IPNetwork]:
    """Return the mesh's range without the host's own address, because the gate also sees IPv6 packets on loopback."""
    assert isinstance(mesh, IPv4Network)
    own = [IPv4Network(address) for address in host.addresses[:1] if address in mesh]
    return map(family.block, mesh.address_exclude(own[0]) if own else [mesh])


def _deciding(name: str, allowing: Sequence[SharedChain]) -> Chain:
    jumps = ((nft.jump(shared.chain.name),) for shared in allowing)
    return Chain(name, (*jumps, (nft.jump(_EXEMPT),), (INGRESS.deny,)))


def _needed(compiler: Compiler) -> Iterator[nft.Rule]:
    """Yield the rules for ICMP errors, the messages of a container's link, DNS, and the pings of other hosts."""
    yield nft.CT_STATE_RELATED, nft.ACCEPT
    yield nft.l4proto("igmp"), nft.ACCEPT
    yield from ((nft.match("icmpv6 type", types), nft.ACCEPT) for types in _LINK_MESSAGES)
    for protocol in ("udp", "tcp"):
        # While no agent runs, such a query is redirected to one of the host's resolvers.
        yield nft.l4proto(protocol), nft.ct_target(IPv4Address(DNS_SERVER), DNS_PORT), INGRESS.allow
        for family in compiler.families:
            resolver = nft.ct_saddr_in("reply", family.version, address_set(model.Resolvers(), family.version))
            yield resolver, *port_match(model.PortRange(protocol, DNS_PORT, DNS_PORT), INGRESS), INGRESS.allow
    for family in compiler.families:
        from_host = compiler.peer_in(model.Hosts(), INGRESS, family)
        yield from_host, nft.l4proto("icmp" if family.version == 4 else "icmpv6"), INGRESS.allow


def _proxied(ports: Iterable[PublishedPort]) -> Iterator[nft.Rule]:
    for port in sorted(ports, key=lambda port: (port.protocol, port.host_port, port.host_address, port.count)):
        address = ip_address(port.host_address)
        at = nft.nfproto(address.version) if address.is_unspecified else nft.ct_saddr("reply", ip_network(address))
        numbers = INGRESS.port_is(range(port.host_port, port.host_port + port.count))
        yield at, nft.l4proto(port.protocol), numbers, INGRESS.allow
