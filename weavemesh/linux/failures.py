"""Turns errors from kernel operations into messages and problems for the user."""

import errno
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.base.problem import Code, Problem
from weavemesh.linux import codes

FAILURES: Final = (UserError, OSError)
"""The exceptions that a kernel operation is expected to raise. Any other exception is a bug."""


def problem_of(code: Code, action: str, error: UserError | OSError, *, subject: str = "") -> Problem:
    """Return a problem that says "ACTION failed: REASON", with the error's own remedy if it has one."""
    if code is codes.ROUTE_FAILED and isinstance(error, OSError) and error.errno == errno.EEXIST:
        error = UserError("another process has a route to the same destination", remedy="remove that route")
    remedy = error.remedy if isinstance(error, UserError) else "if this persists, see the kernel's log with `dmesg`"
    return code(describe_failure(action, error), remedy=remedy, subject=subject)


def describe_failure(action: str, error: UserError | OSError) -> str:
    """Return the message "ACTION failed: REASON", for callers that supply their own remedy."""
    reason = error.sentence if isinstance(error, UserError) else error.strerror or str(error) or type(error).__name__
    return f"{action} failed: {reason}"
