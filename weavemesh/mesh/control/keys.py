"""Watches the cluster secret's files, and rotates this host's WireGuard key."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from logging import WARNING
from typing import Final

from msgspec.structs import replace

from gossip import PeerName
from weavemesh.api.readiness import ReadinessLog
from weavemesh.base import supervision
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged, display_name
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.base.request import Changed, Nothing
from weavemesh.base.service import Answers, Service
from weavemesh.credentials import codes
from weavemesh.credentials.key_rotation import KeyRotation
from weavemesh.mesh.control import requests
from weavemesh.mesh.control.membership import Membership
from weavemesh.mesh.control.mesh_service import MeshService
from weavemesh.mesh.peers.table import PeerTable

CLOCK_CHECK_S: Final = 60.0
"""Maximum interval between checks of whether this host's WireGuard key is due for rotation.

A jump of the wall clock delays a rotation by no more than this.
"""
RETRY_S: Final = 5.0
POSTPONED_S_MAX: Final = 24 * 3600.0
"""Maximum time for which a periodic key rotation is postponed because it would cut the tunnel to a host whose agent is
stopped. The limit keeps such a host from blocking the rotation forever.
"""
LISTED_HOSTS_MAX: Final = 8
"""Maximum number of hosts to name when telling the user which tunnels a WireGuard key rotation interrupts."""


class KeyService(Service):
    """Reloads the cluster secrets, rotates this host's WireGuard key, and updates this host's record accordingly."""

    def __init__(
        self,
        mesh: MeshService,
        peers: PeerTable,
        membership: Membership,
        rotation: KeyRotation,
        readiness: ReadinessLog,
        *,
        every_s: float | None,
        without_gossip: Callable[[], Awaitable[Sequence[PeerName]]],
    ) -> None:
        """Create the service. `every_s` is the key age that triggers a rotation, or None to disable periodic rotation.

        `without_gossip` returns the hosts that have a working tunnel but would not learn of a new key.
        """
        self._every_s, self._without_gossip = every_s, without_gossip
        self._problem: Problem | None = None
        """Why the periodic rotation of the WireGuard key is overdue, or None if the rotation is on schedule."""
        self._mesh, self._membership, self._rotation, self._readiness = mesh, membership, rotation, readiness
        self._peers, self._secrets = peers, mesh.secrets

    async def run(self) -> None:
        await supervision.supervise(
            partial(self._secrets.follow, self._mesh.publish), self._rotation.run, self._rotate_periodically
        )

    async def problems(self) -> Iterable[Problem]:
        return filter(None, [self._secrets.problem, self._problem])

    def answers(self) -> Answers:
        return {
            requests.RELOAD_SECRETS: self._reload_secrets,
            requests.ROTATE_KEY: self._rotate,
            requests.SECRET_SOURCE: self._secret_source,
        }

    async def _secret_source(self, _: Nothing) -> requests.SecretSource:
        return requests.SecretSource(file=None if self._secrets.file is None else str(self._secrets.file))

    async def _reload_secrets(self, _: Nothing) -> Changed:
        """Reload the cluster secrets from their files, and report the peers that are now excluded from the mesh."""
        if await self._secrets.reload():
            self._mesh.publish()
        sentences = [f"the agent accepts {' and '.join(self._secrets.fingerprints())}"]
        current = self._membership.current_peers()
        others = [view for view in self._mesh.core.peers() if view.summary is not None and not view.is_member]
        others = [view for view in others if view.name in current]
        if others:
            names = self._membership.nicknames()
            out = ", ".join(display_name(nickname=names.get(view.name, ""), name=view.name) for view in others)
            sentences.append(f"these hosts have not proven that they have it, so the mesh excludes them: {out}")
            sentences.append(
                "invite again those that you trust; if a host will not return, run `weavemesh rmpeer NAME`, "
                "or `weavemesh rmpeer --without-secret` for all of them"
            )
        return Changed(sentences=tuple(sentences))

    async def _rotate(self, request: requests.RotateKeyRequest) -> Changed:
        """Rotate the WireGuard key, and wait until the new key is published.

        Raises UserError if the agent is not ready, or if the rotation would cut a tunnel and is not forced.
        """
        if not self._readiness.ready:
            raise UserError("the agent is not ready, so the key was not changed", remedy="try again later")
        # A paused agent stays reachable for a while, but it would not learn the new key.
        links = self._mesh.core.links()
        silent = self._peers.lineages.answered & {link.peer for link in links if link.is_suspect}
        cut_off = sorted({*silent, *await self._without_gossip()})
        if cut_off and not request.force:
            raise UserError(
                f"the key was not changed, because that would cut the tunnel to {self._display_names(cut_off)}, "
                "where no agent can be reached",
                remedy="start weavemesh there, or run `weavemesh rotate-key --force`",
                code=codes.ROTATION_POSTPONED,
            )
        key = await self._rotation.rotate()
        self._problem = None
        unreachable = self._peers.ranges.keys() - {self._peers.own_name, *self._mesh.core.reachable()}
        if missed := sorted({*cut_off, *unreachable}):
            outcome = f"there is no tunnel to {self._display_names(missed)} until the agent there is reachable again"
        else:
            outcome = "no tunnel was interrupted"
        return Changed(sentences=(f"this host's WireGuard key is now {key.text()}; {outcome}",))

    async def _rotate_periodically(self) -> None:
        while self._every_s is not None:
            overdue_s = self._rotation.age_s() - self._every_s
            if overdue_s < 0:
                await asyncio.sleep(min(-overdue_s, CLOCK_CHECK_S))
            elif not self._readiness.ready:
                await asyncio.sleep(RETRY_S)
            else:
                await self._rotate_when_due()

    async def _rotate_when_due(self) -> None:
        """Rotate the WireGuard key, retrying until that succeeds or a user has rotated the key through the API."""
        assert self._every_s is not None
        clock = asyncio.get_running_loop().time
        force_at = clock() + POSTPONED_S_MAX
        while self._rotation.age_s() >= self._every_s:
            try:
                await self._rotate(requests.RotateKeyRequest(force=clock() >= force_at))
            except UserError as error:
                if self._problem is None:
                    log(WARNING, Event.KEY_NOT_ROTATED, reason=error)
                self._problem = replace(error.problem, sentence=f"the WireGuard key is due: {error.sentence}")
                await asyncio.sleep(RETRY_S)
            else:
                break
        self._problem = None

    def _display_names(self, peers: Sequence[PeerName]) -> str:
        names = self._membership.nicknames()
        counted = self._membership.current_peers().union(peers)
        uses = Counter(names.keys())
        uses.update(nickname.lower() for peer, nickname in names.items() if peer in counted)
        display_names = [
            display_name(nickname=names.get(peer), name=peer, is_unique=uses[names.get(peer, "").lower()] == 1)
            for peer in peers
        ]
        return abridged(display_names, at_most=LISTED_HOSTS_MAX)
