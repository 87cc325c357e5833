"""Normalizes DNS names, and lists the wildcard patterns that match them. This module does no I/O."""

from functools import lru_cache


def plain_name(name: str) -> str:
    """Return a DNS name in lower case, without the trailing dot."""
    return name.lower().removesuffix(".")


# The name of a response is looked up for each of its addresses, and can have over 100 labels.
@lru_cache(maxsize=64)
def patterns_of(name: str) -> tuple[str, ...]:
    """Return all patterns that match this name.

    >>> patterns_of("API.example.com.")
    ('api.example.com', '*.example.com', '*.com')
    """
    # A dot within a label is escaped as `\.`, and does not separate labels (RFC 1035 §5.1).
    labels = plain_name(name).replace("\\\\", "?").replace("\\.", "?").split(".")
    return ".".join(labels), *(".".join(("*", *labels[start:])) for start in range(1, len(labels)))
