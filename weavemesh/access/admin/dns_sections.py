"""Validates the entries of the mesh file's `resolvers` and `names` sections.

This module does no I/O. All functions raise UserError for invalid input.
"""

from collections.abc import Collection
from contextlib import suppress
from ipaddress import IPv6Address, ip_address, ip_network
from typing import Any, Final

from weavemesh.base.errors import UserError
from weavemesh.base.host_port import DNS_PORT, join_address, split_address
from weavemesh.base.types import IPAddress
from weavemesh.containers.dns.signed import WILDCARD
from weavemesh.containers.pods.model import GATEWAY_IPV4
from weavemesh.linux.resolv_conf import RESOLVED_STUBS
from weavemesh.mesh.directory.names import is_dns_name

ENTRIES_MAX: Final = {"resolvers": 32, "names": 200}
"""Maps each DNS section of the mesh file to its maximum number of entries.

There are two reasons for the limits. Each `resolvers` entry needs about 200 nftables rules to redirect DNS queries
while no agent runs, and systemd-resolved accepts only 256 names in total. A wildcard name needs as many rules as a
`resolvers` entry, so it counts as one.
"""
VALUES_MAX: Final = 8
"""Maximum number of servers per domain, and of addresses per name."""
NAME_CHARACTERS_MAX: Final = 128
"""Maximum length of a DNS name.

While no agent runs, nftables rules redirect DNS queries by name, and they cannot match much longer names.
"""


def parse_name(text: str) -> str:
    """Validate a DNS name, and return it in lower case without a trailing dot."""
    name = text.lower().removesuffix(".")
    with suppress(ValueError):
        ip_network(name)
        remedy = "put a name before the colon; a reverse zone is written like 0.20.172.in-addr.arpa"
        raise UserError(f"{text} is an address, not a name", remedy=remedy)
    if "*" in name:
        remedy = "only a key of `names` can have one; a domain under `resolvers` already includes all names below it"
        raise UserError(f"{text!r} has a wildcard", remedy=remedy)
    if not is_dns_name(name) or len(name) > NAME_CHARACTERS_MAX or name.rpartition(".")[2].isdigit():
        remedy = f"use up to {NAME_CHARACTERS_MAX} ASCII letters, digits, hyphens and dots, as in office.lan"
        raise UserError(f"{text!r} is not a DNS name", remedy=remedy)
    if name.rpartition(".")[2] == "localhost":
        raise UserError(f"{name} is reserved for each host itself", remedy="choose another name")
    return name


def parse_name_or_wildcard(text: str) -> str:
    """Validate and normalize a key of `names`, which may be a wildcard as in the domain rules of policies."""
    if "*" not in text:
        return parse_name(text)
    domain = text.removeprefix(WILDCARD)
    if "*" in domain or "." not in domain.removesuffix("."):
        remedy = "write `*.` only at the start, followed by at least two labels, like *.example.com"
        raise UserError(f"{text!r} is not a valid wildcard", remedy=remedy)
    return WILDCARD + parse_name(domain)


def parse_servers(written: object) -> tuple[str, ...]:
    """Validate the DNS servers of a `resolvers` entry, and return each as ADDRESS or ADDRESS:PORT."""
    servers = []
    for text in _texts(written, example="[172.20.0.53]"):
        try:
            host, port = split_address(text)
            address = _usable(ip_address(host))
        except ValueError:
            remedy = "write it like 172.20.0.53 or 172.20.0.53:8600"
            raise UserError(f"{text!r} is not the address of a server", remedy=remedy) from None
        servers.append(str(address) if port in (None, DNS_PORT) else join_address(str(address), port or DNS_PORT))
    refuse_loop(servers, hosts=(str(GATEWAY_IPV4), *RESOLVED_STUBS))
    return tuple(dict.fromkeys(servers))


def refuse_loop(servers: Collection[str], *, hosts: Collection[str]) -> None:
    """Raise UserError if a server is in `hosts`, the addresses that lead back to the mesh's own DNS server."""
    for server in (server for server in servers if server in hosts):
        raise UserError(
            f"{server} leads back to the mesh's DNS server, so queries would loop",
            remedy="name the server that knows the domain, using an address outside the mesh or that of a container",
        )


def parse_targets(written: object) -> tuple[str, ...]:
    """Validate what a name in the mesh file's `names` section points to, and return it.

    The result is either a tuple of IP addresses or, if the name is an alias, a tuple with one other name in the mesh.
    """
    texts = _texts(written, example="172.20.0.9, or grafana")
    with suppress(ValueError):
        return tuple(dict.fromkeys(str(_usable(ip_address(text))) for text in texts))
    if texts[1:] or ":" in texts[0] or "/" in texts[0] or texts[0].replace(".", "").isdigit():
        remedy = "write one name, or addresses without ports and prefix lengths"
        raise UserError(f"{', '.join(texts)} is neither an address nor a name in the mesh", remedy=remedy)
    return (parse_name(texts[0]),)


def _texts(written: object, *, example: str) -> list[str]:
    texts: list[Any] = written if isinstance(written, list) else [written]
    if all(isinstance(text, str) for text in texts):
        texts = " ".join(texts).replace(",", " ").split()
    if not 1 <= len(texts) <= VALUES_MAX or not all(isinstance(text, str) and text for text in texts):
        raise UserError(f"it needs 1 to {VALUES_MAX} values, each a string", remedy=f"write it like {example}")
    return texts


def _usable(address: IPAddress) -> IPAddress:
    is_local = isinstance(address, IPv6Address) and (address.is_link_local or address.scope_id or address.ipv4_mapped)
    if address.is_unspecified or address.is_multicast or is_local:
        raise UserError(f"{address} is not the address of a server", remedy="give one that all hosts can reach")
    return address
