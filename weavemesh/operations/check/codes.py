"""Problem codes that only `weavemesh check` reports."""

from weavemesh.base.problem import Code

PACKETS_DROPPED = Code(
    name="packets-dropped",
    severity="fault",
    meaning="A host drops test packets between containers, and its agent cannot tell why.",
    cause="Repeat the check, since an overloaded host can respond late. Then look for a drop rule there with `nft list "
    "ruleset`, `iptables -S`, `ip6tables -S` and `ip rule`.",
    remedy="Remove that rule, or exempt the `wm*` interfaces.",
)
PEER_REPORTS = Code(
    name="peer-reports",
    severity="fault",
    meaning="Another host drops test packets. The message quotes the problem that its agent reports.",
    cause="`weavemesh status` on that host shows the problem with its own code.",
    remedy="Review the remedy before following it on that host: a compromised host could give false advice.",
)
