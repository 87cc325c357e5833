"""Local API requests concerning the agent's tunnels."""

from msgspec import Struct

from weavemesh.base.request import Changed, Request


class WatchRequest(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Request to briefly raise the probe rate of all tunnels, so that a client that displays them gets fresh data."""

    sparing: bool = False
    """True to raise the probe rate only slightly, for clients that watch for a long time."""


WATCH_TUNNELS = Request("POST", "/v1/tunnels/watch", WatchRequest, Changed)
"""Asks the agent to probe all tunnels more often for a short time, so that their reported state stays fresh."""
