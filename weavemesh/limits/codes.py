"""The kinds of problems with shared limits."""

from weavemesh.base.problem import Code

SENDS_TOO_MUCH = Code(
    name="sends-too-much",
    meaning="A host sends more than its share of a limit, so some of it is ignored. Other hosts keep their share.",
    cause="The message names the host and the limits. `weavemesh status` on that host shows what runs there.",
    remedy="If the host is compromised, exclude it: see docs/guides/compromised-host.md. Otherwise reduce its changes.",
)
