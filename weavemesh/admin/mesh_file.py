"""Reads the mesh file as operators write it, and prints it again. Pure.

A mesh file is a policy file whose short form may also have the section `routes`.
"""

from collections.abc import Mapping
from difflib import get_close_matches
from typing import Any, Final, NamedTuple

import yaml

from gossip import PeerName
from weavemesh.admin.revision import Content, Gateway
from weavemesh.base.errors import UserError
from weavemesh.base.types import IPNetwork
from weavemesh.config.routes import check_addition, parse_gateways, parse_network
from weavemesh.policy.formats.file_syntax import Table
from weavemesh.policy.formats.files import PolicyFiles
from weavemesh.policy.formats.read import read, split

_SECTIONS: Final = Content.__struct_fields__
_OBJECT_FIELDS: Final = {"kind", "apiVersion", "metadata", "spec", "resources", "bases"}
"""A table with one of these fields is meant as an object of Kubernetes."""


class _Route(NamedTuple):
    gateways: tuple[str, ...]
    place: str
    """The file and the line, as the beginning of an error message."""

    def error(self, sentence: str, *, remedy: str) -> UserError:
        return UserError(f"{self.place}{sentence}", remedy=remedy)


class MeshFiles(PolicyFiles):
    """The policies and routes of one `weavemesh apply`."""

    command = "weavemesh apply"

    def __init__(self) -> None:
        super().__init__()
        self._routes: dict[IPNetwork, _Route] = {}
        self.has_sections = False
        """Whether a file has `policies` or `routes`, even if they are empty."""

    def gateway_names(self) -> tuple[str, ...]:
        return tuple(dict.fromkeys(name for route in self._routes.values() for name in route.gateways))

    def content(self, *, peers: Mapping[str, str | None], before: Content, mesh: list[IPNetwork]) -> Content:
        """Return the content with the ID of each gateway. Raises UserError with the line of a wrong route.

        A name that no host has now, or that several have, keeps the ID that it had `before`.
        """
        known = {gateway.name: gateway.peer for gateways in before.routes.values() for gateway in gateways}
        known |= {name: PeerName(peer) for name, peer in peers.items() if peer}
        for network, route in self._routes.items():
            try:
                check_addition(network, routes=(), mesh=mesh)
            except UserError as error:
                raise route.error(error.sentence, remedy=error.remedy) from error
            for name in (name for name in route.gateways if name not in known):
                raise route.error(
                    f"no host of the mesh is called {name!r}, or several are",
                    remedy="use a name or an ID from `weavemesh status peers`",
                )
        documents = (dict(single) for several in self.documents for single in split(several))
        return Content(
            policies={read(document, is_local=True)[0].name: document for document in documents},
            routes={
                str(network): tuple(Gateway(name, known[name]) for name in route.gateways)
                for network, route in self._routes.items()
            },
        )

    def take_sections(self, table: Table) -> Table:
        if table.keys() & _OBJECT_FIELDS:
            if "routes" in table:
                raise self.error(
                    "`routes` is inside an object", "put a line with --- before it", table.lines.get("routes")
                )
            return table
        self.has_sections = True
        self.check_keys(table)
        for name in (name for name in table if name not in _SECTIONS):
            near = get_close_matches(name.lower(), _SECTIONS, 1)
            remedy = f"write `{near[0]}`" if near else "indent it below `policies` or `routes`, or remove it"
            raise self.error(f"there is no section {name!r}", remedy, table.lines.get(name))
        routes = table.get("routes") or Table()
        if not isinstance(routes, Table):
            remedy = "write each route like `172.20.0.0/24: [host2, host3]`, without a dash before it"
            raise self.error("`routes` is not a table of networks", remedy, table.lines.get("routes"))
        for network, gateways in self.plain(routes).items():
            self._add_route(network, gateways, line=routes.lines.get(network))
        return table.only("policies") if table.get("policies") is not None else Table()

    def _add_route(self, text: str, gateways: object, *, line: int | None) -> None:
        names: list[Any] = gateways if isinstance(gateways, list) else [gateways]
        try:
            network = parse_network(text)
            if not all(isinstance(name, str) for name in names):
                raise UserError(
                    f"the route to {network} has no list of gateways", remedy="write it like [host2, host3]"
                )
            route = _Route(parse_gateways(names), place=self.error("", "", line).sentence)
            if network not in self._routes or self._routes[network].gateways != route.gateways:
                check_addition(network, routes=self._routes, mesh=())
        except UserError as error:
            raise self.error(error.sentence, error.remedy, line) from error
        self._routes[network] = route


def as_text(content: Content) -> str:
    """Return the content as a file that `apply` accepts. The routes come last, so that they are easy to cut off."""
    objects = [document for document in content.policies.values() if "kind" in document]
    short = {name: document["policies"][name] for name, document in content.policies.items() if "kind" not in document}
    text = "---\n".join(map(_yaml, (*objects, {"policies": short})))
    text += "routes:\n" if content.routes else ""
    for network, gateways in content.routes.items():
        line = _yaml({network: [gateway.name for gateway in gateways]}).rstrip()
        text += f"  {line}  # {', '.join(gateway.peer for gateway in gateways)}\n"
    return text


def changes(before: Content, after: Content) -> dict[str, str]:
    """Return what happens to each policy and route, in the words of kubectl."""
    old, new = _entries(before), _entries(after)
    kept = {
        name: "created" if name not in old else "unchanged" if old[name] == new[name] else "configured" for name in new
    }
    return kept | {name: "deleted" for name in old if name not in new}


def _entries(content: Content) -> dict[str, object]:
    policies = {f"policy/{name}": document for name, document in content.policies.items()}
    return {**policies, **{f"route/{network}": gateways for network, gateways in content.routes.items()}}


def _yaml(document: Mapping[str, Any]) -> str:
    return str(yaml.safe_dump(document, sort_keys=False, default_flow_style=None, width=10_000))
