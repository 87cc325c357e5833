"""Parses the YAML mesh file that operators write, and formats it for display. This module does no I/O.

A mesh file has the same format as a file of network policies. A YAML document in it that is not a Kubernetes object may
also contain the sections `routes`, `resolvers` and `names`.
"""

import re
from collections.abc import Collection, Mapping
from difflib import get_close_matches
from functools import cache, partial
from typing import Any, Final, NamedTuple

import msgspec
import yaml

from gossip import PeerName
from weavemesh.access.admin.dns_sections import (
    ENTRIES_MAX,
    parse_name,
    parse_name_or_wildcard,
    parse_servers,
    parse_targets,
    refuse_loop,
)
from weavemesh.access.admin.revision import CONTENT_BYTES_MAX, Content, Gateway, too_large
from weavemesh.base.errors import UserError
from weavemesh.base.types import IPNetwork
from weavemesh.config.routes import check_addition, parse_gateways, parse_network
from weavemesh.containers.dns.signed import WILDCARD, SignedDns
from weavemesh.mesh.directory.names import relative
from weavemesh.policy.formats.file_syntax import Table
from weavemesh.policy.formats.files import PolicyFiles, as_number
from weavemesh.policy.formats.read import Written, named_hosts, selects_hosts
from weavemesh.policy.model import ALL_HOSTS, Policy

_SECTIONS: Final = ("policies", "routes", "resolvers", "names")
_OBJECT_FIELDS: Final = {"kind", "apiVersion", "metadata", "spec", "resources", "bases"}
"""Top-level keys that mark a YAML mapping as a Kubernetes object."""
_UNQUOTED_WILDCARD: Final = re.compile(r"(?:^|[{,])\s*(\*\.[\w.-]+)\s*:")


_EXAMPLES: Final = {
    "routes": "172.20.0.0/24: [host2, host3]",
    "resolvers": "office.lan: [172.20.0.53]",
    "names": "grafana.example.com: grafana",
}
"""Maps each section of the mesh file, other than its policies, to an example entry to show in error messages."""


class _Entry(NamedTuple):
    values: tuple[str, ...]
    place: str
    """The entry's file name and line number, formatted as the prefix of an error message."""

    def error(self, sentence: str, *, remedy: str) -> UserError:
        return UserError(f"{self.place}{sentence}", remedy=remedy)


