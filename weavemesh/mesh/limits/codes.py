"""Problem codes for shared limits."""

from weavemesh.base.problem import Code

SENDS_TOO_MUCH = Code(
    name="sends-too-much",
    severity="overload",
    meaning="A host exceeds its share of a limit, so the excess is ignored. Other hosts keep their share.",
    cause="An honest host can reach a limit while many hosts or containers start, or while this host is overloaded. "
    "`weavemesh status` on that host shows what runs there. If no host is named, all together exceed the limit.",
    remedy="The problem clears 30 s after the last excess. If it persists, reduce churn on that host. Only if nothing "
    "there explains it, see docs/guides/secrets.md.",
)
LIMIT_REACHED = Code(
    name="limit-reached",
    severity="overload",
    meaning="A local container or device exceeds a limit, so some of its packets are dropped.",
    cause="docs/reference/known-limits.md lists the limits.",
    remedy="The problem clears 30 s after the last excess. If it persists, look for a retry loop, or cache DNS "
    "responses.",
)
