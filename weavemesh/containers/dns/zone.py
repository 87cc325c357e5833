"""Answers queries for mesh names and addresses from the directory.

`NAME.mesh.internal` resolves to everything that has this name, and `NAME.HOST.mesh.internal` only to the entries on one
host. A bare `NAME` also resolves, for clients that do not try the search domain first. The `service_names` module adds
the services of containers, and the `signed` module adds the names in the mesh file.
"""

import asyncio
import random
import re
import time
from collections.abc import Callable, Container
from ipaddress import ip_address
from typing import Final, NamedTuple

import dns.exception
import dns.flags
import dns.name
import dns.rcode
import dns.rdataclass
import dns.rdatatype
import dns.reversename
import dns.rrset
from dns.message import Message, make_response
from dns.rdatatype import RdataType

from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.containers.dns.balancer import Balancer
from weavemesh.containers.dns.search_walks import SearchWalks, splits
from weavemesh.containers.dns.service_names import ServiceNames
from weavemesh.containers.dns.signed import WILDCARD, SignedDns
from weavemesh.containers.dns.wire import Question, text_of
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.directory.names import EXPORT_SUFFIX
from weavemesh.mesh.directory.service import Directory, Found

TTL_S: Final = 1
"""TTL of mesh records. It is short so that clients soon notice a stopped container. Weave Net uses the same value."""
PAYLOAD_BYTES: Final = 1232
"""Maximum size of a UDP response, chosen to avoid fragmentation on typical paths (DNS flag day 2020). Larger responses
require TCP.
"""

_VERSIONS: Final[dict[int, int]] = {RdataType.A: 4, RdataType.AAAA: 6}
"""The IP version of each address record type."""
_SRV_NAME: Final = re.compile(r"(?:(?:_([^.]+)\.)?_(tcp|udp|sctp)\.)?(.+\.svc)")
"""Matches the name of an exported Service's SRV records, and its parents, which lack the port or also the protocol."""
_LOCALHOST: Final = "localhost"
"""The bare name `localhost`, which is never resolved in the mesh even though some hosts are called that."""
_COMMON_TLDS: Final = frozenset(("com", "net", "org", "edu", "gov"))
"""Top-level domains that, like country codes, are never treated as the HOST part of NAME.HOST. Otherwise a peer with
the nickname `com` would stop all containers from resolving `example.com`.
"""


_ADDRESS_TYPES: Final = frozenset((*_VERSIONS, RdataType.CNAME, RdataType.HTTPS, RdataType.SVCB, RdataType.ANY))
"""The record types that can lead a client to an address. If the mesh file defines a name outside the mesh domain, it
overrides only these types.
"""


class _Lookup(NamedTuple):
    addresses: list[IPAddress]
    has_replicas: bool
    is_down: bool
    """True if the name belongs to a Compose project or the mesh file, but currently resolves to no running container.
    """
    is_unclaimed: bool = False


class Records(NamedTuple):
    """What the zone has for one question."""

    values: frozenset[IPAddress | str] = frozenset()
    exists: bool = True
    is_down: bool = False
    has_replicas: bool = False
    is_unclaimed: bool = False
    """True for a name of one label in the mesh domain that nothing has, not even in the client's other networks."""


