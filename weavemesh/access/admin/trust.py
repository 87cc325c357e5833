"""Stores the trust record: the admin key that a host trusts, and the lowest revision number that it accepts.

A host that lost this record would run without its policies. The record is therefore stored in three places, and the
newest copy wins:

- The copy in the state directory is the only one that the agent can always write.
- The copy next to the cluster secret survives `weavemesh reset`. It also survives a restore from a backup that was made
  before the key was trusted.
- The copy in the run directory survives a restore from any backup, and can be written even if the disk is full.
"""

import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple, Self

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.base import state_directory, state_files
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import PRIVATE_DIR_MODE, make_directory, overwrite_in_place, write_private
from weavemesh.config.agent_config import AgentConfig
from weavemesh.containers.dns.signed import SignedDns
from weavemesh.credentials.admin_key import TrustAnchor
from weavemesh.credentials.cluster_secret import DEFAULT_FILE


class Trust(Struct, frozen=True, kw_only=True):
    """What a host stores about the admin key that it trusts and the keys that it used to trust. The default values
    describe a host that has never trusted an admin key.
    """

    anchor: TrustAnchor | None = None
    """The trusted admin key and the lowest revision number to accept. None if no key is trusted.

    The number rises with each revision that the host applies, so the host rejects older revisions even if it loses its
    mesh file. While the number is 0, containers may start without a mesh file.
    """
    retired: frozenset[str] = frozenset()
    """Keys that this host no longer trusts. Only `admin trust` or an invitation can reinstate a retired key."""
    protected_by: str = ""
    """The hash of the revision in effect on this host, or "" if the mesh file is empty. It lets the host notice that
    its stored mesh file has gone missing.
    """
    dns: SignedDns | None = None
    """That revision's names and resolvers, which stay in effect if it is lost. None if they were not recorded."""
    changed_at: float = 0.0
    """Unix time at which these trust settings were last written to disk. The value increases even if the clock is set
    back.
    """

    def trusting(self, anchor: TrustAnchor | None) -> Self:
        """Return a copy of these settings that trusts the admin key in `anchor`. If `anchor` is None, no key is
        trusted.

        A key that is replaced is remembered as no longer trusted. If the key is unchanged, its minimum revision number
        never decreases.
        """
        if anchor and self.anchor and anchor.key == self.anchor.key:
            return replace(self, anchor=max(anchor, self.anchor))
        return replace(self, anchor=anchor, retired=self.retired | ({self.anchor.key} if self.anchor else set()))

    def with_option(self, anchor: TrustAnchor | None) -> Self:
        """Return a copy of these settings that trusts the key given with `--admin`, unless the host has stopped
        trusting that key before.

        This prevents an outdated options file from reinstating a replaced key.
        """
        return self if anchor is None or self.has_retired(anchor) else self.trusting(anchor)

    def has_retired(self, anchor: TrustAnchor) -> bool:
        return anchor.key in self.retired and (self.anchor is None or self.anchor.key != anchor.key)


class TrustFiles(NamedTuple):
    """Reads and writes the file that records which admin key this host trusts. All methods perform blocking I/O.

    The file has three copies: in the state directory, in the run directory, and next to the file with the cluster
    secret.
    """

    state_dir: Path
    run_dir: Path
    secret_file: Path

    @classmethod
    def of(cls, config: AgentConfig) -> Self:
        return cls(config.state_dir, config.run_dir, config.secret_file)

    @property
    def beside_secret(self) -> Path:
        name = state_files.ADMIN_TRUST.name
        is_default = self.secret_file.name == DEFAULT_FILE.name
        return self.secret_file.with_name(name if is_default else f"{self.secret_file.name}.{name}")

    @property
    def _in_state_dir(self) -> Path:
        return state_files.ADMIN_TRUST.path(self.state_dir)

    @property
    def _in_run_dir(self) -> Path:
        return state_files.ADMIN_TRUST.path(self.run_dir)

    def is_complete(self) -> bool:
        """Return whether the copies that the agent can write exist. A reboot removes the one in the run directory."""
        return self._in_state_dir.exists() and self._in_run_dir.exists()

    def read(self) -> Trust:
        """Return the host's trust settings from the newest undamaged copy of the file `admin.trust`.

        Raises UserError if a copy cannot be accessed or was written in a newer format.
        """
        paths = (self._in_state_dir, self.beside_secret, self._in_run_dir)
        records = [Trust(), *filter(None, map(_read_record, paths))]
        trust = max(records, key=lambda record: record.changed_at)
        if trust.anchor and trust.anchor.revision == 1 and not self._in_state_dir.exists():
            # Only a copy outside the state directory names the trusted admin key, so this host may be joining a new
            # mesh. The copy requires revision 1 of the mesh file, which is always empty, so let containers start
            # without waiting for it.
            return replace(trust, anchor=trust.anchor._replace(revision=0))
        return trust

    def write(self, trust: Trust) -> None:
        """Store which admin key this host trusts in the state directory and, if possible, in the run directory and next
        to the file with the cluster secret.

        Raises UserError if the copy in the state directory cannot be written.
        """
        changed_at = max(time.time(), self.read().changed_at + 1)
        content = state_files.ADMIN_TRUST.encode(replace(trust, changed_at=changed_at))
        path = self._in_state_dir
        try:
            make_directory(self.state_dir, mode=PRIVATE_DIR_MODE)
            if path.is_dir():
                state_directory.set_aside(path, state_directory.DAMAGED)
            state_directory.write_file(self.state_dir, state_files.ADMIN_TRUST, content)
        except UserError as error:
            if not error.is_disk_full or trust.dns is None:
                raise
            # The key and the revision number matter most, and fit into the existing file.
            self.write(replace(trust, dns=None))
            return
        # Ignore failures to write the backup copies. Under systemd, the agent cannot write to the directory of the
        # secret file, and the run directory exists only after an agent has started.
        for other in (self.beside_secret, self._in_run_dir):
            with suppress(UserError):
                _write_replica(other, content)

    def copy_beside_secret(self) -> None:
        """Copy the file that records the trusted admin key to the directory of the cluster secret, on behalf of an
        agent that cannot write there.
        """
        with suppress(UserError):
            _write_replica(self.beside_secret, state_files.ADMIN_TRUST.encode(self.read()))


def _read_record(path: Path) -> Trust | None:
    """Return the record in one of the three places, or None if it is missing or damaged."""
    # Beside a secret with an unusual name, the file has another name, too.
    file = replace(state_files.ADMIN_TRUST, name=path.name)
    try:
        content = state_directory.read_file(path.parent, file)
    except state_directory.SealBroken:
        return None
    if not content:
        return None
    with file.refusing_newer_format(path.parent):
        return file.decode(content, Trust)


def _write_replica(path: Path, content: bytes) -> None:
    """Write a backup copy of the file that records the trusted admin key, overwriting it in place if the disk is full.

    Skipping the write is not safe: after `weavemesh reset`, a stale copy would make the host trust a replaced key
    again.
    """
    sealed = state_directory.seal(content)
    try:
        write_private(path, sealed, overwrite=True)
    except UserError as error:
        if not error.is_disk_full:
            raise
        overwrite_in_place(path, sealed)
