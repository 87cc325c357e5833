"""Problem codes for shared limits."""

from weavemesh.base.problem import Code

SENDS_TOO_MUCH = Code(
    name="sends-too-much",
    meaning="A host sends more than its share of a limit, so some of it is ignored. Other hosts keep their share.",
    cause="The message names the limits and their largest user. An honest host can reach a limit while many hosts or "
    "containers start, or while this host is overloaded. `weavemesh status` on that host shows what runs there.",
    remedy="The problem ends 30 s after the last excess. If it lasts, reduce the changes on that host. Only if nothing "
    "there explains them, see docs/guides/compromised-host.md.",
)
LIMIT_REACHED = Code(
    name="limit-reached",
    meaning="A container or device of this host exceeds a limit, so some of its packets are dropped.",
    cause="The message names the limit and its user. docs/reference/limits.md has the numbers.",
    remedy="The problem ends 30 s after the last excess. If it lasts, look for a program that retries in a loop, or "
    "let the program cache DNS responses.",
)
