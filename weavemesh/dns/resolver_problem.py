"""Says why containers find no names outside the mesh.

Resolvers that do not answer are a problem only while somebody asks them, and not on a host without a route to them:
many hosts have no internet on purpose. For the same reason, a host without a default route may name no resolver.
"""

import time
from typing import Final, Literal

from msgspec import Struct

from weavemesh.base.problem import Problem
from weavemesh.linux.resolv_conf import PATH, ResolvConf, has_route

REMEMBERED_S: Final = 600.0
"""After the last question that has failed."""
_INTERNET: Final = ("203.0.113.1", "2001:db8::1")
"""Addresses for documentation, to which only a default route leads."""

Outcome = Literal["answers", "fails", "loop"]
"""Of a test question. loop: it has failed because it came back to the agent."""


class State(Struct, frozen=True):
    """What is known about the host's resolvers."""

    file: ResolvConf
    servers: tuple[str, ...]
    """Those that the agent asks."""
    outcome: Outcome | None
    """Of the last test. None if there was none."""
    failed_at: float | None
    """When a client's question has last failed, on the monotonic clock."""


def problem_of(state: State) -> Problem | None:
    """None if the resolvers answer, or if nobody needs them."""
    add = f"add a line `nameserver ADDRESS` with a resolver of your network to {PATH}"
    servers = " and ".join(state.servers)
    is_needed = state.failed_at is not None and time.monotonic() - state.failed_at < REMEMBERED_S
    if not state.servers:
        cause, remedy = f"{PATH} names only the agent itself", f"{add}, after that of the agent"
    elif state.outcome == "answers":
        return None
    elif state.outcome == "loop":
        cause = f"the resolver at {servers} passes their questions back to the agent"
        remedy = "give it a resolver of your network, and let it ask the agent only about the domain of the mesh"
    elif not state.file.servers and (is_needed or has_route(_INTERNET)):
        cause = f"{PATH} {state.file.failure or 'names no resolver'}"
        remedy = f"start the program that writes it, or write it again and {add}" if state.file.failure else add
    elif state.outcome == "fails" and is_needed and has_route(state.servers):
        cause = f"the agent gets no answer from {servers}"
        remedy = f"check that this resolver works and that no firewall blocks port 53, or name another one in {PATH}"
    else:
        return None
    return Problem(sentence=f"containers find no names outside the mesh: {cause}", remedy=remedy)
