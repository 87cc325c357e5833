"""Follows the files of the cluster secret, and replaces this host's WireGuard key."""

from collections.abc import Iterable
from functools import partial

from weavemesh.api.readiness import ReadinessLog
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import title
from weavemesh.base.problem import Problem
from weavemesh.base.request import Changed, Nothing
from weavemesh.base.service import Answers, Service
from weavemesh.control import requests
from weavemesh.control.membership import Membership
from weavemesh.control.mesh_service import MeshService
from weavemesh.credentials.key_rotation import KeyRotation


class KeyService(Service):
    """Tells the mesh when the accepted secrets or the key change."""

    def __init__(
        self, mesh: MeshService, membership: Membership, rotation: KeyRotation, readiness: ReadinessLog
    ) -> None:
        self._mesh, self._membership, self._rotation, self._readiness = mesh, membership, rotation, readiness
        self._secrets = mesh.secrets

    async def run(self) -> None:
        await supervision.supervise(partial(self._secrets.follow, self._mesh.publish), self._rotation.run)

    async def problems(self) -> Iterable[Problem]:
        return filter(None, [self._secrets.problem])

    def answers(self) -> Answers:
        return {requests.RELOAD_SECRETS: self._reload_secrets, requests.ROTATE_KEY: self._rotate}

    async def _reload_secrets(self, _: Nothing) -> Changed:
        """Accept the secrets that are in the files now, and name the peers that this excludes."""
        if await self._secrets.reload():
            self._mesh.publish()
        sentences = [f"the agent accepts {' and '.join(self._secrets.fingerprints())}"]
        others = [view for view in self._mesh.core.peers() if view.summary is not None and not view.is_member]
        if others:
            names = self._membership.nicknames()
            out = ", ".join(title(nickname=names.get(view.name, ""), name=view.name) for view in others)
            sentences.append(f"these hosts have not proven that they have it, so the mesh excludes them: {out}")
            sentences.append(
                "copy the secret file to those that are yours; if a host will not return, run `weavemesh rmpeer NAME`, "
                "or `weavemesh rmpeer --without-secret` for all of them"
            )
        return Changed(sentences=tuple(sentences))

    async def _rotate(self, _: Nothing) -> Changed:
        """Replace the WireGuard key. Returns when the new one is published."""
        if not self._readiness.ready:
            raise UserError("the agent is not ready, so the key was not changed", remedy="try again later")
        key = await self._rotation.rotate()
        return Changed(sentences=(f"this peer's WireGuard key is now {key.text()}; no tunnel was interrupted",))
