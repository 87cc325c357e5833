"""The cluster secrets that this agent accepts: one, or two while the secret is being changed.

The secret is changed in two steps. Each step is done on all hosts before the next one:

    files                   accepted secrets
    secret, secret.next     both            (`weavemesh secret rotate`)
    secret                  the new one     (`weavemesh secret rotate --forget`)

Two peers can connect if there is a secret that both accept. So hosts can be one step apart for any time. A peer shows a
certificate of the newest secret. It also shows one in which the older secret certifies the newest.

The agent watches the files, because on Kubernetes the kubelet changes them. The new secret is never sent through the
mesh, because an attacker with the old one could read it there.

A `secret.next` belongs to the `secret` beside which it was first seen. If that is replaced by hand, the second one is
left over from a rotation that others have abandoned, perhaps to expel a host that knows it. So it is not accepted.
"""

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from logging import INFO, WARNING
from pathlib import Path
from typing import Final, Self

from gossip import Proofs
from weavemesh.base import state_folder
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.private_file import unwritable
from weavemesh.base.problem import Problem
from weavemesh.credentials.certificates import LeafIssuer, MembershipAuthority
from weavemesh.credentials.cluster_secret import DEFAULT_FILE, ENVIRONMENT, ClusterSecret
from weavemesh.credentials.codes import SECRET_UNUSABLE
from weavemesh.credentials.identity import Identity

NEXT: Final = ".next"
"""Suffix of the file with the second secret, beside the file of the first."""
LOOK_S: Final = 5.0
"""Between two looks at the files."""
ROTATION_FILE: Final = "rotation"
"""In the state directory: the fingerprints of the last two secrets that were accepted together, the newest first."""


class AcceptedSecrets:
    """The secrets that this agent accepts, the newest first."""

    def __init__(
        self,
        newest: ClusterSecret,
        *older: ClusterSecret,
        path: Path = DEFAULT_FILE,
        force: bool = False,
        state_dir: Path | None = None,
    ) -> None:
        """`path` and `force` are the same as for `ClusterSecret.load`."""
        self._accepted = (newest, *older)
        self._path, self._force, self._state_dir = path, force, state_dir
        self._is_from_environment = False
        self._issuer: LeafIssuer | None = None
        self._reloading = asyncio.Lock()
        self.problem: Problem | None = None
        """Why the agent ignores the files as they are now."""

    @classmethod
    def load(cls, path: Path, *, force: bool, state_dir: Path | None = None) -> Self:
        """Read the secrets from the environment, or from the file of the secret and the one beside it.

        UserError as for `ClusterSecret.load`. If only the second secret cannot be used, the agent starts without it:
        see `problem`. Without `state_dir`, a leftover second secret is not recognised.
        """
        is_from_environment = ENVIRONMENT in os.environ
        secrets = cls(ClusterSecret.load(path, force=force), path=path, force=force, state_dir=state_dir)
        secrets._is_from_environment = is_from_environment
        try:
            if not is_from_environment:
                secrets._accepted, secrets.problem = secrets._read_files()
        except UserError as error:
            secrets._report(error)
        return secrets

    async def follow(self, changed: Callable[[], None]) -> None:
        """Watch the files until cancelled. Call `changed` when other secrets are accepted."""
        while True:
            await asyncio.sleep(LOOK_S)
            if await self.check_files():
                changed()

    async def check_files(self) -> bool:
        """Like `reload`, but an error becomes the `problem`, and a secret from the environment is kept."""
        try:
            return not self._is_from_environment and await self.reload()
        except UserError as error:
            self._report(error)
            return False

    async def reload(self) -> bool:
        """Accept the secrets that are in the files now. Returns whether they have changed.

        UserError if they cannot be used; nothing changes then. If a secret is no longer accepted, all links close.
        """
        async with self._reloading:
            secrets, self.problem = await asyncio.to_thread(self._read_files)
            self._is_from_environment = False
            if secrets == self._accepted:
                return False
            self._accepted = secrets
            if self._issuer is not None:
                self._issuer.replace(*self._authorities())
        log(INFO, Event.SECRET_CHANGED, accepted=" ".join(self.fingerprints()))
        return True

    @property
    def file(self) -> Path | None:
        """That of the secret. None if it comes from the environment."""
        return None if self._is_from_environment else self._path

    @property
    def newest(self) -> ClusterSecret:
        """The secret that this peer's certificate is made with."""
        return self._accepted[0]

    def issuer(self, identity: Identity) -> LeafIssuer:
        """Issues the certificates for links. It follows each `reload`."""
        authority, *others = self._authorities()
        self._issuer = LeafIssuer(identity=identity, authority=authority, also_trusted=tuple(others))
        return self._issuer

    def fingerprints(self) -> tuple[str, ...]:
        """The fingerprints of all accepted secrets, the newest first."""
        return tuple(secret.fingerprint() for secret in self._accepted)

    def proofs(self, name: str) -> Proofs:
        """Membership proofs: they show that this peer, whose name is `name`, has the secrets."""
        return tuple(secret.proof(name) for secret in self._accepted)

    def is_member(self, peer: str, proofs: Proofs) -> bool:
        """Whether the peer has proven that it has an accepted secret."""
        return bool(self.shared_with(peer, proofs))

    def shared_with(self, peer: str, proofs: Proofs) -> tuple[ClusterSecret, ...]:
        """The accepted secrets that the peer has proven to have, the newest first."""
        return tuple(secret for secret in self._accepted if secret.proof(peer) in proofs)

    def of_pair(self, peer: str, proofs: Proofs) -> ClusterSecret | None:
        """The secret from which both ends of a tunnel derive its preshared key. None if there is to be no tunnel."""
        return min(self.shared_with(peer, proofs), key=ClusterSecret.fingerprint, default=None)

    def _read_files(self) -> tuple[tuple[ClusterSecret, ...], Problem | None]:
        """Return the secrets to accept, and the problem of a leftover one. Blocks. Raises UserError."""
        secrets = _read(self._path, force=self._force, known=self._accepted)
        if self._state_dir is None or not _is_leftover(secrets, state_dir=self._state_dir):
            return secrets, None
        following = beside(self._path, NEXT)
        sentence = f"{following} is left over from the rotation of an earlier cluster secret, and is not accepted"
        return secrets[1:], SECRET_UNUSABLE(sentence, remedy="remove it")

    def _report(self, error: UserError) -> None:
        problem = SECRET_UNUSABLE(
            f"the changed cluster secret is not used, because {error.sentence}", remedy=error.remedy
        )
        if problem != self.problem:
            log(WARNING, Event.SECRET_REFUSED, reason=error)
        self.problem = problem

    def _authorities(self) -> tuple[MembershipAuthority, ...]:
        return tuple(MembershipAuthority.from_seed(secret.authority_seed()) for secret in self._accepted)


