"""Reports what is left of `--policy-from`: the option itself, and the stored copies of other hosts' policies.

Up to 0.7.0, a host with this option enforced the local policies of the hosts that it named, and stored copies of them.
Ignoring the option would open containers. So the copies apply until the operator deletes them, and a host that has the
option but lacks the copies refuses new containers.
"""

import shlex
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from weavemesh.base.formatting import abridged, printable
from weavemesh.base.private_file import write_private
from weavemesh.base.problem import Problem
from weavemesh.policy import codes

EXPORT_FILE: Final = "copied-policies.json"
"""The file in the run directory from which `weavemesh apply` can read the copies. Their original host may be gone."""
NAMED_MAX: Final = 3
"""Maximum number of hosts to name in a problem."""
_UNSUPPORTED: Final = "--policy-from is no longer supported"
_REMOVE_OPTION: Final = (
    "remove the option from units, scripts and container commands, and run `weavemesh set --unset policy-from`, "
    "`weavemesh stop` and `weavemesh up`"
)


def export(documents: Sequence[msgspec.Raw], *, path: Path) -> None:
    """Write the copies as a policy file, or remove it if there are none. Raises UserError if it cannot be written."""
    if documents:
        write_private(path, b"[\n%s\n]\n" % b",\n".join(documents), overwrite=True)
    else:
        with suppress(OSError):
            path.unlink()


def still_enforced(
    hosts: Sequence[str], *, policies: Sequence[str], path: Path, has_option: bool, has_admin_key: bool
) -> Problem:
    """Return the problem that this host has copies. Its steps keep the containers protected at every moment."""
    apply = f"weavemesh apply --show | weavemesh apply - {shlex.quote(str(path))}"
    steps = [
        *([] if has_admin_key else ["run `weavemesh admin create` and the command that it prints"]),
        f"add the copies to the mesh file, which applies on all hosts: where the admin key is, run `{apply}`",
        "check that `weavemesh policy list` here shows them with the source mesh file",
        *([_REMOVE_OPTION] if has_option else []),
        f"run `weavemesh policy delete {printable(shlex.join(policies))}`",
    ]
    return codes.POLICY_FROM_REMOVED(
        f"{_UNSUPPORTED}, so this host enforces its last copies of the policies of "
        f"{abridged(hosts, at_most=NAMED_MAX)}, and ignores changes there",
        remedy="; then ".join(steps),
        subject="copies",
    )


def missing(hosts: Sequence[str]) -> Problem:
    """Return the problem that this host has the option, but no copies of these hosts' policies."""
    return codes.POLICY_FROM_REMOVED(
        f"no container starts here, because {_UNSUPPORTED} and this host has no copies of the policies of "
        f"{printable(abridged(hosts, at_most=NAMED_MAX))}",
        remedy="add to the mesh file any policy that this host needs and `weavemesh policy list` does not show; then "
        f"{_REMOVE_OPTION}",
        subject="option",
    )


def on_node() -> Problem:
    """Return the problem that a Kubernetes node has the option. Other hosts' policies never selected its pods."""
    return codes.POLICY_FROM_REMOVED(
        f"{_UNSUPPORTED}, and has no effect on pods", remedy=codes.POLICY_FROM_REMOVED.node_remedy, subject="option"
    )
