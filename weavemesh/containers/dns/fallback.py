"""Builds the nftables table that sends containers' DNS queries to a resolver of the host while no agent is listening.

This module does no I/O.

- The `questions` chain checks for the agent's socket on every packet, so nothing has to be reconfigured when the agent
  stops or starts.
- The `sort` chain drops queries that only the agent can answer, so that their clients retry. A rule can match bytes
  only at a fixed offset, so there is one rule for each possible offset of a domain and for each length of a
  single-label name.
- The `cookies` chain keeps the resolver from giving a client a DNS cookie (see `cookies`).
- A remote resolver receives the remaining queries through destination NAT. These queries are tracked in a separate
  conntrack zone. Otherwise, a client's long-lived socket would stay pinned to whichever server, agent or resolver,
  received its first query.
- NAT to a resolver on a loopback address would require `route_localnet`, so such queries are rewritten statelessly
  instead. Both the source and the destination become loopback addresses. Queries are rewritten after all other input
  chains, and responses are rewritten back before all other output chains.
"""

from collections.abc import Iterator, Mapping
from functools import lru_cache
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.types import IPNetwork
from weavemesh.containers.dns import cookies
from weavemesh.containers.pods.model import GATEWAY_IPV4
from weavemesh.linux import claims
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.rules import Chain, Field, Rule, Table

_BYTES_MAX: Final = 255
"""How many bytes of a DNS query an nftables rule can inspect, counted from the start of the transport header. While no
agent is running, longer queries are dropped.
"""
_LABEL_BYTES_MAX: Final = 63
_UDP_NAME: Final = 8 + 12
"""Offset of the queried name in a UDP datagram. The name follows the UDP header and the DNS header."""
_TCP_NAMES: Final = {header: header + 2 + 12 for header in (20, 32)}
"""Offset of the queried name in a TCP segment, keyed by TCP header size (without and with timestamps). Over TCP, a DNS
message has a two-byte length prefix.
"""
_ONE_QUESTION: Final = bytes((0, 1, 0, 0, 0, 0))
"""The DNS header's QDCOUNT, ANCOUNT and NSCOUNT in an ordinary query. They start 8 bytes before the queried name."""
_PUSH: Final = 0x08
_FIELDS: Final[Mapping[Field, Field]] = {"udp sport": "udp dport", "tcp sport": "tcp dport"}
_GATEWAY: Final = IPv4Network(GATEWAY_IPV4)


@lru_cache(maxsize=1)
def table(
    resolver: IPv4Address, *, port: int, domains: tuple[str, ...], names: tuple[str, ...], mesh: tuple[IPNetwork, ...]
) -> Table | None:
    """Return the nftables table that diverts containers' DNS queries to `resolver` while no agent listens on `port`.

    Queries for `domains`, their subdomains and the exact `names` are dropped, because only the agent may answer them.
    Returns None if queries cannot be diverted to `resolver`.
    """
    pods = next(network for network in mesh if network.version == 4)
    if resolver.is_loopback and pods.prefixlen <= 8:
        # To reach a resolver on a loopback address, the mesh's range is mapped into 127.0.0.0/8. A range of /8 or
        # larger would fill that whole network, so a container could appear to be 127.0.0.1.
        return None
    question = nft.daddr(_GATEWAY), nft.saddr(pods), nft.no(nft.iifname("lo"))
    absent: list[Rule] = []
    for field in _FIELDS.values():
        absent.append(
            (
                nft.rewrite(field, DNS_PORT, port),
                nft.SOCKET_TRANSPARENT_0,
                nft.rewrite(field, port, DNS_PORT),
                nft.ACCEPT,
            )
        )
        absent.append((nft.rewrite(field, port, DNS_PORT),))
    absent += (nft.jump("sort"),), (nft.l4proto("udp"), nft.jump("cookies"))
    if resolver.is_loopback:
        chains = _to_loopback(resolver, pods)
    else:
        absent.append((nft.set_ct_zone(claims.FALLBACK_ZONE.value),))
        chains = _to_elsewhere(resolver)
    first = (
        nft.base_chain(claims.FALLBACK_QUERIES, ((*question, nft.goto("to_server")),)),
        Chain("to_server", tuple((nft.match(field, DNS_PORT), nft.goto("absent")) for field in _FIELDS.values())),
        Chain("absent", tuple(absent)),
    )
    no_cookies = Chain("cookies", tuple(cookies.hiding_rules(datagram_bytes_max=_BYTES_MAX)))
    return Table(claims.FALLBACK.name, (*first, no_cookies, *chains, *_sorting(domains, names, mesh)))


