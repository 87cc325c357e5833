"""What one can ask the agent about its tunnels."""

from weavemesh.base.request import Changed, Nothing, Request

WATCH_TUNNELS = Request("POST", "/v1/tunnels/watch", Nothing, Changed)
"""Keep the state of all tunnels more up to date for some seconds."""