class MeshFiles(PolicyFiles):
    """Collects the sections of all files that are passed to one `weavemesh apply` command."""

    command = "weavemesh apply"
    is_mesh_file = True
    bytes_max = CONTENT_BYTES_MAX
    too_large = staticmethod(too_large)

    def __init__(self) -> None:
        super().__init__()
        self._routes: dict[IPNetwork, _Entry] = {}
        self._dns: dict[str, dict[str, _Entry]] = {"resolvers": {}, "names": {}}
        self.has_sections = False
        """True if any file passed to `weavemesh apply` has a top-level section, even an empty one."""

    def add(self, text: str, *, name: str) -> None:
        try:
            super().add(text, name=name)
        except UserError as error:
            # YAML reads an unquoted asterisk as the start of an alias, and its own message does not say so.
            if isinstance(cause := error.__cause__, yaml.MarkedYAMLError):
                index = cause.problem_mark.line
                if match := _UNQUOTED_WILDCARD.search("".join(text.split("\n", index + 1)[index : index + 1])):
                    raise self.error("YAML needs quotes around a wildcard", f'write "{match[1]}"', index + 1) from error
            raise

    def gateway_names(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(name for route in self._routes.values() for name in route.values))

    def host_names(self) -> tuple[str, ...]:
        """Return the names that the policies have after `host:`."""
        return tuple(dict.fromkeys(name for policy, _ in self.policies for name in _host_names(policy)))

    def content(self, *, peers: Mapping[str, str | None], before: Content, mesh: list[IPNetwork]) -> Content:
        """Return the parsed content, with the name of each gateway, and of each host in a policy, resolved to an ID.

        If a name matches no host, or several hosts, its ID is taken from `before`, the previous content. Raises
        UserError if a route is invalid or a name cannot be resolved.
        """
        known = {gateway.name: gateway.peer for gateways in before.routes.values() for gateway in gateways}
        known |= host_ids(before)
        # An ID stays an ID, even if its host is gone and another has taken it as a name.
        known |= {name: PeerName(peer) for name, peer in peers.items() if peer and known.get(name) != name}
        for network, route in self._routes.items():
            try:
                check_addition(network, routes=(), mesh=mesh)
            except UserError as error:
                raise route.error(error.sentence, remedy=error.remedy) from error
            for name in (name for name in route.values if name not in known):
                raise route.error(
                    f"no host of the mesh is called {name!r}, or several are",
                    remedy="use a name or an ID from `weavemesh status peers`",
                )
        by_name = {written.policy.name: _with_host_ids(written, known) for written in self.policies}
        dns = self._signed_dns()
        return Content(
            policies={name: document for name, document in by_name.items() if not selects_hosts(document)},
            host_policies={name: document for name, document in by_name.items() if selects_hosts(document)},
            routes={
                str(network): tuple(Gateway(name, known[name]) for name in route.values)
                for network, route in self._routes.items()
            },
            resolvers=dns.resolvers,
            names=dns.names,
            wildcard_names=dns.wildcard_names,
        )

    def check_dns(self, *, domain: str | None, hosts: Collection[str]) -> None:
        """Validate the `resolvers` and `names` sections against the mesh's DNS domain and the addresses of its hosts.

        Raises UserError, with the line number, if an entry conflicts with the domain, is a duplicate or forms a loop.
        """
        for name, entry in self._dns["resolvers"].items():
            if domain and f".{name}".endswith(f".{domain}"):
                raise entry.error(f"{name} belongs to the mesh's own domain", remedy="use `names`, or another domain")
            try:
                refuse_loop(entry.values, hosts=hosts)
            except UserError as error:
                raise entry.error(error.sentence, remedy=error.remedy) from error
        signed = self._signed_dns().within(domain)
        for name, entry in self._dns["names"].items():
            if name == f"{WILDCARD}{domain}":
                remedy = f"add a label, as in *.apps.{domain}"
                raise entry.error(f"{name} would hide all containers and hosts", remedy=remedy)
            if (short := relative(name, domain)) != name and short in self._dns["names"]:
                raise entry.error(f"`names` has {short} twice, also as {name}", remedy="remove one of them")
            if signed.target_of(short) is None:
                remedy = "point one of these names to an address; a container's own name needs no entry"
                raise entry.error(f"the name {name} leads to a cycle of names", remedy=remedy)

    def _signed_dns(self) -> SignedDns:
        names = self._dns["names"].items()
        return SignedDns(
            names={name: entry.values for name, entry in names if not name.startswith(WILDCARD)},
            wildcard_names={name: entry.values for name, entry in names if name.startswith(WILDCARD)},
            resolvers={name: entry.values for name, entry in self._dns["resolvers"].items()},
        )

    def take_sections(self, table: Table) -> Table:
        if table.keys() & _OBJECT_FIELDS:
            for name in (name for name in _EXAMPLES if name in table):
                raise self.error(
                    f"`{name}` is inside a Kubernetes object", "put a line with --- before it", table.lines.get(name)
                )
            return table
        self.has_sections = True
        self.check_keys(table)
        for name in (name for name in table if name not in _SECTIONS):
            suggestions = get_close_matches(name.lower(), _SECTIONS, 1)
            remedy = f"write `{suggestions[0]}`" if suggestions else "indent it below one of the sections, or remove it"
            raise self.error(f"there is no section {name!r}", remedy, table.lines.get(name))
        for section, example in _EXAMPLES.items():
            entries = table.get(section) or Table()
            if not isinstance(entries, Table):
                remedy = f"write each entry like `{example}`, without a dash before it"
                raise self.error(f"`{section}` is not a mapping", remedy, table.lines.get(section))
            add = self._add_route if section == "routes" else partial(self._add_dns, section)
            for key, values in self.plain(entries).items():
                add(key, values, line=entries.lines.get(key))
        return table.only("policies") if table.get("policies") is not None else Table()

    def _add_dns(self, section: str, text: str, written: object, *, line: int | None) -> None:
        entries = self._dns[section]
        try:
            if section == "names":
                name, values = parse_name_or_wildcard(text), parse_targets(written)
            else:
                name, values = parse_name(text), parse_servers(written)
        except UserError as error:
            raise self.error(f"`{section}`, {text}: {error.sentence}", error.remedy, line) from error
        if entries.setdefault(name, _Entry(values, self.error("", "", line).sentence)).values != values:
            raise self.error(f"`{section}` has {name} twice", "remove one of them", line)
        self._check_limits(line)

    def _check_limits(self, line: int | None) -> None:
        dns = self._signed_dns()
        remedy = "serve the others from your own DNS server, and list it under `resolvers`"
        if len(dns.names) > ENTRIES_MAX["names"]:
            raise self.error(f"`names` has more than {ENTRIES_MAX['names']} entries", remedy, line)
        if len(dns.resolvers) + len(dns.wildcard_names) > ENTRIES_MAX["resolvers"]:
            subject = "`resolvers` and the wildcards of `names` have" if dns.wildcard_names else "`resolvers` has"
            raise self.error(f"{subject} more than {ENTRIES_MAX['resolvers']} entries", remedy, line)

    def _add_route(self, text: str, gateways: object, *, line: int | None) -> None:
        names: list[Any] = gateways if isinstance(gateways, list) else [gateways]
        try:
            network = parse_network(text)
            if not all(isinstance(name, str) for name in names):
                raise UserError(
                    f"the route to {network} has no list of gateways", remedy="write it like [host2, host3]"
                )
            route = _Entry(parse_gateways(names), place=self.error("", "", line).sentence)
            if network not in self._routes or self._routes[network].values != route.values:
                check_addition(network, routes=self._routes, mesh=())
        except UserError as error:
            raise self.error(error.sentence, error.remedy, line) from error
        self._routes[network] = route