def _to_elsewhere(resolver: IPv4Address) -> tuple[Chain, ...]:
    is_ours = nft.ct_zone(claims.FALLBACK_ZONE.value)
    return (
        nft.base_chain(claims.FALLBACK_DNAT, ((nft.daddr(_GATEWAY), is_ours, nft.dnat(resolver)),)),
        nft.base_chain(claims.FALLBACK_SNAT, ((is_ours, nft.MASQUERADE_FULLY_RANDOM),)),
    )


def _to_loopback(resolver: IPv4Address, pods: IPv4Network) -> tuple[Chain, ...]:
    server, last = IPv4Network(resolver), IPv4Network(("127.255.255.255", pods.prefixlen), strict=False)
    inwards = nft.move("ip saddr", pods, last), nft.move("ip daddr", _GATEWAY, server)
    outwards = nft.move("ip daddr", last, pods), nft.move("ip saddr", server, _GATEWAY)
    question = nft.daddr(_GATEWAY), nft.no(nft.iifname("lo"))
    queries = ((*question, nft.match(field, DNS_PORT), *inwards) for field in _FIELDS.values())
    responses = ((nft.saddr(server), nft.match(field, DNS_PORT), *outwards) for field in _FIELDS)
    return (
        nft.base_chain(claims.FALLBACK_INPUT, queries),
        nft.base_chain(claims.FALLBACK_OUTPUT, responses),
    )


def _sorting(domains: tuple[str, ...], names: tuple[str, ...], mesh: tuple[IPNetwork, ...]) -> Iterator[Chain]:
    """Yield the chains that drop queries for mesh names and addresses."""
    starts = [
        (nft.l4proto("udp"), nft.goto(f"name-at-{_UDP_NAME}")),
        *(
            (
                nft.carried(12, bytes([header << 2]), bits=4),
                nft.carried(name - 8, _ONE_QUESTION),
                nft.goto(f"name-at-{name}"),
            )
            for header, name in _TCP_NAMES.items()
        ),
    ]
    too_long = nft.match("ip length", range(20 + _BYTES_MAX + 1, 1 << 16)), nft.DROP
    # Drop TCP data segments in which nftables cannot locate the queried name. This also helps a client that sent the
    # length prefix and the DNS message separately, because TCP then retransmits both in a single segment.
    unreadable = nft.match("tcp flags", _PUSH, mask=_PUSH), nft.DROP
    yield Chain("sort", (too_long, (nft.jump("domain"),), *starts, unreadable))
    suffixes_at = ((at, end) for end in map(_encoded, domains) for at in range(_UDP_NAME, _BYTES_MAX - len(end)))
    yield Chain("domain", tuple((nft.carried_text(at, end), nft.DROP) for at, end in suffixes_at))
    for name in (_UDP_NAME, *_TCP_NAMES.values()):
        exact = ((nft.carried_text(name, _encoded(whole)), nft.DROP) for whole in names)
        reverse = (rule for network in mesh for rule in _reverse(name, network))
        yield Chain(f"name-at-{name}", (*_short_names(name), *exact, *reverse))


def _short_names(name: int) -> Iterator[Rule]:
    for size in range(1, _LABEL_BYTES_MAX + 1):
        yield nft.carried(name, bytes([size])), nft.carried(name + 1 + size, b"\0"), nft.DROP


def _reverse(name: int, network: IPNetwork) -> Iterator[Rule]:
    """Yield nftables rules that drop reverse DNS queries for addresses in `network`, which only the agent can answer.

    The rules cover the smallest reverse zone that contains `network`. `name` is the offset of the queried name from the
    start of the transport header.
    """
    bits, digits = (8, 3) if network.version == 4 else (4, 1)
    before = network.max_prefixlen // bits - network.prefixlen // bits
    zone = _encoded(network[0].reverse_pointer.split(".", before)[-1])
    for size in range(2 * before, (1 + digits) * before + 1):
        yield nft.carried_text(name + size, zone), nft.DROP


def _encoded(name: str) -> bytes:
    return b"".join(bytes([len(label)]) + label for label in (*name.encode().split(b"."), b""))
