"""Rotates this peer's WireGuard key without losing packets.

The key must change on this host's device and on the devices of all other peers, which cannot happen simultaneously.
WireGuard bridges the gap: it queues up to 128 packets per peer that it cannot encrypt yet, and still decrypts packets
from sessions that were established with the old key. A rotation therefore has these steps:

1. Write the new key to disk, so that a restarted agent has the key that the mesh knows.
2. Set the new key and its preshared keys on this host's device. From now on, outgoing packets are queued, while
   incoming packets still arrive.
3. Publish the new key. Each peer replaces the old key atomically and starts a handshake, after which both sides send
   their queued packets.

The queues only need to hold packets until the new key reaches the other peers, which takes tens of milliseconds.
Handshakes that this host initiates between steps 2 and 3 fail, but those initiated by other peers succeed.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from functools import partial
from logging import INFO
from pathlib import Path

from weavemesh.base import node_remedies, reserve, state_files, supervision
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.own_pod import with_node_note
from weavemesh.base.types import PublicKey
from weavemesh.credentials.identity import Identity

DEVICE_S = 10.0
"""How long `rotate` waits for the WireGuard device to accept a new private key. After a timeout, the rotation continues
in the background.
"""


class KeyRotation:
    """Rotates this peer's WireGuard key on request, one rotation at a time."""

    def __init__(
        self,
        identity: Identity,
        folder: Path,
        *,
        settle: Callable[[], Awaitable[None]],
        announce: Callable[[bytes], None],
    ) -> None:
        """Prepare to rotate the WireGuard key of `identity`. The key file is in `folder`.

        `settle` must return once the WireGuard device has the identity's current key. `announce` publishes the new
        public key, with a proof of possession.
        """
        self._identity = identity
        self._folder = folder
        self._settle = settle
        self._announce = announce
        self._requests: asyncio.Queue[asyncio.Future[PublicKey | UserError]] = asyncio.Queue()

    async def run(self) -> None:
        """Replace the WireGuard key whenever `rotate` is called, and reserve disk space for the next key, until
        cancelled.
        """
        await supervision.supervise(self._serve, self._keep_reserve)

    async def _keep_reserve(self) -> None:
        while True:
            await asyncio.to_thread(reserve.refill, self._folder)
            await asyncio.sleep(reserve.REFILL_INTERVAL_S)

    async def _serve(self) -> None:
        """Rotate the key for each request. Once started, a rotation completes even if its caller stops waiting."""
        while True:
            outcome = await self._requests.get()
            if outcome.cancelled():
                continue
            result = await self._replace_key()
            if not outcome.cancelled():
                outcome.set_result(result)

    async def rotate(self) -> PublicKey:
        """Replace this peer's WireGuard key, and return the new public key once it has been published.

        Raises UserError if the key cannot be stored, or if the WireGuard device does not accept it in time.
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
        """Return the age of the WireGuard key in seconds, based on the modification time of its file."""
        try:
            return time.time() - state_files.WIREGUARD_KEY.path(self._folder).stat().st_mtime
        except OSError:
            # If the file is missing, treat the key in use as new.
            return 0.0

    async def _replace_key(self) -> PublicKey | UserError:
        renew = partial(self._identity.renew_wireguard_key, self._folder)
        otherwise = with_node_note(
            "until then, `weavemesh down` cuts all tunnels of this host", node_remedies.INSTEAD["down"]
        )
        try:
            await asyncio.to_thread(reserve.write_with_reserve, renew, state_dir=self._folder, otherwise=otherwise)
        except UserError as error:
            return error
        await self._settle()
        self._announce(self._identity.wireguard_proof)
        log(INFO, Event.KEY_ROTATED, key=self._identity.wireguard_public_key.text())
        return self._identity.wireguard_public_key
