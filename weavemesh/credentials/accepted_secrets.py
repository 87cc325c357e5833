"""The cluster secrets that this agent accepts: normally one, and two during a rotation.

A rotation has two steps. The first must be complete on all hosts before the second begins:

    files                   accepted secrets
    secret, secret.next     both            (`weavemesh secret rotate`)
    secret                  the new one     (`weavemesh secret rotate --forget`)

Two peers can connect if they accept a common secret, so hosts can stay one step apart indefinitely. A peer presents a
certificate issued under the newest secret, together with a cross-certificate in which the older secret's CA signs the
newer CA.

The agent polls the files, because on Kubernetes the kubelet updates them. The new secret is never sent through the
mesh, where an attacker with the old secret could read it.

A `secret.next` file is tied to the `secret` with which it was first seen. If `secret` is then replaced manually,
`secret.next` is rejected as a leftover. A manual replacement suggests that the other hosts have abandoned the rotation,
possibly because a host that is being expelled knows the secret in `secret.next`.
"""

import asyncio
import os
from collections.abc import Callable
from contextlib import suppress
from logging import INFO, WARNING
from pathlib import Path
from typing import Final, Self

from gossip import Proofs
from weavemesh.base import state_directory, state_files
from weavemesh.base.errors import UserError
from weavemesh.base.logs import Event, log
from weavemesh.base.private_file import unwritable
from weavemesh.base.problem import Problem
from weavemesh.credentials.certificates import LeafIssuer, MembershipAuthority
from weavemesh.credentials.cluster_secret import DEFAULT_FILE, ENVIRONMENT, NEXT, RESTORE_REMEDY, ClusterSecret
from weavemesh.credentials.codes import SECRET_UNUSABLE
from weavemesh.credentials.identity import Identity

POLL_INTERVAL_S: Final = 5.0
"""Interval between two checks of the secret files."""


class AcceptedSecrets:
    """The cluster secrets that this agent accepts, newest first."""

    def __init__(
        self,
        newest: ClusterSecret,
        *older: ClusterSecret,
        path: Path = DEFAULT_FILE,
        force: bool = False,
        state_dir: Path | None = None,
    ) -> None:
        """Accept peers that know the cluster secret `newest` or any of the `older` secrets.

        `path` is the file from which secrets are reloaded, and `force` allows that file to hold a weak secret.
        """
        self._accepted = (newest, *older)
        self._path, self._force, self._state_dir = path, force, state_dir
        self._is_from_environment = False
        self._issuer: LeafIssuer | None = None
        self._reloading = asyncio.Lock()
        self.problem: Problem | None = None
        """The reason why the current content of the secret files is ignored; None if it is in use."""

    @classmethod
    def load(cls, path: Path, *, force: bool, state_dir: Path | None = None) -> Self:
        """Read the secrets from the environment, or from the secret file and its `.next` file.

        Raises UserError if the main secret is missing or invalid. If only the `.next` secret is unusable, the agent
        starts without it and `problem` says why. A leftover `.next` secret is detected only if `state_dir` is given.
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
        """Poll the secret files until cancelled, and call `changed` whenever the accepted secrets change."""
        while True:
            await asyncio.sleep(POLL_INTERVAL_S)
            if await self.check_files():
                changed()

    async def check_files(self) -> bool:
        """Reload the secret files, and return whether the accepted secrets have changed.

        Unlike `reload`, this records an error in `problem` instead of raising it, and does nothing if the secret came
        from the environment.
        """
        try:
            return not self._is_from_environment and await self.reload()
        except UserError as error:
            self._report(error)
            return False

    async def reload(self) -> bool:
        """Accept the secrets that are currently in the files, and return whether they have changed.

        If a secret is no longer accepted, all control links are closed. Raises UserError, and changes nothing, if a
        file cannot be used.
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
        """The path of the secret file; None if the secret comes from the environment."""
        return None if self._is_from_environment else self._path

    @property
    def newest(self) -> ClusterSecret:
        """The newest cluster secret that this agent accepts. Its CA signs this peer's certificate."""
        return self._accepted[0]

    def issuer(self, identity: Identity) -> LeafIssuer:
        """Create the issuer of this peer's certificates for control links. Each `reload` updates its CAs."""
        authority, *others = self._authorities()
        self._issuer = LeafIssuer(identity=identity, authority=authority, also_trusted=tuple(others))
        return self._issuer

    def fingerprints(self) -> tuple[str, ...]:
        """Return the fingerprints of all accepted secrets, newest first."""
        return tuple(secret.fingerprint() for secret in self._accepted)

    def proofs(self, name: str) -> Proofs:
        """Return the membership proofs that show that this peer, called `name`, knows each accepted secret."""
        return tuple(secret.proof(name) for secret in self._accepted)

    def is_member(self, peer: str, proofs: Proofs) -> bool:
        """Return whether the peer knows a cluster secret that this agent accepts.

        `proofs` are values that the peer has derived from its name and from each secret that it knows.
        """
        return bool(self.shared_with(peer, proofs))

    def shared_with(self, peer: str, proofs: Proofs) -> tuple[ClusterSecret, ...]:
        """Return the cluster secrets that this agent accepts and that `proofs` show the peer knows, newest first."""
        return tuple(secret for secret in self._accepted if secret.proof(peer) in proofs)

    def tunnel_secret(self, peer: str, proofs: Proofs) -> ClusterSecret | None:
        """Return the secret from which both ends derive their tunnel's preshared key; None if they share no secret."""
        return min(self.shared_with(peer, proofs), key=ClusterSecret.fingerprint, default=None)

    def _read_files(self) -> tuple[tuple[ClusterSecret, ...], Problem | None]:
        """Return the secrets to accept, and a problem if a leftover `.next` secret was rejected.

        This does blocking I/O. Raises UserError if a file cannot be used.
        """
        secrets = _read(self._path, force=self._force, known=self._accepted)
        if self._state_dir is None or not _is_leftover(secrets, state_dir=self._state_dir):
            return secrets, None
        next_path = beside(self._path, NEXT)
        sentence = f"{next_path} is left over from the rotation of an earlier cluster secret, and is not accepted"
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
    """Start a rotation of the cluster secret, and return a message for the user along with the new secret.

    The new secret is generated and written to `path` + ".next", unless that file already holds one.
    """
    next_path = beside(path, NEXT)
    if not path.exists():
        raise UserError(
            f"there is no cluster secret in {path}",
            remedy=f"run this where the secret is in a file; if it is in {ENVIRONMENT}, change that yourself",
        )
    if next_path.exists():
        new = ClusterSecret.load(next_path, environment={})
        return f"the secret in {next_path} (fingerprint {new.fingerprint()}) is now accepted as well", new
    new = ClusterSecret.generate()
    new.write(next_path)
    where = f"a second secret (fingerprint {new.fingerprint()}) is in {next_path} and accepted as well"
    then = "when `weavemesh status` says that all hosts accept it, run `weavemesh secret rotate --forget` on each"
    return f"{where}; copy that file to all hosts, and {then}", new


