"""The errors of this package.

A request that cannot get an address is not an error. Its answer is `Refused`.
"""

from ipaddress import IPv4Network


class IpamError(Exception):
    """Base class of all errors of this package."""


class _Reasoned(IpamError):
    """An error with one phrase as its reason."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason

    def __str__(self) -> str:
        return self.reason


class RemoteViolation(_Reasoned):
    """Another peer sent something that the protocol does not allow. All of it is ignored."""


class LocalMisuse(_Reasoned):
    """The caller asked for something that is never possible, such as a universe without a usable address."""


class SnapshotCorrupt(_Reasoned):
    """The snapshot is damaged, or has an unknown format. To guess could give one address to two pods."""

    def __str__(self) -> str:
        return f"the ring file cannot be used: {self.reason}"


class SnapshotTooNew(SnapshotCorrupt):
    """The snapshot is not damaged, but has the format of a later release."""


class SnapshotForeign(SnapshotCorrupt):
    """The snapshot belongs to another peer."""

    def __init__(self, reason: str, belongs_to: str) -> None:
        super().__init__(reason)
        self.belongs_to = belongs_to
        """The peer that wrote it."""


class UniverseMismatch(IpamError):
    """The ring of the snapshot has another universe than the configured one."""

    def __init__(self, persisted: IPv4Network, configured: IPv4Network) -> None:
        super().__init__(persisted, configured)
        self.persisted = persisted
        """The universe of the snapshot."""
        self.configured = configured
        """The universe that the caller asked for."""

    def __str__(self) -> str:
        return f"the ring has the address range {self.persisted}, not {self.configured}"
