"""Builds the nftables table that redirects DNS queries from port 53 to the server's sockets. This module does no I/O.

A socket on port 53, even if it is bound to a single address, prevents other name servers from binding the wildcard
address. The server therefore listens on a different port.

- The `questions` and `answers` chains rewrite the port without NAT. `questions` runs after all other input chains, and
  `answers` runs before all other output chains. Firewalls, network policies and conntrack therefore see only port 53.
  While no agent is listening, queries keep their port. Both chains only compare ports, because all of the host's
  packets pass them, and leave the rest to `to_server` and `from_server`.
- The `prerouting` and `output` chains apply a no-op destination NAT to queries for the server. Only the first
  destination NAT of a connection takes effect, so a container that publishes port 53 on all host addresses cannot
  capture these queries.
- The `from_tunnel` chain drops floods from other hosts. Reading those packets would use up the CPU time that the server
  needs for local clients.
"""

from collections.abc import Collection, Mapping
from ipaddress import IPv4Address, IPv4Network
from typing import Final

from weavemesh.base.host_port import DNS_PORT
from weavemesh.linux import claims
from weavemesh.linux.netlink.conntrack import Connection
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables.rules import Chain, Field, Rule, Table

SOCKET_PORTS: Final = range(653, 665)
"""Candidate ports for the server's sockets; the first free one is used. They are privileged ports, so only root can
bind them, and they lie below the ports that NFS clients use, which start at 665.
"""
TUNNEL_PACKETS_PER_S: Final = 2000
"""Maximum rate of DNS packets that the server accepts from all other hosts combined.

The kernel drops the rest silently, so this is above the limit in `other_hosts`, which `weavemesh status` reports.
"""

_FIELDS: Final[Mapping[Field, Field]] = {"udp sport": "udp dport", "tcp sport": "tcp dport"}


def table(ports: Mapping[IPv4Address, int], *, tunnel: str) -> Table:
    """Return the nftables table that redirects DNS queries from port 53 to the ports on which the agent listens.

    `ports` maps each address of the agent's DNS server to its listening port. `tunnel` is the name of the tunnel
    device.
    """
    questions: list[Rule] = []
    answers: list[Rule] = []
    translations: list[Rule] = []
    for address, port in sorted(ports.items()):
        from_server, to_server = nft.saddr(IPv4Network(address)), nft.daddr(IPv4Network(address))
        for source, destination in _FIELDS.items():
            questions.append(
                (nft.iifname(tunnel), to_server, nft.match(destination, DNS_PORT), nft.jump("from_tunnel"))
            )
            questions.append(
                (to_server, nft.rewrite(destination, DNS_PORT, port), nft.SOCKET_TRANSPARENT_0, nft.ACCEPT)
            )
            questions.append((to_server, nft.rewrite(destination, port, DNS_PORT)))
            answers.append((from_server, nft.rewrite(source, port, DNS_PORT)))
            translations.append((to_server, nft.match(destination, DNS_PORT), nft.dnat(address)))
    socket_ports = sorted(set(ports.values()))
    arriving = ((nft.match("th dport", port), nft.goto("to_server")) for port in (DNS_PORT, *socket_ports))
    leaving = ((nft.match("th sport", port), nft.goto("from_server")) for port in socket_ports)
    chains = (
        Chain("from_tunnel", ((nft.limit(TUNNEL_PACKETS_PER_S), nft.RETURN), (nft.DROP,))),
        nft.base_chain(claims.DNS_QUERIES, arriving),
        Chain("to_server", tuple(questions)),
        nft.base_chain(claims.DNS_RESPONSES, leaving),
        Chain("from_server", tuple(answers)),
        nft.base_chain(claims.DNS_PIN, translations),
        nft.base_chain(claims.DNS_PIN_OUTPUT, translations),
    )
    return Table(claims.DNS.name, chains)


def missed_nat(addresses: Collection[IPv4Address], connection: Connection) -> bool:
    """Return whether another process's NAT rule has diverted this DNS connection away from one of `addresses`.

    Connections that the `fallback` table has diverted do not match, because they are in a separate conntrack zone.
    """
    is_diverted = connection.target_port == DNS_PORT and connection.is_diverted
    return is_diverted and not connection.zone and any(connection.target == address.packed for address in addresses)