def _host_names(policy: Policy) -> list[str]:
    return [host.name for host in policy.named_hosts if host.name != ALL_HOSTS]


def _with_host_ids(written: Written, known: Mapping[str, PeerName]) -> dict[str, Any]:
    """Return a policy with the IDs of the hosts that it names. Raises UserError if a name is not in `known`.

    A section of their own would be reported as unsupported by older Kubernetes nodes, which ignore these policies.
    """
    policy, document = written
    names = _host_names(policy)
    for name in (name for name in names if name not in known):
        raise UserError(
            f"the policy {policy.name} has host:{name}, but no host of the mesh is called {name!r}, or several are",
            remedy="use a name or an ID from `weavemesh status peers`; a host must join before a policy can name it",
        )
    return {**document, "hosts": {name: known[name] for name in names}} if names else dict(document)


def host_ids(content: Content) -> dict[str, PeerName]:
    """Return the ID that was signed with each name that the policies have after `host:`."""
    documents = (document for document in content.all_policies.values() if "hosts" in document)
    hosts = (host for document in documents for host in named_hosts(document))
    return {host.name: PeerName(host.peer) for host in hosts if host.peer}


def as_text(content: Content) -> str:
    """Format the content as a YAML file that `weavemesh apply` accepts.

    Policies come first, so that the other sections are easy to remove.
    """
    objects = [document for document in content.policies.values() if "kind" in document]
    documents = content.all_policies.items()
    short = {name: document["policies"][name] for name, document in documents if "kind" not in document}
    text = "".join(f"{_yaml(document)}---\n" for document in objects)
    text += "policies:\n" if short else "policies: {}\n"
    text += "".join(_yaml({"policies": {name: policy}}).removeprefix("policies:\n") for name, policy in short.items())
    text += "".join(f"# host:{name} is {peer}\n" for name, peer in host_ids(content).items() if name != peer)
    text += "routes:\n" if content.routes else ""
    for network, gateways in content.routes.items():
        line = _yaml({network: [gateway.name for gateway in gateways]}).rstrip()
        text += f"  {line}  # {', '.join(gateway.peer for gateway in gateways)}\n"
    for section, entries in (("resolvers", content.resolvers), ("names", content.all_names)):
        text += _yaml({section: {name: list(values) for name, values in entries.items()}}) if entries else ""
    return text


def changes(before: Content, after: Content) -> dict[str, str]:
    """Compare two versions of the mesh file, and map the name of each policy, route and DNS entry to "created",
    "configured", "unchanged" or "deleted", as `kubectl apply` does.
    """
    old, new = _entries(before), _entries(after)
    kept = {
        name: "created" if name not in old else "unchanged" if old[name] == new[name] else "configured" for name in new
    }
    return kept | {name: "deleted" for name in old if name not in new}


def _entries(content: Content) -> dict[str, object]:
    sections: dict[str, Mapping[str, object]] = {
        "policy": content.all_policies,
        "route": content.routes,
        "resolver": content.resolvers,
        "name": content.all_names,
    }
    return {f"{kind}/{name}": entry for kind, entries in sections.items() for name, entry in entries.items()}


class _Dumper(getattr(yaml, "CSafeDumper", yaml.SafeDumper)):  # type: ignore[misc]
    def resolve(self, kind: type, value: Any, implicit: Any) -> Any:
        """Make PyYAML quote texts such as 089 and 1e3, which `apply` can read as numbers."""
        is_number = kind is yaml.ScalarNode and implicit[0] and not value[:1].isalpha() and as_number(value) != value
        return "tag:yaml.org,2002:int" if is_number else super().resolve(kind, value, implicit)


def _yaml(document: Mapping[str, Any]) -> str:
    return _dumped(msgspec.json.encode(document))


@cache
def _dumped(content: bytes) -> str:
    """Convert JSON to YAML. The result is cached, because the two sides of a diff share nearly all entries."""
    document = msgspec.json.decode(content)
    return str(yaml.dump(document, Dumper=_Dumper, sort_keys=False, default_flow_style=None, width=10_000))
