"""Normalizes and validates targets, which are the hosts that an agent is told to connect to."""

import re
import socket
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import DEFAULT_DNS_DOMAIN, split_address
from weavemesh.base.pasted_secrets import SECRET_PATTERN, redacted
from weavemesh.base.types import IPNetwork
from weavemesh.config.agent_config import parse_target
from weavemesh.operations.status.requests import BRIEF, LOCAL, LOCAL_STATUS, STATUS

_BROADCAST = IPv4Address("255.255.255.255")
_OUTSIDE = "give the address that the host has outside the mesh"


def refuse_mistaken_words(targets: Sequence[str]) -> None:
    """Raise UserError for an argument of `up` that was not meant as a host, as in `up init` or wg-quick's `up wg0`.

    The agent would store the word, and keep looking for that host. A host that really has such a name resolves.
    """
    for word in targets:
        if "=" in word:
            # The message does not quote the argument, because its value may be a password.
            raise UserError(
                "the arguments of `up` are hosts to join, not NAME=VALUE",
                remedy="see `weavemesh up --help`",
                exit_status=2,
            )
        refuse_part_of_secret(word)
        is_option = word in ("init", "enable", "help")
        is_local_name = re.fullmatch(r"w[gm]\d(\.conf)?|weavemesh(\.service)?", word)
        if (is_option or is_local_name) and not _resolves(word):
            command = f"weavemesh up --{word}" if is_option else "weavemesh up"
            raise UserError(
                f"the arguments of `up` are hosts to join, and no host is called {word}",
                remedy=f"type `{command}`, or write {word}:PORT if it is a host that does not resolve yet",
                exit_status=2,
            )


def refuse_part_of_secret(target: str) -> None:
    """Raise UserError for a secret that was cut short. It is a valid host name, so it would be sent to the resolver."""
    # `parse_target` has better advice for a whole secret, and for a URL with a password.
    if redacted(target) != target and "/" not in target and not re.fullmatch(SECRET_PATTERN, target):
        raise UserError(
            "this is a part of a secret or an invitation, not a host",
            remedy="give the host's name or address, or write `--invitation` before the whole invitation",
            exit_status=2,
        )


def _resolves(name: str) -> bool:
    try:
        socket.getaddrinfo(name, None)
    except OSError:
        return False
    return True


def normalized(targets: Sequence[str], client: ApiClient) -> tuple[str, ...]:
    """Return the distinct targets as "host:port", using the running agent's port as the default."""
    for text in targets:
        # Validate the syntax first, so that a typo is reported even if no agent is running.
        parse_target(text, default_port=1)
    port = client.ask(LOCAL_STATUS, LOCAL).agent.port
    return tuple(dict.fromkeys(parse_target(text, default_port=port) for text in targets))


def reachable(targets: Sequence[str], client: ApiClient) -> tuple[str, ...]:
    """Return the normalized targets. Raises UserError if a new target can never be reached by a control link."""
    for text in targets:
        refuse_part_of_secret(text)
    wanted, local = normalized(targets, client), client.ask(LOCAL_STATUS, LOCAL)
    ranges = [ip_network(text) for text in (local.ipam.range, local.ipam.ipv6_range) if text]
    for target in wanted:
        error = unreachable(target, ranges=ranges, domain=local.dns.domain if local.dns else None)
        if error is not None and all(target != known.address for known in client.ask(STATUS, BRIEF).router.targets):
            raise error
    return wanted


def unreachable(target: str, *, ranges: Iterable[IPNetwork], domain: str | None) -> UserError | None:
    """Return an error if the normalized target can never be connected to, or else None.

    `ranges` and `domain` are the mesh's address ranges and DNS domain.
    """
    host, _ = split_address(target)
    try:
        address = ip_address(host)
    except ValueError:
        # Reject a target in the mesh's DNS domain only if the mesh uses the default domain. A custom domain may also
        # contain the names of real hosts.
        if domain == DEFAULT_DNS_DOMAIN and host.removesuffix(".").endswith(f".{domain}"):
            return UserError(f"{host} is a name in the mesh, which exists only once hosts connect", remedy=_OUTSIDE)
        return None
    if address == _BROADCAST:
        return UserError(f"{address} is the broadcast address", remedy="give the address of one host")
    if isinstance(address, IPv6Address) and address.is_link_local and not address.scope_id:
        return UserError(f"{address} is a link-local address", remedy="give another address of that host")
    if network := next((network for network in ranges if address in network), None):
        option = "--ipalloc-range6" if network.version == 6 else "--ipalloc-range"
        return UserError(
            f"{address} is in the mesh's own range {network}, and hosts cannot connect through their own tunnels",
            remedy=f"{_OUTSIDE}; if this is that address, the mesh needs another {option}, or has one already, which "
            "`weavemesh status --details` shows on that host",
        )
    return None
