"""Remembers which resolvers the host had when its running pods started.

A container runtime copies resolv.conf once, when a container starts. If DHCP then changes the host's resolvers, the
container keeps querying the old ones.
"""

from collections.abc import Collection
from contextlib import suppress
from ipaddress import ip_address
from pathlib import Path

import msgspec

from weavemesh.base import state_directory, state_files
from weavemesh.base.autosave import Autosave
from weavemesh.base.errors import UserError
from weavemesh.base.types import IPAddress


class _Saved(msgspec.Struct, frozen=True):
    current: list[str]
    """The host's resolvers at the time of saving, used to detect a change while no agent was running."""
    by_pod: dict[str, list[str]]


class FormerResolvers:
    """Remembers the original resolvers of each pod that was running when the host's resolvers changed."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._current: frozenset[IPAddress] | None = None
        """The host's resolvers at the last update. None until the host has had a pod."""
        self._by_pod: dict[str, frozenset[IPAddress]] = {}
        """Maps the ident of each pod to the DNS resolvers that the pod started with.

        Pods that started with the host's current resolvers are omitted.
        """
        self._pods: Collection[str] = ()
        self.autosave = Autosave(self._encode, self._write)

    def load(self, pods: Collection[str]) -> None:
        """Load the DNS resolvers that running pods were started with, as the previous agent saved them.

        `pods` are the idents of the pods that the previous agent left running. An unusable state file is ignored. If a
        container then cannot use its old resolvers, the user can restart the container to give it the host's current
        ones.
        """
        self._pods = frozenset(pods)
        with suppress(UserError, msgspec.DecodeError, ValueError):
            if content := state_directory.read_or_set_aside(self._folder, state_files.RESOLVERS):
                saved = state_files.RESOLVERS.decode(content, _Saved)
                self._by_pod = {pod: frozenset(map(ip_address, texts)) for pod, texts in saved.by_pod.items()}
                self._current = frozenset(map(ip_address, saved.current))

    def update(self, resolvers: frozenset[IPAddress], pods: Collection[str]) -> None:
        """Record the host's current resolvers, and the idents of its running pods."""
        if self._current is None and not pods:
            return
        by_pod = self._by_pod
        if self._current is not None and resolvers != self._current:
            by_pod = dict.fromkeys(self._pods, self._current) | by_pod
        by_pod = {pod: given for pod, given in by_pod.items() if pod in pods and given != resolvers}
        self._pods = frozenset(pods)
        if (resolvers, by_pod) != (self._current, self._by_pod):
            self._current, self._by_pod = resolvers, by_pod
            self.autosave.changed()

    def of(self, pod: str) -> frozenset[IPAddress]:
        """Return the resolvers that the pod with this ident started with, but that the host no longer uses."""
        return self._by_pod.get(pod, frozenset()).difference(self._current or ())

    def _encode(self) -> bytes:
        by_pod = {pod: sorted(map(str, given)) for pod, given in self._by_pod.items()}
        return state_files.RESOLVERS.encode(_Saved(sorted(map(str, self._current or ())), by_pod))

    def _write(self, content: bytes) -> None:
        state_directory.write_file(self._folder, state_files.RESOLVERS, content)
