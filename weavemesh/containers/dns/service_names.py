"""Resolves the service names and aliases of containers. The result depends on which client is asking.

Names in a client's own Compose project never resolve to anything outside the project.

Services of other projects must not shadow the names that the DNS server of the client's engine resolves. Because of its
search domain, a client queries `db.mesh.internal` before `db`. If the engine knows the name `db`, the agent therefore
returns no address for `db.mesh.internal`, and the client goes on to ask the engine for `db`.
"""

import re
import time
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

from weavemesh.base.types import IPAddress
from weavemesh.containers.description.publish import from_labels
from weavemesh.mesh.directory.model import OWN_RESOLVERS_LABEL, Description, Entry
from weavemesh.mesh.directory.names import Source, is_export
from weavemesh.mesh.directory.service import Directory

DESCRIPTION_S: Final = 2.0
"""Maximum time that a query waits for the description of its client. musl retries a query after 2.5 s."""
UNDESCRIBED_S: Final = 15.0
"""Time after which the queries of a container no longer wait for its labels, which may never arrive."""
RESTORED_S: Final = 5.0
"""How long after the agent's start the queries of a project wait for its names, which not every engine can list."""
_UNKNOWN: Final = Description("", has_resolver=True)
"""Stands for a container whose engine has not even been named, and may therefore resolve any name."""
PUBLIC_DOMAIN: Final = re.compile(
    r"[^.]+\.((?!db|ui)[a-z]{2}|app|biz|cloud|com|dev|edu|gov|info|net|online|org|site|tech|xyz)", re.IGNORECASE
)
"""Matches a name directly below a country's or a common top-level domain, unlike basket.api or laravel.test."""


class Resolution(NamedTuple):
    """The result of resolving a name for a particular client."""

    entries: list[Entry]
    source: Source | None = None
    """The kind of name that won, or None if nothing has the name. The caller resolves names of the mesh file."""
    is_down: bool = False
    """True if no container in the client's Compose project currently has the name, either in the mesh or on one of the
    client's bridges.
    """


