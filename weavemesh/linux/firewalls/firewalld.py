"""Adds our interfaces to firewalld's `trusted` zone by running `firewall-cmd`. All calls block."""

import shutil
import subprocess
from collections.abc import Sequence
from logging import WARNING
from typing import Final

from weavemesh.base.formatting import program_error
from weavemesh.base.logs import Event, log
from weavemesh.base.types import IPNetwork

TABLE: Final = "firewalld"
"""Name of the nftables table that firewalld manages."""
RELOAD_TABLE: Final = "firewalld_policy_drop"
"""Name of the table with which firewalld drops new connections while it reloads."""
TRUSTED_CHAIN: Final = "filter_IN_trusted"
TRUSTED_EFFECT: Final = (
    "firewalld's trusted zone opens all ports of this node to the mesh; to close them, see "
    "docs/guides/nat-and-firewalls.md#a-firewalld-zone-for-the-mesh"
)
"""The note for a Kubernetes node. On other hosts, `host_ports` closes them."""
_PROGRAM: Final = "firewall-cmd"
_TIMEOUT_S: Final = 20


def trust(prefixes: Sequence[str]) -> bool:
    """Add the interfaces with the given name prefixes to the `trusted` zone, until firewalld is next reloaded.

    Logs the reason and returns False if firewalld refuses or `firewall-cmd` is not installed.
    """
    if reason := _failure("--zone=trusted", *_options("add", prefixes)):
        log(WARNING, Event.KERNEL_FAILED, reason=f"`{_PROGRAM}` failed: {reason}")
    return reason is None


def distrust(prefixes: Sequence[str]) -> bool:
    """Remove the interfaces with the given name prefixes from the `trusted` zone. Return whether they were removed."""
    return not any(_failure("--zone=trusted", *_options(verb, prefixes)) for verb in ("query", "remove"))


def remedy(prefixes: Sequence[str]) -> str:
    """Return a remedy that tells the user how to add the interfaces to the `trusted` zone manually."""
    command = " ".join((_PROGRAM, "--permanent", "--zone=trusted", *_options("add", prefixes)))
    return f"run `{command}` and then `{_PROGRAM} --reload`"


def opening(port: str, mesh: IPNetwork) -> str:
    """Return the commands that open a port such as `5432/tcp` to the mesh alone, now and after a reload."""
    number, protocol = port.split("/")
    rule = f"rule family=ipv{mesh.version} source address={mesh} port port={number} protocol={protocol} accept"
    return " && ".join(f"{_PROGRAM}{scope} --add-rich-rule='{rule}'" for scope in ("", " --permanent"))


def _options(verb: str, prefixes: Sequence[str]) -> list[str]:
    return [f"--{verb}-interface={prefix}+" for prefix in prefixes]


def _failure(*arguments: str) -> str | None:
    """Run `firewall-cmd`, and return the reason for its failure, or None on success."""
    if shutil.which(_PROGRAM) is None:
        return "it is not installed"
    try:
        done = subprocess.run(
            [_PROGRAM, *arguments], capture_output=True, text=True, errors="replace", timeout=_TIMEOUT_S, check=False
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        return str(error)
    return program_error(done.stderr or done.stdout, status=done.returncode) if done.returncode else None
