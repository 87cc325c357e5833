"""Output of the commands whose standard output is a log: the agent, and the other pods of Kubernetes."""

import os
import sys
from collections.abc import Iterable
from contextlib import suppress

from weavemesh.base.formatting import printable


def print_to_log(sentence: str) -> None:
    """Print a line. It is lost if the log cannot be written."""
    with suppress(OSError):
        os.write(sys.stdout.fileno(), f"{sentence}\n".encode(errors="backslashreplace"))


def print_steps(sentences: Iterable[str]) -> None:
    """Print at once what has been done."""
    for sentence in sentences:
        print(printable(sentence), flush=True)