class ServiceNames:
    """Resolves the names of Compose services and the aliases of containers, from the description of the client."""

    def __init__(self, directory: Directory) -> None:
        self._directory = directory
        self.local: Mapping[IPAddress, Entry] = {}
        """All containers and pods on this host."""
        self._clients: Mapping[IPAddress | None, Description] = {}
        self._undescribed_since: Mapping[IPAddress, float] = {}
        self._projects: Mapping[str, Collection[str]] = {}
        """The projects on this host that use each alias. The empty name stands for containers without a project."""
        self._dotted: Mapping[str, Collection[str]] = {}
        """The aliases with a dot that each project uses on this host."""
        self._restored_until = time.monotonic() + RESTORED_S
        self._index_containers()
        directory.own_changed.watch(self._index_containers)

    def awaits_labels(self, address: IPAddress) -> bool:
        """Return whether `address` belongs to a container that has just started, and whose labels are not known yet."""
        since = self._undescribed_since.get(address)
        return since is not None and time.monotonic() < since + UNDESCRIBED_S

    def awaits(self, address: IPAddress) -> bool:
        """Return whether the meaning of mesh names for the client at `address` is not known yet."""
        if address in self._undescribed_since:
            return self.awaits_labels(address)
        client = self._clients.get(address)
        if client is None or client.neighbors is not None:
            return False
        return client.has_resolver or bool(client.id and client.project and time.monotonic() < self._restored_until)

    async def wait(self, address: IPAddress) -> None:
        """Wait briefly for the description of the container at `address`."""
        await self._directory.own_changed.wait_until(lambda: not self.awaits(address), timeout_s=DESCRIPTION_S)

    def has_own_resolvers(self, address: IPAddress) -> bool:
        """Return whether the engine of the container at `address` asks other resolvers for the names that we refuse."""
        client = self._clients.get(address)
        return client is not None and client.has_resolver and OWN_RESOLVERS_LABEL in self.local[address].labels

    def own_dotted_names(self, address: IPAddress) -> Collection[str]:
        """Return the names with a dot that belong to the client's project, and on which other hosts have no influence.

        These are the services in its labels, and the aliases on this host, unless its engine resolves those.
        """
        if (client := self._clients.get(address)) is None:
            return ()
        aliases = () if client.has_resolver else self._dotted.get(client.project, ())
        return [*aliases, *(name for name in client.declared if "." in name)]

    def skips_search(self, name: str, address: IPAddress) -> bool:
        """Return whether the container at `address` may mean a mesh name by `name`, without trying the mesh domain.

        Without `ndots:2`, which a network plugin cannot always set, glibc first sends `web.host1` to the internet, and
        musl tries nothing else. musl does the same to `db.shop.svc` even with that option.
        """
        if (client := self._clients.get(address)) is None:
            return False
        return is_export(name) or (
            name.count(".") == 1 and not client.searches_dotted_names and not PUBLIC_DOMAIN.fullmatch(name)
        )

    def searches_past(self, name: str, address: IPAddress, *, domain: str) -> bool:
        """Return whether the container at `address` tries `name` in `domain`, although it means something else.

        That is a stopped service of its project, or a container that only its engine's DNS server knows.
        """
        client = self._clients.get(address)
        if client is None or domain not in client.search:
            return False
        entries, source, _ = self.resolve(name, address)
        return source is not None and not entries

    def resolve(self, name: str, address: IPAddress | None, *, signed: Collection[str] = ()) -> Resolution:
        """Resolve a name as seen by the client at `address`, if any. `signed` has the names of the mesh file."""
        client = self._clients.get(address)
        for source in self._directory.lookup.order(name):
            match source:
                case "project":
                    if client and client.project and (own := self.in_project(name, client.project)) is not None:
                        is_private = _engine_resolves(name, client, is_sibling=True)
                        # On a bridge that both share, SERVICE.NETWORK means the address on that bridge.
                        own = [] if client.neighbors and is_private and f".{client.project}_" in name else own
                        return Resolution(own, source, is_down=not (own or is_private))
                case "mesh file" if name in signed:
                    return Resolution([], source)
                case "bridge" if client and _engine_resolves(name, client):
                    return Resolution([], source)
                case "service" if entries := self._of_other_projects(name, address):
                    return Resolution(entries, source)
                case _ if entries := self._directory.lookup.resolve_as(source, name):
                    return Resolution(entries, source)
        return Resolution([])

    def in_project(self, name: str, project: str) -> list[Entry] | None:
        """Return the replicas that have this name in a Compose project, or None if the name does not belong to the
        project.
        """
        if replicas := self._directory.resolve_service(name, project=project):
            return replicas
        if self._directory.lookup.is_name_of(name, project=project):
            return []
        service, _, host = name.rpartition(".")
        if service and self._directory.is_host(host) and self._directory.lookup.is_name_of(service, project=project):
            # The name has the form SERVICE.HOST, but the project has no such replica. `db.host2` may still resolve to a
            # container named db on host2, but not to another project's service.
            return self._directory.resolve(name)
        if service and host.startswith(f"{project}_"):
            # The name has the engines' form SERVICE.NETWORK or CONTAINER.NETWORK, with a network of the project.
            return self.in_project(service, project) or (
                self._directory.resolve(service) if service.startswith(f"{project}-") else None
            )
        return None

    def _of_other_projects(self, name: str, address: IPAddress | None) -> list[Entry]:
        resolve, client = self._directory.resolve_service, self._clients.get(address)
        # A mail server often has its domain as its hostname. As under plain Compose, only its own project sees that.
        if address and PUBLIC_DOMAIN.fullmatch(name) and not self._directory.is_host(name.rpartition(".")[2]):
            return resolve(name, project="")
        # The client's own project may have a stopped service of this name, so only PROJECT-SERVICE is safe.
        if client and client.neighbors is None and (client.project or address in self._undescribed_since):
            in_full = (resolve(name[at + 1 :], project=name[:at]) for at, sign in enumerate(name) if sign == "-")
            return resolve(name, project="") or next(filter(None, in_full), [])
        # Prefer the Compose projects that have a container with this alias on this host, as an engine's own DNS server
        # would. Include their replicas on other hosts.
        local = [
            replica
            for project in (self._projects.get(name, ()) if client else ())
            for replica in resolve(name, project=project, host=None if project else self._directory.own_name)
        ]
        return local or resolve(name)

    def _index_containers(self) -> None:
        self.local = {pod.address: pod for pod in self._directory.pods().values()}
        self._undescribed_since = {
            address: self._undescribed_since.get(address, time.monotonic())
            for address, pod in self.local.items()
            if pod.kind == "container" and not pod.is_described
        }
        self._clients = {
            address: client
            for address, pod in self.local.items()
            if (client := pod.description or (_UNKNOWN if address in self._undescribed_since else from_labels(pod)))
        }
        projects: dict[str, set[str]] = {}
        dotted: dict[str, set[str]] = {}
        for client in self._clients.values():
            for alias in client.aliases:
                projects.setdefault(alias, set()).add(client.project)
                if "." in alias:
                    dotted.setdefault(client.project, set()).add(alias)
        self._projects, self._dotted = projects, dotted


def _engine_resolves(name: str, client: Description, *, is_sibling: bool = False) -> bool:
    """Return whether the client's engine may resolve a name. With `is_sibling`, only its own project counts."""
    if client.neighbors is None:
        return client.has_resolver
    return any(name in names for names in (client.neighbors.siblings if is_sibling else client.neighbors.names))
