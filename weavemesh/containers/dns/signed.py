"""Lookups in the `names` and `resolvers` sections of the mesh file. This module does no I/O."""

from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address
from typing import Final, Self

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.base.types import IPAddress
from weavemesh.mesh.directory.names import parents_of, relative

WILDCARD: Final = "*."
"""The prefix of a wildcard name. As in the domain rules of policies, it stands for one or more labels."""


class SignedDns(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The DNS sections of the signed mesh file. All names are in lower case and have no trailing dot."""

    names: Mapping[str, tuple[str, ...]] = {}
    """Maps each DNS name that the mesh file defines to its IP addresses, or to the single name for which it is an
    alias. In the copy that `within` returns, this includes the wildcards.
    """
    wildcard_names: Mapping[str, tuple[str, ...]] = {}
    """The same for the wildcards. They are stored apart from `names`."""
    resolvers: Mapping[str, tuple[str, ...]] = {}
    """Maps each domain to the DNS servers that answer for it. Each server is written as ADDRESS or ADDRESS:PORT."""
    public_names: frozenset[str] = frozenset()
    """The names and wildcards that the mesh file defines outside the mesh domain. Only the copy that `within` returns
    has this set.
    """
    parents: frozenset[str] = frozenset()
    """The parent domains of the other names, also set by `within`."""
    spared: frozenset[str] = frozenset()
    """The names that this host needs to reach the mesh, and that must therefore resolve without it."""
    is_unknown: bool = False
    """True if this host lacks the sections, so that any name may be a private one."""

    def sparing(self, needed: Iterable[str]) -> Self:
        """Return a copy that spares those of the `needed` names that these sections cover."""
        covered = (name for name in needed if self.is_unknown or self.domain_of(name) or self.is_at_or_below_name(name))
        return replace(self, spared=frozenset(covered))

    def within(self, domain: str | None) -> Self:
        """Return a copy of these DNS settings with the mesh domain `domain` stripped from all names.

        The copy lists the names that are outside the mesh domain in `public_names`.
        """
        written = {**self.names, **self.wildcard_names}
        names = {
            relative(name, domain): tuple(relative(target, domain) for target in targets)
            for name, targets in written.items()
        }
        public = frozenset(name for name in written if "." in name and name in names)
        parents = parents_of(names.keys() - public)
        return replace(self, names=names, public_names=public, parents=parents)

    def public_domains(self) -> list[str]:
        """Return the `public_names`, with each wildcard's domain in its place."""
        return sorted({name.removeprefix(WILDCARD) for name in self.public_names})

    def wildcard_domains(self) -> list[str]:
        """Return the domains of the wildcards among the `public_names`."""
        return sorted(name.removeprefix(WILDCARD) for name in self.public_names if name.startswith(WILDCARD))

    def exact_public_names(self) -> list[str]:
        """Return the `public_names` other than the wildcards."""
        return sorted(name for name in self.public_names if not name.startswith(WILDCARD))

    def match(self, name: str) -> str | None:
        """Return the key of `names` that defines a name without the mesh domain, or None."""
        return self._best_match(name, self.names)

    def public_match(self, name: str) -> str | None:
        """Return the one of the `public_names` that defines a name outside the mesh domain, or None."""
        return self._best_match(name, self.public_names)

    def _best_match(self, name: str, keys: Container[str]) -> str | None:
        """Return the exact name, or else the longest wildcard.

        A longer domain under `resolvers` is exempt from a wildcard, as a delegated zone is (RFC 1034 §4.3.3).
        """
        if name in keys:
            return name
        for ending in _endings(name) if self.wildcard_names else ():
            if ending != name and WILDCARD + ending in keys:
                return WILDCARD + ending
            if ending in self.resolvers:
                break
        return None

    def target_of(self, key: str) -> list[IPAddress] | str | None:
        """Resolve a key of `names`, following any aliases within the file.

        Return the IP addresses, or the final name if the file does not define it, such as a pod's name. Return None if
        the aliases form a loop.
        """
        for _ in self.names:
            targets = self.names[key]
            with suppress(ValueError):
                return [*map(ip_address, targets)]
            if (next_key := self.match(targets[0])) is None:
                return targets[0]
            key = next_key
        return None

    def domain_of(self, name: str) -> str | None:
        """Return the longest domain that contains `name` and for which the mesh file lists DNS servers, or None."""
        if name in self.spared:
            return None
        return next((ending for ending in _endings(name) if ending in self.resolvers), None)

    def is_at_or_below_name(self, name: str) -> bool:
        """Return whether `name` is spared, or is at or below one of the `public_names` or a wildcard's domain."""
        public = self.public_names
        return name in self.spared or any(ending in public or WILDCARD + ending in public for ending in _endings(name))


def _endings(name: str) -> Iterator[str]:
    while name:
        yield name
        name = name.partition(".")[2]
