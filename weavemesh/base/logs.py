"""Structured logging: one line per state change, with an event name and `key=value` fields.

Keys, secrets and raw bytes are never logged. Routine activity that changes no state is counted in the metrics instead.
"""

import logging
import sys
import time
from enum import StrEnum
from logging.handlers import WatchedFileHandler
from pathlib import Path
from typing import Final

from weavemesh.base import node_remedies
from weavemesh.base.errors import UserError
from weavemesh.base.own_pod import with_node_note

LEVELS: Final = ("debug", "info", "warning", "error")
VALUE_CHARACTERS_MAX: Final = 2000
"""Maximum length of a logged value, so that values from other peers cannot fill the disk."""

logger: Final = logging.getLogger("weavemesh")


class Event(StrEnum):
    """Names of log events. Some packages define more. Never rename an event, because users search for it."""

    AGENT_STARTED = "agent-started"
    AGENT_STOPPED = "agent-stopped"
    AGENT_READY = "agent-ready"
    AGENT_LEFT = "agent-left"
    PROBLEM = "problem"
    PROBLEM_ENDED = "problem-ended"
    INTERNAL_ERROR = "internal-error"
    STATE_WRITE_FAILED = "state-write-failed"
    STATE_UNUSABLE = "state-unusable"
    DIAL_FAILED = "dial-failed"
    LINK_OPENED = "link-opened"
    LINK_CLOSED = "link-closed"
    LINK_REFUSED = "link-refused"
    PEER_REACHABLE = "peer-reachable"
    PEER_UNREACHABLE = "peer-unreachable"
    PEER_INVALID = "peer-invalid"
    LIMIT_REACHED = "limit-reached"
    RING_JOINED = "ring-joined"
    LEASE_EXPIRED = "lease-expired"
    LEASE_RESUMED = "lease-resumed"
    ADDRESS_ALLOCATED = "address-allocated"
    CONTAINER_ATTACHED = "container-attached"
    CONTAINER_DETACHED = "container-detached"
    CONTAINER_FAILED = "container-failed"
    SECRET_CHANGED = "secret-changed"
    SECRET_REFUSED = "secret-refused"
    KEY_ROTATED = "key-rotated"
    KEY_NOT_ROTATED = "key-not-rotated"
    INVITATION_USED = "invitation-used"
    ROUTE_CHANGED = "route-changed"
    REVISION_APPLIED = "revision-applied"
    KERNEL_CHANGED = "kernel-changed"
    KERNEL_FAILED = "kernel-failed"
    PATH_CHANGED = "path-changed"
    SIGNAL_SENT = "signal-sent"
    RELAY_ASKED = "relay-asked"
    STREAM_OPENED = "stream-opened"
    STREAM_CLOSED = "stream-closed"
    NODE_PUBLISHED = "node-published"
    NODE_GONE = "node-gone"
    CLUSTER_FAILED = "cluster-failed"
    DOCKER_FAILED = "docker-failed"
    POLICY_INVALID = "policy-invalid"


def log(level: int, event: str, **fields: object) -> None:
    """Log an event at a level of the `logging` module. Fields whose value is None are omitted."""
    logger.log(level, event, extra={"fields": {name: value for name, value in fields.items() if value is not None}})


class FailureLog:
    """Logs a failure once instead of at every retry."""

    def __init__(self, event: Event) -> None:
        self._event = event
        self._last: str | None = None

    def failed(self, reason: str) -> None:
        """Log the failure, unless the previous failure had the same reason."""
        if reason != self._last:
            self._last = reason
            log(logging.WARNING, self._event, reason=reason)

    def succeeded(self) -> None:
        """Record a success, so that the next failure is logged whatever its reason."""
        self._last = None


def configure(*, level: str = "info", file: Path | None = None) -> None:
    """Send the log to stderr or to `file`, replacing any earlier configuration. The file is reopened after rotation.

    Raises UserError if the level is unknown (with exit status 2) or the file cannot be opened.
    """
    if level.lower() not in LEVELS:
        raise UserError(f"unknown log level {level!r}", remedy=f"use one of {', '.join(LEVELS)}", exit_status=2)
    try:
        handler = logging.StreamHandler(sys.stderr) if file is None else WatchedFileHandler(file, encoding="utf-8")
    except OSError as error:
        raise UserError(
            f"cannot write the log to {file}: {error.strerror or error}",
            remedy=with_node_note("name another with --log-file", node_remedies.option("log-file")),
        ) from error
    handler.setFormatter(LineFormatter())
    root = logging.getLogger()
    for old in root.handlers[:]:
        root.removeHandler(old)
        old.close()
    root.addHandler(handler)
    # The root logger's level applies to third-party libraries.
    root.setLevel(logging.WARNING)
    logger.setLevel(level.upper())


class LineFormatter(logging.Formatter):
    """Formats a record as `time=… level=… event=… key=value …`, always on one line."""

    def format(self, record: logging.LogRecord) -> str:
        moment = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime(record.created))
        fields: dict[str, object] = {
            "time": f"{moment}.{int(record.msecs):03d}Z",
            "level": record.levelname.lower(),
        }
        if record.name == logger.name:
            fields["event"] = record.getMessage()
        else:
            fields |= {"logger": record.name, "message": record.getMessage()}
        fields |= getattr(record, "fields", {})
        if record.exc_info:
            fields["traceback"] = self.formatException(record.exc_info)
        return " ".join(f"{name}={_render(value)}" for name, value in fields.items())


def _render(value: object) -> str:
    if isinstance(value, bytes | bytearray | memoryview):
        # Raw bytes may be key material, so only their length is logged.
        return f"<{len(value)} bytes>"
    text = f"{value:.3f}" if isinstance(value, float) else str(value)
    if len(text) > VALUE_CHARACTERS_MAX:
        text = text[:VALUE_CHARACTERS_MAX] + "…"
    if text and text.isprintable() and not set(text) & set(' "=\\'):
        return text
    escaped = text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return '"' + "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in escaped) + '"'
