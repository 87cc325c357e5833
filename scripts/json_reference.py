"""Generates docs/reference/json.md from the types that commands print, and from the docstrings of their fields."""

import ast
import inspect
import re
import sys
from collections.abc import Iterator, Mapping
from functools import cache
from itertools import pairwise
from typing import Any

from msgspec import Struct
from msgspec import inspect as types

from weavemesh.access.admin.requests import Shown, Spread, Trusted
from weavemesh.access.devices.requests import AddedDevice, DeviceStatus
from weavemesh.access.invitations.requests import Invited
from weavemesh.access.kubelets.requests import ForwardedKubelet
from weavemesh.access.nodes.requests import TunnelledNode
from weavemesh.access.routes.requests import RouteStatus
from weavemesh.base.problem import Problem
from weavemesh.base.request import Changed
from weavemesh.config.options import OptionValue
from weavemesh.containers.compose.results import PreparedProject, ProjectPolicies
from weavemesh.containers.ipam.requests import Holder
from weavemesh.containers.multicast.requests import Groups, MulticastStatus
from weavemesh.containers.pods.requests import Exposed, PodStatus
from weavemesh.mesh.directory.requests import NameStatus
from weavemesh.operations.check.requests import CheckReport
from weavemesh.operations.flows.requests import Flow
from weavemesh.operations.mirror.requests import MirrorStatus
from weavemesh.operations.status import report
from weavemesh.operations.status.kernel import MissingFeature
from weavemesh.operations.status.place_pairs import PlacesStatus
from weavemesh.policy.requests import Applied, Denial, PolicySummary

INTRODUCTION = """\
# JSON

With `--json`, a command prints one JSON value. A command that follows events prints one line for each event. Later
releases [add fields](compatibility.md), so ignore those that you do not know. Sentences may change.

If a command fails, it prints the reason as text to standard error, and its [exit status](commands.md) is not 0.
`status` and `check` print their JSON also when they find problems and exit with 1.

The suffixes `_s`, `_ms` and `_bytes` give a field's unit. A peer's *name*, as in `peer`, is its host's ID, and
`nickname` is the host's display name. Names and sentences may come from other hosts, so treat them as untrusted input.

## Commands

| command | prints |
|---|---|
"""
OTHER_HOSTS = """
## Other hosts

With `--on`, and with `kubectl weavemesh`, a command prints one line for each host or event.
Each is a [HostAnswer](#hostanswer) or a [HostError](#hosterror). Only `status places` prints one object for all
hosts.

## Objects
"""


class Status(report.StatusReport, frozen=True, kw_only=True):
    """The state of this host and of the mesh. `ok` decides the exit status."""

    mirrors: tuple[MirrorStatus, ...]
    multicast: MulticastStatus
    missing_kernel_features: tuple[MissingFeature, ...]
    kubelets: tuple[ForwardedKubelet, ...]
    """Empty outside Kubernetes."""
    node_addresses: tuple[TunnelledNode, ...]
    """Empty without `--node-network`."""


class Attached(Struct):
    """The addresses of the new interface, IPv4 first."""

    addresses: tuple[str, ...]


class Explanation(Struct):
    """The help for the code of a problem. Its key is the code."""

    meaning: str
    cause: str
    """How to find the cause."""
    remedy: str


class Fingerprint(Struct):
    """Identifies a cluster secret, and does not reveal it."""

    fingerprint: str


class Secret(Struct):
    """A new cluster secret."""

    secret: str


class Version(Struct):
    """The versions of this program, not those of the running agent."""

    version: str
    python: str


class HostAnswer(Struct):
    """What the command has printed for one host."""

    host: str
    answer: Any
    """As in the [table of commands](#commands)."""


class HostError(Struct):
    """Why one host has not answered."""

    host: str
    error: Problem


_CHANGING = (
    "admin forget", "admin trust",
    "cni install", "cni uninstall", "connect", "detach", "device remove", "device set", "dns add", "dns remove", "down",
    "expel", "forget", "hide", "invite --revoke",
    "ipam release", "ipam yield", "mirror POD", "policy delete", "reset", "rmpeer", "rotate-key", "secret --write",
    "route add", "route remove", "secret rotate", "set --mtu N", "stop", "uninstall", "up",
)  # fmt: skip
OUTPUTS: Mapping[str, Any] = {
    **dict.fromkeys(("admin create", "admin show"), Trusted),
    "apply": Spread,
    "apply --show": Shown,
    "attach": Attached,
    "check": CheckReport,
    "compose": PreparedProject,
    "compose --policies": ProjectPolicies,
    "device add": AddedDevice,
    "device list": list[DeviceStatus],
    "dns list": list[NameStatus],
    "dns-args": list[str],
    "expose": Exposed,
    "flows": list[Flow],
    "flows --follow": Flow,
    "help": dict[str, Explanation],
    **dict.fromkeys(("ipam allocate", "ipam claim", "ipam lookup"), Holder),
    "invite": Invited,
    "mirror": list[MirrorStatus],
    "netcheck": list[str],
    "policy apply": Applied,
    "policy list": list[PolicySummary],
    "policy watch": Denial,
    "ps": list[PodStatus],
    "ps --all": list[NameStatus],
    "route list": list[RouteStatus],
    "secret": Secret,
    "secret fingerprint": Fingerprint,
    "set": list[OptionValue],
    "status": Status,
    "status connections": list[report.ConnectionStatus],
    "status ipam": report.IpamStatus,
    "status multicast": Groups,
    "status peers": list[report.PeerStatus],
    "status places": PlacesStatus,
    "status pods": list[PodStatus],
    "status targets": list[report.TargetStatus],
    "version": Version,
    "why": list[str],
    **dict.fromkeys(_CHANGING, Changed),
}
"""The type that each command prints. A word in capitals stands for any argument."""
LINE_BY_LINE = ("flows --follow", "policy watch")

