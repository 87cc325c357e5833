"""The API request behind `weavemesh check`, and its report."""

from msgspec import Struct

from weavemesh.base.problem import Problem
from weavemesh.base.request import Request


class CheckRequest(Struct, frozen=True, kw_only=True):
    """Send probes to test pods on the given peers, or on all peers if none are given."""

    peers: tuple[str, ...] = ()
    """The peers to check, each given by its own name or address, or by that of one of its pods."""


class CheckLine(Struct, frozen=True, kw_only=True):
    """The result of sending packets from a pod on this host to one destination."""

    destination: str
    ok: bool | None
    """Whether the test passed, or None if it was not run."""
    sentence: str
    """Describes which packets arrived, or where they were dropped."""
    title: str = ""
    """If not empty, the text output shows this instead of `destination`."""


class CheckReport(Struct, frozen=True, kw_only=True):
    """A check's results, and the problems that explain any failures."""

    ok: bool
    lines: tuple[CheckLine, ...]
    problems: tuple[Problem, ...] = ()
    names: tuple[CheckLine, ...] = ()
    """The results of queries to this host's DNS server. Empty if pods do not use that server."""
    workload: str = "pod"
    """What the checking host runs: "pod" or "container"."""


# `weavemesh check` usually takes a few seconds, but can take half a minute in a mesh of a thousand peers.
CHECK = Request("POST", "/v1/check", CheckRequest, CheckReport, timeout_s=40.0)
