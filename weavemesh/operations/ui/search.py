"""Finds what the text in the live map's search field refers to.

It calls the matchers of `weavemesh ps --all` and `weavemesh why`, so the map accepts the same names as they do.
"""

import re
from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from msgspec import Struct

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.containers.ipam.requests import LOOKUP, LookupRequest
from weavemesh.mesh.directory.names import is_dns_name, is_id_of, relative
from weavemesh.mesh.directory.requests import ALIASES, AliasesQuery, names_called
from weavemesh.operations.status.explain import domain_of, find_peer, peers_called
from weavemesh.operations.status.why_service import resolve_destination
from weavemesh.operations.ui.answers import Answers
from weavemesh.operations.ui.routes import RouteLookup

WORDS_MAX: Final = 8
"""Maximum number of words to search for. Each costs three requests to an agent."""
_SERVICE: Final = re.compile(r"([a-z0-9-]+)\.([a-z0-9-]+)(\.svc(\..*)?)?")
"""Matches the DNS name of a Kubernetes Service."""


class Match(Struct, frozen=True, array_like=True):
    """An address that a search has found."""

    address: str
    name: str
    """The name of what has the address, or the text that led to it."""
    route: str = ""
    """The routed network that contains the address, if any."""


class Matches(Struct, frozen=True):
    """The results of a search."""

    exact: list[Match]
    """What a word is a name, address, ID or label of."""
    partial: list[Match]
    """What else `ps --all` lists for the words."""
    hosts: list[str]
    """The IDs of the hosts that a word names, including unreachable hosts."""
    owners: list[str]
    """The IDs of the hosts whose blocks contain an address that was searched for."""


def search(answers: Answers, agent: ApiClient, text: str) -> Matches:
    """Return what matches any of the words in `text`. `agent` resolves the names that `answers` does not list."""
    report, names = answers.mesh.report, answers.mesh.names
    words = [_canonical(word) for word in text.split()[:WORDS_MAX]]
    exact = {address: word for word in words for address in _addresses(answers, agent, word)}
    parts = [word.lower() for word in words]
    # Only the API server knows the pods of a Service that is not exported. They usually begin with its name.
    parts += [f"{service[2]}/{service[1]}" for service in map(_SERVICE.fullmatch, parts) if service]
    partial = {name.addresses[0] for name in names for row in [name.searched_text().lower()] if _has_any(row, parts)}
    users = {address: name for name in names if name.kind != "custom" for address in name.addresses}
    added = {name.addresses[0]: name.name for name in names if name.kind == "custom"}
    routes = RouteLookup(report.routes)

    def match(address: str, word: str) -> Match:
        if user := users.get(address):
            return Match(printable(user.addresses[0]), printable(user.name))
        return Match(printable(address), printable(added.get(address, word)), routes.network_of(address))

    owners = []
    for word in words:
        with suppress(UserError):
            owners.append(find_peer(report, word).name)
    return Matches(
        exact=[match(address, word) for address, word in exact.items()],
        partial=[match(address, address) for address in sorted(partial - exact.keys())],
        hosts=[peer.name for word in words for peer in peers_called(report, word)],
        owners=owners,
    )


def _has_any(row: str, parts: Sequence[str]) -> bool:
    return any(part in row for part in parts)


def _canonical(word: str) -> str:
    """Return an IPv6 address in the spelling that agents use, and any other word unchanged."""
    with suppress(ValueError):
        return str(ip_address(word))
    return word


def _addresses(answers: Answers, agent: ApiClient, word: str) -> Iterator[str]:
    """Yield the addresses that `word` refers to exactly."""
    report, names = answers.mesh.report, answers.mesh.names
    domain = domain_of(report)
    yield from (name.addresses[0] for name in names_called(names, word, domain=domain))
    with suppress(ValueError):
        ip_address(word)
        if RouteLookup(report.routes).network_of(word):
            yield word
        return
    key, is_label, value = word.partition("=")
    if is_label:
        yield from (name.addresses[0] for name in names if name.labels.get(key) == value)
        return
    for host in answers.hosts:
        yield from (address for container, address in host.container_ids.items() if is_id_of(word, container))
    yield from _resolved(agent, word, domain=domain)


def _resolved(agent: ApiClient, word: str, *, domain: str | None) -> Iterator[str]:
    """Yield the addresses of a name of the mesh file, a service or alias, or whatever else `why` looks up."""
    # UserError means that nothing has the name or, for the last request, that several containers have it.
    with suppress(UserError):
        if resolution := resolve_destination(agent, word, client=None, domain=domain):
            yield from resolution.replicas
    if is_dns_name(name := relative(word, domain)):
        with suppress(UserError):
            yield from agent.ask(ALIASES, AliasesQuery(names=(name,))).get(name, ())
    with suppress(UserError):
        yield agent.ask(LOOKUP, LookupRequest(subject=word)).address
