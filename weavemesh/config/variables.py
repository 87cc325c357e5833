"""Finds WEAVEMESH_* environment variables that have no effect, usually because they are misspelt.

Such a variable may be meant for a later release, so it does not prevent startup. Its value may be the cluster secret,
so messages never quote the value. This module does no I/O.
"""

import difflib
import re
from collections.abc import Container, Iterator, Mapping
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import NODE_VARIABLE
from weavemesh.base.problem import Problem
from weavemesh.config import codes
from weavemesh.config.options import Options, variable

NOT_OPTIONS: Final = (
    "admin_key_file",
    "cni_socket",
    "cni_tombstones",
    "health_addr",
    "host_pipes",
    "invitation",
    "no_advice",
    "node_name",
    "pod_namespace",
    "proc_sys",
    "proxy_password",
    "report_fd",
    "run_dir",
    "secret",
    "service",
    "ssh",
    "state_dir",
)
"""Known variables that are not agent options, written in lower case without the WEAVEMESH_ prefix."""
KNOWN: Final = frozenset(map(variable, (*Options.__struct_fields__, *NOT_OPTIONS)))

_PREFIX: Final = variable("")
_ON_KUBERNETES: Final = "in the DaemonSet or the Helm values"
_SIMILAR, _VERY_SIMILAR = 0.7, 0.8
"""Thresholds for difflib's similarity ratio: the lower to suggest a name, the higher to assume a misspelling."""
_SYNONYMS: Final = {
    "(RANGE|CIDR|SUBNET).*6|6.*(RANGE|CIDR|SUBNET)": "ipalloc_range6",
    "RANGE|CIDR|SUBNET": "ipalloc_range",
    "JOIN": "targets",
}
"""Maps a pattern for an unknown environment variable's name to the option that the user probably meant. The patterns
match words such as CIDR and JOIN, which other tools or `weavemesh manifest` use for these options.
"""
_RANGES: Final = (variable("ipalloc_range"), variable("ipalloc_range6"))
_MESH_CREATION_VARIABLES: Final = (*_RANGES, variable("observer"), variable("targets"))
"""Variables that decide whether a new mesh is created and with which ranges. Neither decision can be changed later."""
_SERVICE_LINK: Final = re.compile(r"(\w+?)_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT(_\d+_(TCP|UDP|SCTP)(_\w+)?)?)")
"""Matches the variables that Kubernetes sets in a pod for each Service in its namespace. Group 1 names the Service."""


def is_unknown(name: str) -> bool:
    """Return whether the variable has the WEAVEMESH_ prefix but is unknown to this release."""
    return name.upper().startswith(_PREFIX) and name not in KNOWN


def likely_intended(name: str, *, similarity: float = _SIMILAR) -> str | None:
    """Return the known variable that `name` was probably meant to be, or None if there is no close match."""

    def letters(text: str) -> str:
        return re.sub("[-_]", "", text.upper().removeprefix(_PREFIX))

    by_letters = {letters(known): known for known in KNOWN}
    for match in difflib.get_close_matches(letters(name), by_letters, 1, similarity):
        return by_letters[match]
    # In a short name such as MTU, two swapped letters already make the ratio too low.
    for text, known in by_letters.items():
        if sorted(text) == sorted(letters(name)):
            return known
    return next((variable(option) for pattern, option in _SYNONYMS.items() if re.search(pattern, letters(name))), None)


def lacks_prefix(name: str) -> str | None:
    """Return the known variable of which `name` lacks or misspells only the prefix, such as MTU or WEAVMESH_MTU."""
    prefix, _, rest = name.upper().partition("_")
    is_near = prefix == "WEAVE" or difflib.SequenceMatcher(None, f"{prefix}_", _PREFIX).ratio() >= _VERY_SIMILAR
    intended = variable(rest if is_near else name)
    return intended if intended in KNOWN and intended != name else None


def problems(environment: Mapping[str, str], *, ignored: Container[str] = ()) -> Iterator[Problem]:
    """Yield a problem for each unknown variable in the agent's environment, except for those in `ignored`.

    Outside a pod, the agent may have inherited variables from the operator's own scripts, so a variable is reported
    only if it closely resembles a known one.
    """
    is_in_pod = NODE_VARIABLE in environment
    where = _ON_KUBERNETES if is_in_pod else "before the next start"
    for name in _unknown(environment):
        intended = likely_intended(name, similarity=_SIMILAR if is_in_pod else _VERY_SIMILAR)
        if name in ignored or not (intended or is_in_pod):
            continue
        remedy = f"rename it to {intended} or remove it, {where}" if intended else f"remove it {where}"
        if intended in _RANGES:
            remedy = f"remove it {where}; {intended} can set the range only before the mesh is created"
        yield codes.VARIABLE_UNKNOWN(
            f"the agent's variable {name} has no effect, because this release has no such option",
            remedy=remedy,
            subject=name,
        )


def reject_misspelt_mesh_options(environment: Mapping[str, str]) -> None:
    """Raise UserError if an unknown variable looks like a misspelling of one that decides how a mesh is created.

    Those variables set the address ranges or make this host join an existing mesh.
    """
    for name in _unknown(environment):
        intended = likely_intended(name, similarity=_VERY_SIMILAR)
        if intended in _MESH_CREATION_VARIABLES and not environment.get(intended, "").strip():
            raise UserError(
                f"no mesh is created, because the variable {name} is unknown, and the mesh could not be changed later",
                remedy=f"rename it to {intended} or remove it, {_ON_KUBERNETES}",
                exit_status=2,
                code=codes.VARIABLE_UNKNOWN,
            )


def _unknown(environment: Mapping[str, str]) -> list[str]:
    """Return the names of the unknown variables that the operator has set. An empty variable is treated as unset."""

    def is_service_link(name: str) -> bool:
        link = _SERVICE_LINK.fullmatch(name)
        return link is not None and f"{link[1]}_SERVICE_HOST" in environment

    return sorted(name for name, text in environment.items() if text and is_unknown(name) and not is_service_link(name))
