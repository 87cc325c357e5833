"""Implements Kubernetes label selectors. This module does no I/O."""

import re
from collections.abc import Mapping
from functools import lru_cache
from typing import Final, Literal, Self

from msgspec import Struct

from weavemesh.mesh.directory.model import KEY_CHARACTERS_MAX, VALUE_CHARACTERS_MAX, abbreviated

_REQUIREMENT: Final = re.compile(
    r"""\s* (?: (?P<absent>!) \s* )? (?P<key>[\w./-]+) \s*
    (?: (?P<equal>==?|!=) (?P<value>[^,()=!]*) | (?P<among>in|notin) \s* \( (?P<values>[^()]*) \) \s* )? (?:,|$)""",
    re.VERBOSE,
)


class Requirement(Struct, frozen=True, gc=False):
    """A condition on a single label."""

    key: str
    operator: Literal["In", "NotIn", "Exists", "DoesNotExist"]
    values: tuple[str, ...] = ()
    """Sorted values for the operators `In` and `NotIn`. Empty for the other operators."""

    def matches(self, labels: Mapping[str, str]) -> bool:
        """Return whether the labels satisfy the requirement. `NotIn` also matches if the label is absent."""
        match self.operator:
            case "In":
                return labels.get(self.key) in self.values
            case "NotIn":
                return labels.get(self.key) not in self.values
            case "Exists":
                return self.key in labels
            case "DoesNotExist":
                return self.key not in labels

    def __str__(self) -> str:
        match self.operator:
            case "Exists":
                return self.key
            case "DoesNotExist":
                return f"!{self.key}"
        is_single = len(self.values) == 1
        equal, among = ("=", "in") if self.operator == "In" else ("!=", "notin")
        return f"{self.key}{equal}{self.values[0]}" if is_single else f"{self.key} {among} ({', '.join(self.values)})"


class Selector(Struct, frozen=True, gc=False):
    """A label selector. All requirements must match, so an empty selector matches everything."""

    requirements: tuple[Requirement, ...] = ()
    """The requirements, sorted and deduplicated so that equivalent selectors compare equal."""

    @classmethod
    def of(cls, *requirements: Requirement) -> Self:
        """Build a normalized selector from requirements in any order."""
        usable = set(map(_abbreviated, requirements))
        return cls(
            tuple(sorted(usable, key=lambda requirement: (requirement.key, requirement.operator, requirement.values)))
        )

    @classmethod
    @lru_cache(maxsize=4096)
    def parse(cls, text: str) -> Self:
        """Parse a selector in `kubectl -l` syntax; "" selects everything. Raises ValueError for invalid syntax."""
        requirements = []
        position = 0
        while position < len(text):
            parts = _REQUIREMENT.match(text, position)
            if parts is None or (parts["absent"] and (parts["equal"] or parts["among"])):
                raise ValueError(f"{text!r} selects no labels")
            requirements.append(_requirement(parts))
            position = parts.end()
        return cls.of(*requirements)

    def matches(self, labels: Mapping[str, str]) -> bool:
        """Return whether the labels satisfy all requirements."""
        return all(requirement.matches(labels) for requirement in self.requirements)

    def __str__(self) -> str:
        """Return the selector in `kubectl -l` syntax."""
        return ",".join(map(str, self.requirements))


def _abbreviated(requirement: Requirement) -> Requirement:
    """Shorten long keys and values in a requirement, so that they still match the shortened labels in the directory."""
    key = abbreviated(requirement.key, characters_max=KEY_CHARACTERS_MAX)
    values = (abbreviated(value, characters_max=VALUE_CHARACTERS_MAX) for value in requirement.values)
    return Requirement(key, requirement.operator, tuple(sorted(values)))


def _requirement(parts: re.Match[str]) -> Requirement:
    if parts["equal"]:
        return Requirement(parts["key"], "NotIn" if parts["equal"] == "!=" else "In", (parts["value"].strip(),))
    if parts["among"]:
        values = {value.strip() for value in parts["values"].split(",")}
        return Requirement(parts["key"], "In" if parts["among"] == "in" else "NotIn", tuple(sorted(values)))
    return Requirement(parts["key"], "DoesNotExist" if parts["absent"] else "Exists")


EVERYTHING: Final = Selector()