class Zone:
    """The authoritative zone for the mesh domain and for reverse lookups of mesh addresses."""

    def __init__(
        self, directory: Directory, *, services: ServiceNames, domain: str, mesh: Callable[[], tuple[IPNetwork, ...]]
    ) -> None:
        """Create the zone for `domain`. `mesh` returns the mesh's address ranges."""
        self._directory, self._services, self._mesh = directory, services, mesh
        self.balancer = Balancer()
        self.signed = SignedDns()
        self._walks = SearchWalks()
        self.catching_up: asyncio.Future[None] | None = None
        """Set while the names of other hosts may be out of date after a restart."""
        self.host_addresses: Container[IPAddress] = ()
        self.host_search: Callable[[], Container[str]] = tuple
        """Returns the search domains of this host's own programs."""
        self._domain = dns.name.from_text(domain)
        self._domain_text = text_of(self._domain)
        # Without an SOA record, some resolvers cache negative responses for minutes (RFC 2308 §5).
        self._authority = dns.rrset.from_text(
            self._domain, TTL_S, "IN", "SOA", f"{self._domain} hostmaster.{self._domain} 1 3600 600 86400 {TTL_S}"
        )

    def answer(self, query: Message, client: IPAddress) -> Message | None:
        """Return the response to a query with a single question, or None if it is not for a mesh name or address."""
        records = self.find(Question.of(query), client) if query.question[0].rdclass == dns.rdataclass.IN else None
        return None if records is None else self.response(query, records)

    def find(self, question: Question, client: IPAddress) -> Records | None:
        """Return what to answer, or None if the query may be forwarded."""
        self.note_query(question, client)
        records = self.find_all(question, client)
        return records and self.balanced(question, client, records)

    def note_query(self, question: Question, client: IPAddress) -> None:
        """Remember what a client of this host tries, in the mesh domain or as it is, while there are wildcards."""
        if self.signed.wildcard_names and client in self._services.local:
            self._walks.note(client, self._name(question) or question.name, time.monotonic())

    def balanced(self, question: Question, client: IPAddress, records: Records) -> Records:
        """Choose among the replicas for one query."""
        if not records.has_replicas:
            return records
        return records._replace(values=frozenset(self.balancer.choose(question, client, [*records.values])))

    def find_all(
        self, question: Question, client: IPAddress, *, has_tried: Callable[[str], bool] | None = None
    ) -> Records | None:
        """Like `find`, but with all replicas. The short path calls this, so it is cheap.

        `has_tried` tells whether the client has asked for a name in the mesh domain, however long ago.
        """
        if self.signed.wildcard_names and self._is_search_step(question, client, has_tried):
            return Records(exists=False)
        if (lookup := self._find(question, client)) is not None:
            if lookup.is_down and self._is_in_domain(question.name):
                return Records(is_down=True)
            is_for_ports = question.kind == RdataType.SRV if lookup.addresses else question.name.startswith("_")
            if is_for_ports and (records := self._of_port(question)):
                return records
            version = _VERSIONS.get(question.kind)
            addresses = [address for address in lookup.addresses if address.version == version]
            exists = bool(lookup.addresses) or lookup.is_down or self._is_parent(question, client)
            is_unclaimed = lookup.is_unclaimed and not exists
            return Records(frozenset(addresses), exists, has_replicas=lookup.has_replicas, is_unclaimed=is_unclaimed)
        if (address := _address_of(question.name)) is None:
            return None
        user = self._directory.at(address)
        if user is None and not any(address in network for network in self._mesh()):
            return None
        target = None if user is None else self._reverse_name(user, question, client)
        return Records(frozenset([str(target)] if target and question.kind == RdataType.PTR else ()), bool(target))

    def response(self, query: Message, records: Records) -> Message:
        """Build a response. Apart from the order of its records, it depends only on the arguments."""
        name, kind = query.question[0].name, query.question[0].rdtype
        response = make_response(query, recursion_available=True)
        response.flags |= dns.flags.AA
        response.set_rcode(dns.rcode.NOERROR if records.exists else dns.rcode.NXDOMAIN)
        if records.is_down:
            # A CNAME for the mesh domain, which has no address, ends glibc's search. After an empty response, glibc
            # would retry without the search domain, and the engine might resolve that to another project's container.
            response.answer.append(dns.rrset.from_text(name, TTL_S, "IN", "CNAME", str(self._domain)))
        if records.values:
            texts = random.sample([*map(str, records.values)], len(records.values))
            response.answer.append(dns.rrset.from_text_list(name, TTL_S, "IN", kind, texts))
        elif name.is_subdomain(self._domain):
            is_asked = name == self._domain and kind == RdataType.SOA
            (response.answer if is_asked else response.authority).append(self._authority)
        elif _address_of(text_of(name)):
            response.authority.append(dns.rrset.from_rdata(name.split(4)[1], TTL_S, self._authority[0]))
        return response

    def must_wait(self, question: Question, client: IPAddress) -> bool:
        """Return whether `wait` must be called before this query can be answered.

        That is the case if the zone `is_unsure`, or if the response to an AAAA query depends on whether an A query
        follows.
        """
        if self.is_unsure(question, client):
            return True
        lookup = self._find(question, client) if self.balancer.awaits(question, client) else None
        return lookup is not None and lookup.has_replicas

    def is_unsure(self, question: Question, client: IPAddress) -> bool:
        """Return whether the client's container has yet to be described, or a name may only be unknown so far."""
        if self._may_be_unknown(question, client) or self._services.awaits_labels(client):
            return True
        return self._services.awaits(client) and self._name(question) is not None

    def _may_be_unknown(self, question: Question, client: IPAddress) -> bool:
        if self.catching_up is None:
            return False
        lookup = self._find(question, client)
        return self._name(question) is not None if lookup is None else not lookup.addresses

    def is_authoritative_for(self, name: str) -> bool:
        """Return whether a fully qualified name is in the mesh domain or is defined by the mesh file."""
        return self._is_in_domain(name) or self.signed.public_match(name) is not None

    def is_settled(self) -> bool:
        """Return whether the names stay as they are until the directory announces a change."""
        return self.catching_up is None and self._directory.settling.is_settled()

    def qualified(self, name: str) -> str:
        """Return a name with the mesh domain appended."""
        return f"{name}.{self._domain_text}"

    def overrides(self, question: Question, client: IPAddress) -> bool:
        """Return whether the mesh has the addresses of a name, although this query for it is forwarded."""
        if question.kind in _VERSIONS or self._keeps_alias(question.name):
            return False
        return self._find(question._replace(kind=RdataType.A), client) is not None

    def signed_addresses(self, key: str) -> list[IPAddress]:
        """Return the current addresses of a name or wildcard of the mesh file."""
        return self._of_signed(key).addresses

    async def wait(self, question: Question, client: IPAddress) -> None:
        """Wait briefly for the information that determines the response to a query (see `must_wait`)."""
        if self.catching_up and self._may_be_unknown(question, client):
            await asyncio.wait([self.catching_up])
        await self._services.wait(client)
        await self.balancer.wait(question, client)

    def may_forward(self, client: IPAddress) -> bool:
        """Return whether to forward queries for `client`. A container with its own resolvers is refused instead, which
        makes its engine try the next resolver.
        """
        return not self._services.has_own_resolvers(client)

    def allows_public(self, question: Question) -> bool:
        """Return whether public IP addresses from an upstream resolver may be passed on in response to this query.

        The result is False for names that look like a container's, such as `db`, or `db.host2` if host2 is in the mesh.
        A client that looks up a stopped container is therefore never sent to the internet.
        """
        labels = question.name.split(".")
        if question.kind not in _VERSIONS or len(labels) != 2:
            return not _is_single_label(question)
        return is_common_tld(labels[1]) or not self._directory.is_host(labels[1])

    def _is_in_domain(self, name: str) -> bool:
        return f".{name}".endswith(f".{self._domain_text}")

    def _is_search_step(self, question: Question, client: IPAddress, has_tried: Callable[[str], bool] | None) -> bool:
        """Return whether a wildcard matches a query only because the client has appended a search domain.

        A name without a dot that nothing else has is meant for the wildcard. The host sends its earlier attempts to
        other resolvers, so there every name with a dot before a search domain counts.
        """
        key = self.signed.public_match(question.name) if question.kind in _VERSIONS else None
        if key is None or not key.startswith(WILDCARD):
            return False
        readings, now = splits(question.name, domain=key.removeprefix(WILDCARD)), time.monotonic()
        if client in self.host_addresses:
            is_spared = question.name in self.signed.spared
            return not is_spared and any("." in name and domain in self.host_search() for name, domain in readings)
        return any(
            (has_tried(name) if has_tried else self._walks.has_tried(client, name, now))
            and ("." in name or self._services.searches_past(name, client, domain=domain))
            for name, domain in readings
        )

    def _keeps_alias(self, name: str) -> bool:
        """Return whether a name keeps its public CNAME record although a wildcard matches it.

        Names with an underscored label hold data instead of addresses (RFC 8552). ACME challenges and DKIM keys are
        often delegated by a CNAME record there, and a wildcard must not break that.
        """
        return "._" in f".{name}" and self.signed.public_match(name) not in (None, name)

    def _is_parent(self, question: Question, client: IPAddress) -> bool:
        """Return whether a name without records exists because there are names below it (RFC 8020)."""
        name = self._name(question) or ""
        # musl ends its search at an empty response, so a host called a.example.com would hide example.com from it.
        if question.kind in _VERSIONS and client in self._services.local and not name.endswith(EXPORT_SUFFIX):
            return name == "@"
        return name == "@" or name in self.signed.parents or self._directory.lookup.is_parent(name)

    def _name(self, question: Question) -> str | None:
        """Return the queried name without the mesh domain, or None if it cannot be a mesh name."""
        if self._is_in_domain(question.name):
            return question.name[: -len(self._domain_text) - 1] or "@"
        return question.name if _is_single_label(question) and question.name != _LOCALHOST else None

    def _find(self, question: Question, client: IPAddress) -> _Lookup | None:
        """Look up the addresses for a query. Return None if the name is not in the mesh and may be forwarded."""
        name = self._name(question)
        if name is None:
            if question.kind in _ADDRESS_TYPES and (key := self.signed.public_match(question.name)):
                is_spared = question.name in self.signed.spared and client in self.host_addresses
                is_kept = question.kind == RdataType.CNAME and self._keeps_alias(question.name)
                return None if is_spared or is_kept else self._of_signed(key)
            if question.kind not in _VERSIONS or "." not in question.name:
                return None
            # musl never appends the search domain to a name of its Compose project such as api.example.com.
            if (name := question.name) not in self._services.own_dotted_names(client):
                return self._find_unsearched(name, client)
            key = None
        elif (key := self.signed.match(name)) in self.signed.public_names:
            # The mesh file defines an external name such as api.example.com, and the client has appended its search
            # domain to it. Return no address, so that the client retries with the plain name. Domain-based policies can
            # match that name.
            return _Lookup([], has_replicas=False, is_down=False)
        entries, source, is_down = self._services.resolve(name, client, signed=(name,) if key else ())
        if key and source == "mesh file":
            return self._of_signed(key)
        if not (entries or source == "project" or self._is_in_domain(question.name)):
            return None
        # A container with its own resolvers may find the name there.
        if source is None and "." not in name and self.may_forward(client):
            return _Lookup([], has_replicas=False, is_down=False, is_unclaimed=True)
        return self._of_entries(entries, is_down=is_down)

    def _find_unsearched(self, name: str, client: IPAddress) -> _Lookup | None:
        """Answer for a dotted name as if the client had tried it in the mesh domain, but only with mesh addresses.

        Any host can add a name for an outside address, and must not make that pass for a domain that a policy allows.
        """
        if not self._services.skips_search(name, client) or self.signed.domain_of(name):
            return None
        if key := self.signed.match(name):
            return self._of_signed(key)
        entries, source, is_down = self._services.resolve(name, client)
        entries = [entry for entry in entries if any(entry.address in network for network in self._mesh())]
        return self._of_entries(entries, is_down=is_down) if entries or source == "project" else None

    def _of_port(self, question: Question) -> Records | None:
        """Return the records of _PORT._PROTOCOL.SERVICE or a parent, or None if no exported Service has that port.

        SERVICE alone has a record for the first port of each pod, because databases find their members that way.
        """
        if not (match := _SRV_NAME.fullmatch(self._name(question) or "")):
            return None
        port_name, protocol, service = match.groups()
        targets = self._directory.exports.targets(service, port_name=port_name, protocol=protocol)
        values = {f"0 1 {port} {name}" for target, port in targets if (name := self._full_name(target))}
        has_records = question.kind == RdataType.SRV and (port_name or not protocol)
        return Records(frozenset(values if has_records else ())) if values else None

    def _of_signed(self, key: str) -> _Lookup:
        target = self.signed.target_of(key)
        if isinstance(target, list):
            return _Lookup(target, has_replicas=False, is_down=False)
        entries = self._services.resolve(target, None).entries if target else []
        return self._of_entries(entries, is_down=not entries)

    def _of_entries(self, entries: list[Entry], *, is_down: bool) -> _Lookup:
        addresses = [address for entry in entries for address in self._directory.addresses(entry)]
        return _Lookup(addresses, has_replicas=len(entries) > 1, is_down=is_down)

    def _reverse_name(self, user: Found, question: Question, client: IPAddress) -> dns.name.Name | None:
        """Return the first of NAME, NAME.HOST and NAME.ID that leads back to the address, and to the fewest others.

        A pod of an exported headless Service has its name in that Service instead.
        """
        peer, entry = user
        exported = entry.kind == "pod" and self._directory.exports.reverse_name(peer, entry.address)
        if exported and (name := self._full_name(exported)):
            return name
        counts: dict[dns.name.Name | None, int] = {}
        for host in ("", self._directory.nickname(peer).partition(".")[0], peer):
            name = self._full_name(f"{entry.name}.{host}")
            lookup = self._find(question._replace(name=text_of(name)), client) if name else None
            if lookup and entry.address in lookup.addresses:
                counts[name] = len(lookup.addresses)
                if not lookup.has_replicas:
                    break
        return min(counts, key=counts.__getitem__) if counts else self._full_name(entry.name)

    def _full_name(self, name: str) -> dns.name.Name | None:
        """Return `name` with the mesh domain appended, or None if the result is too long or otherwise invalid."""
        try:
            return dns.name.from_text(name.rstrip("."), self._domain)
        except (dns.exception.DNSException, UnicodeError):
            return None


def is_common_tld(label: str) -> bool:
    """Return whether a label is never the HOST part of NAME.HOST."""
    return label in _COMMON_TLDS or (len(label) == 2 and label.isalpha())


def _is_single_label(question: Question) -> bool:
    """Return whether this is an A or AAAA query for a single-label name."""
    return question.kind in _VERSIONS and "." not in question.name


def error_response(query: Message, rcode: dns.rcode.Rcode) -> Message:
    """Return a response that has the given response code and no records."""
    response = make_response(query, recursion_available=True)
    response.set_rcode(rcode)
    return response


def _address_of(name: str) -> IPAddress | None:
    """Return the IP address that a reverse lookup name encodes, or None for any other name."""
    try:
        return ip_address(dns.reversename.to_address(dns.name.from_text(name))) if name.endswith(".arpa") else None
    except (dns.exception.DNSException, ValueError):
        return None