_SIMPLE = {
    types.AnyType: "any",
    types.BoolType: "boolean",
    types.FloatType: "number",
    types.IntType: "integer",
    types.NoneType: "null",
    types.StrType: "string",
}
_CONSTANTS = {"None": "`null`", "True": "`true`", "False": "`false`"}


def json_page() -> str:
    """A table of the commands, and one for each object."""
    objects: dict[str, types.StructType] = {}
    commands: dict[str, list[str]] = {}
    for command, kind in sorted(OUTPUTS.items()):
        shape = _shape(types.type_info(kind), objects)
        commands.setdefault(f"a line for each {shape}" if command in LINE_BY_LINE else shape, []).append(f"`{command}`")
    for kind in (HostAnswer, HostError):
        _shape(types.type_info(kind), objects)
    rows = "".join(f"| {', '.join(names)} | {shape} |\n" for shape, names in commands.items())
    return INTRODUCTION + rows + OTHER_HOSTS + "".join(_section(objects[name]) for name in sorted(objects))


def _shape(kind: types.Type, objects: dict[str, types.StructType]) -> str:
    """A type in words. It adds the objects in it to `objects`."""
    match kind:
        case types.StructType(cls=struct):
            if struct.__name__ not in objects:
                objects[struct.__name__] = kind
                for field in kind.fields:
                    _shape(field.type, objects)
            assert objects[struct.__name__].cls is struct, f"two objects are called {struct.__name__}"
            return f"[{struct.__name__}](#{struct.__name__.lower()})"
        case types.UnionType(types=alternatives):
            return " or ".join(_shape(alternative, objects) for alternative in alternatives)
        case types.LiteralType(values=values):
            return " or ".join(f'`"{value}"`' for value in values)
        case types.CollectionType(item_type=item):
            return f"array of {_shape(item, objects)}"
        case types.TupleType(item_types=items):
            return f"[{', '.join(_shape(item, objects) for item in items)}]"
        case types.DictType(value_type=value):
            return f"map of {_shape(value, objects)}"
        case _:
            return _SIMPLE[type(kind)]


def _section(kind: types.StructType) -> str:
    struct = kind.cls
    meanings = {
        name: text
        for base in reversed(struct.__mro__[: struct.__mro__.index(Struct)])
        for name, text in _meanings(base)
    }
    rows = "".join(
        f"| `{field.encode_name}` | {_shape(field.type, {})} | {meanings[field.name]} |\n" for field in kind.fields
    )
    summary = _for_json(struct.__doc__, struct) + " It is an array of these values, without names." * kind.array_like
    return f"\n### {struct.__name__}\n\n{summary}\n\n| field | type | meaning |\n|---|---|---|\n{rows}"


def _meanings(struct: type) -> Iterator[tuple[str, str]]:
    """For each field, its docstring and that of its type, if this is an alias in the same module."""
    module = _source(struct.__module__)
    (body,) = (node.body for node in module.body if isinstance(node, ast.ClassDef) and node.name == struct.__name__)
    own, aliases = _docstrings(body), _docstrings(module.body)
    for node in body:
        if isinstance(node, ast.AnnAssign):
            name = ast.unparse(node.target)
            texts = [own.get(name), *map(aliases.get, re.findall(r"\w+", ast.unparse(node.annotation)))]
            yield name, _for_json(" ".join(filter(None, texts)), struct)


@cache
def _source(module: str) -> ast.Module:
    return ast.parse(inspect.getsource(sys.modules[module]))


def _docstrings(body: list[ast.stmt]) -> dict[str, str]:
    """The strings that follow assignments, by the name that is assigned."""
    return {
        ast.unparse(node.target if isinstance(node, ast.AnnAssign) else node.targets[0]): after.value.value
        for node, after in pairwise(body)
        if isinstance(node, ast.Assign | ast.AnnAssign) and isinstance(after, ast.Expr)
        if isinstance(after.value, ast.Constant)
    }


def _for_json(docstring: str, struct: type) -> str:
    """One line, with the constants of JSON, and with numbers in place of their names."""
    numbers = {name: str(value) for name, value in vars(sys.modules[struct.__module__]).items() if type(value) is int}
    words = _CONSTANTS | numbers
    return re.sub(r"\w+", lambda word: words.get(word[0], word[0]), " ".join(docstring.split())).replace("|", "\\|")
