"""Describes why an action on the kernel failed, as a sentence for `weavemesh status`."""

import errno
from typing import Final

from weavemesh.base.errors import UserError
from weavemesh.linux.netlink import KernelError
from weavemesh.linux.wireguard.device import DeviceError

FAILURES: Final = (DeviceError, UserError, OSError)
"""The errors that an action can cause. Any other exception is a bug."""
SENTENCES_MAX: Final = 20
"""One cause can make a thousand routes fail: more sentences say nothing new."""


def describe_failure(subject: str, error: BaseException) -> str:
    """`adding the route to 10.32.0.0/16 failed: …`, with the remedy if there is one."""
    return f"{subject} failed: {reason(error)}"


def reason(error: BaseException) -> str:
    """Why the action failed; `error` is one of FAILURES."""
    match error:
        case KernelError(errno=errno.EEXIST):
            return "another program has a route to the same destination; remove that route"
        case DeviceError():
            return error.reason
        case OSError():
            return error.strerror or str(error) or type(error).__name__
        case _:
            return str(error)


def bounded(sentences: list[str]) -> tuple[str, ...]:
    """The first SENTENCES_MAX sentences, and how many more there are."""
    if len(sentences) <= SENTENCES_MAX:
        return tuple(sentences)
    return (*sentences[:SENTENCES_MAX], f"and {len(sentences) - SENTENCES_MAX} more failures of this kind")