def end_rotation(path: Path) -> str:
    """Finish a rotation by replacing the old secret with the `.next` secret, and return a message for the user.

    Calling this again has no effect. Raises UserError if the new secret is unusable or the file cannot be replaced.
    """
    next_path = beside(path, NEXT)
    if next_path.exists():
        # Validate the new secret first, because an unusable one would make the agent's next start fail.
        ClusterSecret.load(next_path, environment={})
        try:
            next_path.replace(path)
        except OSError as error:
            raise unwritable(path, error) from error
    return "the old secret is no longer accepted"


def drop_leftover(path: Path, *, state_dir: Path) -> None:
    """Delete the new secret of an unfinished rotation (`path` + ".next") if the secret in `path` has been replaced
    since the rotation began.

    This prevents an abandoned rotation from being completed.
    """
    # Ignore unusable files here, because the caller reports them.
    with suppress(UserError):
        if _is_leftover(_read(path, force=True), state_dir=state_dir):
            drop_next(path)


def drop_next(path: Path) -> None:
    """Delete the new cluster secret of an unfinished rotation, which is in `path` + ".next".

    Call this before replacing the host's secret with an unrelated one. Raises UserError if the file cannot be deleted.
    """
    try:
        beside(path, NEXT).unlink(missing_ok=True)
    except OSError as error:
        raise unwritable(beside(path, NEXT), error) from error


def _is_leftover(secrets: tuple[ClusterSecret, ...], *, state_dir: Path) -> bool:
    """Return whether the newer of two cluster secrets is left over from an abandoned rotation.

    The fingerprints of both secrets are saved in the state directory when the newer secret first appears. The newer
    secret is a leftover if the older secret has changed since then.
    """
    if len(secrets) < 2:
        return False
    pair, last = [secret.fingerprint().encode() for secret in secrets], list[bytes]()
    with suppress(UserError, state_directory.SealBroken):
        last = (state_directory.read_file(state_dir, state_files.ROTATION) or b"").split()
    if last[:1] == pair[:1]:
        return last != pair
    # If the fingerprints cannot be saved, the next poll of the secret files tries again.
    with suppress(UserError):
        state_directory.write_file(state_dir, state_files.ROTATION, b" ".join(pair))
    return False


def beside(path: Path, ending: str) -> Path:
    """Return `path` with `ending` appended to its file name."""
    return path.with_name(path.name + ending)


def _read(path: Path, *, force: bool, known: tuple[ClusterSecret, ...] = ()) -> tuple[ClusterSecret, ...]:
    """Return the secrets in the files, newest first. Raises UserError if any of them is unusable.

    A secret that is in `known` is returned as that same object, whose keys are already derived. The files may change
    while they are being read, so they are read until two consecutive results are equal.
    """
    secrets = _read_once(path, force=force)
    while (again := _read_once(path, force=force)) != secrets:
        secrets = again
    secrets = tuple(next((former for former in known if former == secret), secret) for secret in secrets)
    for secret in secrets:
        # Derive and cache the secret's keys now, so that the event loop does not have to later. Deriving them takes 0.1
        # s for a user-supplied secret.
        secret.fingerprint()
    return secrets


def _read_once(path: Path, *, force: bool) -> tuple[ClusterSecret, ...]:
    secrets: list[ClusterSecret] = []
    for file in (beside(path, NEXT), path):
        if file == path or file.exists():
            try:
                secret = ClusterSecret.load(file, environment={}, force=force)
            except UserError as error:
                # The usual advice to create a secret would cut this member off from its mesh.
                remedy = error.remedy if os.path.lexists(file) else RESTORE_REMEDY
                raise UserError(f"{file} cannot be used: {error.sentence}", remedy=remedy) from error
            if secret not in secrets:
                secrets.append(secret)
    return tuple(secrets)
