"""Finds the labels of a Podman or nerdctl container for `attach`, so that policies select it as they do Docker's."""

import os
import shutil
import subprocess
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Final

import msgspec
from msgspec import Struct

from weavemesh.base.errors import UserError
from weavemesh.cli.shared.attaching import INSPECT_TIMEOUT_S, is_container_name
from weavemesh.cli.shared.render import print_note
from weavemesh.linux import container_host

PROGRAMS: Final = "podman", "nerdctl"
SEARCH_TIMEOUT_S: Final = 5.0
"""This is short, because an engine does not answer while it waits for a hook, which may be what runs `attach`."""


class _State(Struct, rename="pascal"):
    pid: int = 0
    started_at: str = ""


class _Config(Struct, rename="pascal"):
    labels: dict[str, str] | None = None


class _Container(Struct, rename="pascal"):
    state: _State
    config: _Config
    pod: str = ""

    def has_netns(self, netns: int) -> bool:
        with suppress(OSError):
            return os.path.samestat(os.stat(f"/proc/{self.state.pid}/ns/net"), os.fstat(netns))
        return False


def labels_of(word: str, netns: int, *, on_gap: Callable[[str], None] = print_note) -> Mapping[str, str]:
    """Return the labels of the container that `word` names and that has the namespace `netns`, if there is one.

    If it may have more labels than these, call `on_gap` with the reason. Raises UserError if the host's engine runs the
    container, but does not describe it.
    """
    if is_container_name(word) and container_host.is_reachable():
        if not (named := _decoded(container_host.inspect(word))):
            remedy = "install the script `weavemesh` of the image's release on the host"
            raise UserError(f"the labels of {word} cannot be read, so policies would not protect it", remedy=remedy)
        if named[0].pod:
            on_gap("the labels of the container's pod cannot be read on this host")
        return named[0].config.labels or {}
    gap = "podman does not list this container" if os.path.exists(f"/proc/{word}/root/run/.containerenv") else ""
    for program in filter(shutil.which, PROGRAMS):
        if (output := _inspect(program, word)) is None:
            gap = f"{program} does not answer, and this may be its container"
        # Of the containers that share a namespace, the oldest one owns it.
        if sharing := [container for container in _decoded(output) if container.has_netns(netns)]:
            return _labels(min(sharing, key=lambda container: container.state.started_at))
    if gap:
        on_gap(gap)
    return {}


def _labels(container: _Container) -> Mapping[str, str]:
    """Return a container's labels, together with those of its pod. Raises UserError if the pod's cannot be read."""
    own = container.config.labels or {}
    if not container.pod:
        return own
    output = _output(
        "podman", "pod", "inspect", "--format={{json .Labels}}", container.pod, timeout_s=INSPECT_TIMEOUT_S
    )
    try:
        of_pod: dict[str, str] | None = msgspec.json.decode(output or "", type=dict[str, str] | None)
    except msgspec.DecodeError as error:
        raise UserError("the labels of the container's pod cannot be read", remedy="check `podman pod ps`") from error
    return (of_pod or {}) | own


def _inspect(program: str, word: str) -> str | None:
    """Describe the container of this name, or else all running ones. Return None if the engine does not answer."""
    if is_container_name(word):
        return _output(program, "container", "inspect", word, timeout_s=INSPECT_TIMEOUT_S)
    listed = _output(program, "ps", "--quiet", timeout_s=SEARCH_TIMEOUT_S)
    return listed and _output(program, "container", "inspect", *listed.split(), timeout_s=SEARCH_TIMEOUT_S)


def _output(program: str, *arguments: str, timeout_s: float) -> str | None:
    """Return what a command prints, even if it fails for one of several containers."""
    try:
        done = subprocess.run(
            (program, *arguments), capture_output=True, text=True, errors="replace", timeout=timeout_s, check=False
        )
    except (OSError, subprocess.SubprocessError):
        return None
    return done.stdout


def _decoded(output: str | None) -> list[_Container]:
    with suppress(msgspec.DecodeError):
        return msgspec.json.decode(output or "[]", type=list[_Container])
    return []
