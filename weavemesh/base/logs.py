"""Logs: one line for each change of state, with an event name from the list below and `key=value` fields.

Keys, secrets and raw bytes are never logged. What happens between changes of state belongs in the metrics.
"""

import logging
import sys
import time
from enum import StrEnum
from logging.handlers import WatchedFileHandler
from pathlib import Path
from typing import Final

from weavemesh.base.errors import UserError

LEVELS: Final = ("debug", "info", "warning", "error")
VALUE_CHARACTERS_MAX: Final = 2000
"""A value from another peer must not fill the disk."""

logger: Final = logging.getLogger("weavemesh")


class Event(StrEnum):
    """The events of the log, except those that a package keeps to itself. None is renamed: people search for them."""

    AGENT_STARTED = "agent-started"
    AGENT_STOPPED = "agent-stopped"
    AGENT_READY = "agent-ready"
    AGENT_FAILED = "agent-failed"
    AGENT_LEFT = "agent-left"
    PROBLEM = "problem"
    PROBLEM_ENDED = "problem-ended"
    INTERNAL_ERROR = "internal-error"
    STATE_WRITTEN = "state-written"
    STATE_WRITE_FAILED = "state-write-failed"
    STATE_UNUSABLE = "state-unusable"
    LISTENING = "listening"
    DIAL_FAILED = "dial-failed"
    LINK_OPENED = "link-opened"
    LINK_CLOSED = "link-closed"
    LINK_REFUSED = "link-refused"
    PEER_FOUND = "peer-found"
    PEER_REACHABLE = "peer-reachable"
    PEER_UNREACHABLE = "peer-unreachable"
    PEER_CHANGED = "peer-changed"
    PEER_INVALID = "peer-invalid"
    LIMIT_REACHED = "limit-reached"
    TARGET_ADDED = "target-added"
    TARGET_FORGOTTEN = "target-forgotten"
    RING_FOUNDED = "ring-founded"
    RING_JOINED = "ring-joined"
    RING_FINDING = "ring-finding"
    RANGE_CHANGED = "range-changed"
    ADDRESS_ALLOCATED = "address-allocated"
    ADDRESS_RELEASED = "address-released"
    ADDRESS_REFUSED = "address-refused"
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
    DATAPATH_CHOSEN = "datapath-chosen"
    PATH_CHANGED = "path-changed"
    STREAM_OPENED = "stream-opened"
    STREAM_CLOSED = "stream-closed"
    API_FAILED = "api-failed"
    NODE_PUBLISHED = "node-published"
    NODE_GONE = "node-gone"
    CLUSTER_FAILED = "cluster-failed"
    DOCKER_FAILED = "docker-failed"
    POLICY_INVALID = "policy-invalid"


def log(level: int, event: str, **fields: object) -> None:
    """Log one event; `level` as in `logging`. Fields that are None are left out."""
    logger.log(level, event, extra={"fields": {name: value for name, value in fields.items() if value is not None}})


class FailureLog:
    """Logs a failure, but not again at each retry."""

    def __init__(self, event: Event) -> None:
        self._event = event
        self._last: str | None = None

    def failed(self, reason: str) -> None:
        """Log the reason, unless it was the last one."""
        if reason != self._last:
            self._last = reason
            log(logging.WARNING, self._event, reason=reason)

    def succeeded(self) -> None:
        """Log the next failure in any case."""
        self._last = None


def configure(*, level: str = "info", file: Path | None = None) -> None:
    """Log to stderr, or to a file, which is opened again after it was rotated. Replaces an earlier configuration.

    UserError if the level is unknown (exit status 2) or the file cannot be opened.
    """
    if level.lower() not in LEVELS:
        raise UserError(f"unknown log level {level!r}", remedy=f"use one of {', '.join(LEVELS)}", exit_status=2)
    try:
        handler = logging.StreamHandler(sys.stderr) if file is None else WatchedFileHandler(file, encoding="utf-8")
    except OSError as error:
        raise UserError(
            f"cannot write the log to {file}: {error.strerror or error}", remedy="name another with --log-file"
        ) from error
    handler.setFormatter(LineFormatter())
    root = logging.getLogger()
    for old in root.handlers[:]:
        root.removeHandler(old)
        old.close()
    root.addHandler(handler)
    root.setLevel(logging.WARNING)  # for libraries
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
        return f"<{len(value)} bytes>"  # may be a key
    text = f"{value:.3f}" if isinstance(value, float) else str(value)
    if len(text) > VALUE_CHARACTERS_MAX:
        text = text[:VALUE_CHARACTERS_MAX] + "…"
    if text and text.isprintable() and not set(text) & set(' "=\\'):
        return text
    escaped = text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n")
    return '"' + "".join(c if c.isprintable() else c.encode("unicode_escape").decode() for c in escaped) + '"'