def begin_rotation(path: Path) -> tuple[str, ClusterSecret]:
    """Accept a second secret. It is generated here unless its file exists. Returns a sentence, and the secret."""
    following = beside(path, NEXT)
    if not path.exists():
        raise UserError(
            f"there is no cluster secret in {path}",
            remedy=f"run this where the secret is in a file; if it is in {ENVIRONMENT}, change that yourself",
        )
    if following.exists():
        new = ClusterSecret.load(following, environment={})
        return f"the secret in {following} (fingerprint {new.fingerprint()}) is now accepted as well", new
    new = ClusterSecret.generate()
    new.write(following)
    where = f"a second secret (fingerprint {new.fingerprint()}) is in {following} and accepted as well"
    then = "when `weavemesh status` says that all hosts accept it, run `weavemesh secret rotate --forget` on each"
    return f"{where}; copy that file to all hosts, and {then}", new


def end_rotation(path: Path) -> str:
    """Accept only the new secret. Calling it again does nothing. UserError if the new secret cannot be used."""
    following = beside(path, NEXT)
    if following.exists():
        ClusterSecret.load(following, environment={})  # otherwise the next start would fail
        try:
            following.replace(path)
        except OSError as error:
            raise unwritable(path, error) from error
    return "the old secret is no longer accepted"


def drop_leftover(path: Path, *, state_dir: Path) -> None:
    """Remove a second secret that was left beside a replaced one, so that no rotation continues with it."""
    with suppress(UserError):  # the caller reports files that cannot be used
        if _is_leftover(_read(path, force=True), state_dir=state_dir):
            drop_next(path)


def drop_next(path: Path) -> None:
    """Remove the second secret. Whatever gives a host another secret does this first. Raises UserError."""
    try:
        beside(path, NEXT).unlink(missing_ok=True)
    except OSError as error:
        raise unwritable(beside(path, NEXT), error) from error


def _is_leftover(secrets: tuple[ClusterSecret, ...], *, state_dir: Path) -> bool:
    """Return whether the newer of two secrets was seen beside another one before. Otherwise record this pair."""
    if len(secrets) < 2:
        return False
    pair, last = [secret.fingerprint().encode() for secret in secrets], list[bytes]()
    with suppress(UserError, state_folder.SealBroken):
        last = (state_folder.read_file(state_dir / ROTATION_FILE, state_folder.unseal) or b"").split()
    if last[:1] == pair[:1]:
        return last != pair
    with suppress(UserError):  # the next look at the files tries again
        state_folder.write_file(state_dir / ROTATION_FILE, state_folder.seal(b" ".join(pair)))
    return False


def beside(path: Path, ending: str) -> Path:
    """The path of the secret's file with this suffix."""
    return path.with_name(path.name + ending)


def _read(path: Path, *, force: bool, known: tuple[ClusterSecret, ...] = ()) -> tuple[ClusterSecret, ...]:
    """The secrets in the files, the newest first. UserError if one of them cannot be used.

    Secrets that are in `known` are returned as the same objects, which have their derived keys already. The files may
    change while they are read, so they are read until two results are equal.
    """
    secrets = _read_once(path, force=force)
    while (again := _read_once(path, force=force)) != secrets:
        secrets = again
    secrets = tuple(next((former for former in known if former == secret), secret) for secret in secrets)
    for secret in secrets:
        secret.fingerprint()  # derives the keys in this thread: for a secret of a user's own it takes 0.1 s
    return secrets


def _read_once(path: Path, *, force: bool) -> tuple[ClusterSecret, ...]:
    secrets: list[ClusterSecret] = []
    for file in (beside(path, NEXT), path):
        if file == path or file.exists():
            try:
                secret = ClusterSecret.load(file, environment={}, force=force)
            except UserError as error:
                raise UserError(f"{file} cannot be used: {error.sentence}", remedy=error.remedy) from error
            if secret not in secrets:
                secrets.append(secret)
    return tuple(secrets)
