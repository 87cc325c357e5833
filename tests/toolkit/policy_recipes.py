"""The policies in the guide, and the connections that each one allows and denies."""

from collections.abc import Mapping
from typing import Any, Final

import yaml
from msgspec import Struct

from tests.toolkit.pages import blocks

PAGE: Final = "docs/guides/network-policy.md"


class Recipe(Struct, frozen=True):
    """One file of the guide."""

    heading: str
    document: Mapping[str, Any]

    @property
    def is_for_kubernetes(self) -> bool:
        return "kind" in self.document

    def __str__(self) -> str:
        return f"{self.heading}, {self.document.get('kind', 'short form')}"


def recipes() -> list[Recipe]:
    """The files of the guide, except those that need hosts, pods or nodes. `tests/guides/elsewhere.py` has these."""
    elsewhere = ("Admit a host", "Between pods and containers", "Nodes", "Protect the hosts")
    files = (block for block in blocks(PAGE) if block.language == "yaml" and block.heading not in elsewhere)
    return [Recipe(block.heading, yaml.safe_load(block.text)) for block in files]


PODS: Final[Mapping[str, tuple[str, Mapping[str, str]]]] = {
    "web": ("shop", {"app": "web", "project": "shop"}),
    "db": ("shop", {"app": "db", "project": "shop"}),
    "payment": ("shop", {"app": "payment"}),
    "tool": ("lab", {"app": "tool"}),
    "prometheus": ("monitoring", {"app": "prometheus"}),
    "dns": ("kube-system", {"k8s-app": "kube-dns"}),
}
"""Namespace and labels."""
OUTSIDE: Final = {
    "backup": "198.51.100.7",
    "partner": "198.51.100.9",
    "internet": "203.0.113.9",
    "link-local": "169.254.7.7",
    "tailnet": "100.64.0.7",
}

ALLOWED: Final[Mapping[str, tuple[str, ...]]] = {
    "Default deny": ("web → internet tcp/443",),
    "One namespace": ("web → db tcp/5432", "db → web icmp", "db → tool tcp/80"),
    "A database": ("web → db tcp/5432", "backup → db tcp/5432", "tool → web tcp/80", "db → tool tcp/80"),
    "Only DNS and the same namespace": (
        *("web → db tcp/5432", "web → dns udp/53", "web → internet tcp/53"),
        *("tool → web tcp/80", "tool → internet tcp/443"),
    ),
    "Only the internet": ("tool → internet tcp/443", "web → link-local tcp/80", "web → tailnet tcp/80"),
    "Two domains": ("web → payment tcp/80", "web → internet tcp/443"),
    "A baseline for a cluster": ("prometheus → db tcp/9187", "web → dns udp/53", "internet → web tcp/80"),
    "Policies without Kubernetes": ("web → db tcp/5432", "partner → db tcp/5500", "partner → db udp/53"),
}
DENIED: Final[Mapping[str, tuple[str, ...]]] = {
    "Default deny": ("web → db tcp/5432", "tool → db tcp/5432", "internet → db tcp/5432", "web → db icmp"),
    "One namespace": ("tool → db tcp/5432", "internet → db tcp/5432"),
    "A database": (
        *("web → db tcp/22", "web → db udp/5432", "web → db icmp"),
        *("tool → db tcp/5432", "partner → db tcp/5432"),
    ),
    "Only DNS and the same namespace": ("web → tool tcp/80", "web → internet tcp/443", "web → internet icmp"),
    "Only the internet": ("tool → db tcp/5432", "tool → link-local tcp/80", "tool → tailnet tcp/80"),
    "Two domains": ("payment → internet tcp/443", "payment → db tcp/5432", "payment → internet udp/53"),
    "A baseline for a cluster": ("web → db tcp/5432", "tool → db tcp/5432", "dns → web tcp/80"),
    "Policies without Kubernetes": (
        *("tool → db tcp/5432", "backup → db tcp/5500", "partner → db tcp/6000"),
        *("db → web tcp/80", "db → internet udp/53"),
    ),
}
