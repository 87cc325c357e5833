"""Keeps the labels of a container of Podman, nerdctl or ctr unknown until its engine has described it.

These engines send no labels with an ADD. Taking that for "no labels" would exempt the container from every policy. So
the container gets nothing that a policy could deny, until the executable sends the output of `inspect`. That describes
it once, as it has started. The containers of the host's default Podman have a `Follower` instead.
"""

import re
from collections.abc import Sequence
from contextlib import suppress
from typing import Final, Protocol

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from weavemesh.containers.cni import manual_attachment
from weavemesh.containers.cni.frame import Call
from weavemesh.containers.cni.request import Request
from weavemesh.containers.cni.result import CniError, ErrorCode
from weavemesh.containers.description.facts import Facts, Network
from weavemesh.containers.description.publish import expect, publish
from weavemesh.containers.pods.model import IPAM_PREFIX
from weavemesh.mesh.control.address_pool import NotDurable
from weavemesh.mesh.directory.model import (
    Description,
    Entry,
    Labels,
    usable_labels,
)
from weavemesh.mesh.directory.service import Directory

DESCRIBE: Final = "DESCRIBE"
"""The command with which the executable sends a container's description. It is not part of CNI.

Its stdin has the output of `container inspect`, and then the labels of the container's pod, if it has one. If the pod's
containers share this one's network, their labels follow, a line for each. Each of the three parts ends in a zero byte.
With an empty stdin, the executable asks whether the agent inspects the container itself.
"""

_LONG_ID: Final = re.compile(r"[0-9a-f]{64}", re.ASCII)
_LABELS: Final[msgspec.json.Decoder[dict[str, str] | None]] = msgspec.json.Decoder(dict[str, str] | None)


class _Config(Struct, rename="pascal"):
    labels: dict[str, str] | None = None
    hostname: str = ""
    domainname: str = ""


class _Endpoint(Struct, rename="pascal"):
    aliases: list[str] | None = None


class _NetworkSettings(Struct, rename="pascal"):
    networks: dict[str, _Endpoint | None] | None = None


class _Container(Struct, rename="pascal"):
    """The parts of `inspect` that both engines have. `config` is required, because it has the labels."""

    id: str
    config: _Config
    pod: str = ""
    network_settings: _NetworkSettings | None = None


class Follower(Protocol):
    """Describes the containers of an engine that the agent can ask itself, and follows their changes."""

    async def inspect(self, container_id: str) -> bool: ...
    def follows(self, container_id: str) -> bool: ...


class EngineLabels:
    """Publishes the labels and aliases of the containers of Podman, nerdctl and ctr."""

    def __init__(self, directory: Directory, follower: Follower) -> None:
        self._directory, self._follower = directory, follower

    def expect(self, request: Request) -> None:
        """Mark the labels of a new container as unknown, if its engine has yet to send them."""
        entry = self._directory.own(request.ident)
        if entry is not None and entry.kind == "container" and (engine := request.engine or self._guess(request)):
            expect(self._directory, request.ident, Description(request.container_id, engine))

    def _guess(self, request: Request) -> str:
        """Recognize Podman by its arguments, so that its container is closed even if the executable names no engine.

        The executable recognizes Podman only by the name of its program file, which a wrapper can change.
        """
        options = request.pod_options
        # A pod of a kubelet looks the same if it is named after its namespace, but it has a UID.
        if request.network in manual_attachment.NETWORKS or self._directory.is_node or options.uid:
            return ""
        return "podman" if _LONG_ID.fullmatch(request.container_id) and options.label and not options.labels else ""

    async def describe(self, call: Call) -> None:
        """Publish the description in a DESCRIBE call. Raises CniError if it is invalid."""
        if not call.stdin:
            if await self._follower.inspect(call.environment.get("CNI_CONTAINERID", "")):
                return
            raise CniError(ErrorCode.TRY_AGAIN_LATER, "the agent cannot inspect the container, so the plugin does")
        of_container, of_pod, of_members, *_ = *call.stdin.split(b"\0"), b"", b""
        try:
            (container,) = msgspec.json.decode(of_container, type=tuple[_Container])
            if container.pod:
                container.config.labels = (_LABELS.decode(of_pod) or {}) | (container.config.labels or {})
            members = [usable_labels(labels or {}) for labels in _LABELS.decode_lines(of_members)]
        except (msgspec.DecodeError, UnicodeError) as error:
            raise CniError(ErrorCode.DECODING_FAILURE, "the engine's description is invalid", str(error)) from error
        own = {ident: self._directory.own(ident) for ident in self._directory.pods() if f"/{container.id}/" in ident}
        networks = {ident.partition("/")[0].removeprefix(IPAM_PREFIX) for ident in own}
        for ident, entry in own.items():
            if entry and entry.description and not (entry.is_described and self._follower.follows(container.id)):
                facts = _facts(entry, entry.description, container, members=members, mesh_networks=networks)
                publish(
                    self._directory, entry.description.program, [replace(facts, idents=(ident,))], is_complete=False
                )
        # A later write saves the labels. Without them, the container would only be isolated.
        with suppress(NotDurable):
            await self._directory.durable()


def _facts(
    entry: Entry, earlier: Description, container: _Container, *, members: Sequence[Labels], mesh_networks: set[str]
) -> Facts:
    # nerdctl lists interfaces instead of networks.
    settings = container.network_settings if earlier.program == "podman" else None
    return Facts(
        id=container.id,
        name=entry.name,
        # A pod is described again when its containers change, and must then lose the labels of a removed one.
        labels=(container.config.labels or {}) | dict(next(iter(earlier.label_sets), entry.labels)),
        member_labels=tuple(members),
        hostname=container.config.hostname,
        domainname=container.config.domainname,
        networks=tuple(
            Network(name, is_mesh=name in mesh_networks, aliases=tuple((endpoint and endpoint.aliases) or ()))
            for name, endpoint in ((settings and settings.networks) or {}).items()
        ),
    )
