"""The size limits of a host's document, for commands that check their input without loading the gossip."""

from typing import Final

UNPACKED_BYTES_MAX: Final = 256 * 1024
"""Maximum decompressed size of each part of a document. A typical document needs about 100 bytes per pod."""
POLICIES_BYTES_MAX: Final = 24 * 1024
"""Maximum compressed size of the network policies in a document.

This is enough for a few hundred policies, and leaves room in the document for the names and labels of the host's pods.
"""
ATTACHMENT_BYTES_MAX: Final = 20 * 1024
"""Maximum compressed size of one attachment."""
