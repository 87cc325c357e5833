"""Replaces this peer's WireGuard key without losing packets.

The key must change on this host's device and on the devices of all other peers, which cannot happen at the same moment.
WireGuard helps: it queues packets that it cannot encrypt yet (up to 128 for each peer), and still decrypts packets of
sessions with the old key. So the order is:

1. Write the new key to disk, so that a restarted agent has the key that the mesh knows.
2. Set the new key on this host's device, with the preshared keys that belong to it. From now on, packets to other peers
   are queued. Their packets still arrive.
3. Publish the new key. Each peer replaces the old key in one step and starts a handshake. Then the queued packets of
   both sides are sent.

The queues need to hold packets only until the new key has reached the others, which takes some tens of milliseconds.
Handshakes that this host starts between steps 2 and 3 fail, but those of the other peers succeed.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial
from logging import INFO
from pathlib import Path

from weavemesh.base import reserve, supervision
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.types import PublicKey
from weavemesh.credentials.identity import WIREGUARD_FILE, Identity

DEVICE_S = 10.0
"""How long a caller waits until the device has the key. After that, the rotation continues without it."""


class KeyRotation:
    """Replaces the key on request."""

    def __init__(
        self,
        identity: Identity,
        folder: Path,
        *,
        settle: Callable[[], Awaitable[None]],
        announce: Callable[[bytes], None],
    ) -> None:
        """`settle` returns when the device has the key of `identity`. `announce` publishes the proof of the key."""
        self._identity = identity
        self._folder = folder
        self._settle = settle
        self._announce = announce
        self._requests: asyncio.Queue[asyncio.Future[PublicKey | UserError]] = asyncio.Queue()

    async def run(self) -> None:
        """Serve requests until cancelled, and keep disk space in reserve for the next key."""
        await supervision.supervise(self._serve, partial(reserve.maintain, self._folder))

    async def _serve(self) -> None:
        """Replace the key for each request. A rotation is completed even if its caller has left."""
        while True:
            outcome = await self._requests.get()
            if outcome.cancelled():
                continue
            result = await self._replace_key()
            if not outcome.cancelled():
                outcome.set_result(result)

    async def rotate(self) -> PublicKey:
        """Replace the key now. Returns the new public key when it is published.

        Raises UserError if the key cannot be stored, or if the device takes too long.
        """
        outcome: asyncio.Future[PublicKey | UserError] = asyncio.get_running_loop().create_future()
        self._requests.put_nowait(outcome)
        try:
            result = await asyncio.wait_for(outcome, DEVICE_S)
        except TimeoutError as error:
            raise UserError(
                f"the tunnel device did not accept the new key within {DEVICE_S:.0f} s, so it is not published yet",
                remedy="the agent keeps trying; `weavemesh status` shows what is wrong",
            ) from error
        if isinstance(result, UserError):
            raise result
        return result

    def age_s(self) -> float:
        """The age of the key, by the clock. Its file is written only once."""
        try:
            return time.time() - (self._folder / WIREGUARD_FILE).stat().st_mtime
        except OSError:
            return 0.0  # the file is missing: treat the key in use as new

    async def _replace_key(self) -> PublicKey | UserError:
        renew = partial(self._identity.renew_wireguard_key, self._folder)
        otherwise = "until then, `weavemesh down` cuts all tunnels of this host"
        try:
            await asyncio.to_thread(reserve.draw_on, renew, state_dir=self._folder, otherwise=otherwise)
        except UserError as error:
            return error
        await self._settle()
        self._announce(self._identity.wireguard_proof)
        log(INFO, Event.KEY_ROTATED, key=self._identity.wireguard_public_key.text())
        return self._identity.wireguard_public_key
