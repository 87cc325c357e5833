"""Defines the codes of problems that keep pods from reaching the domain names that network policies allow."""

from weavemesh.base.problem import Code

ANSWERS_NOT_HELD = Code(
    name="answers-not-held",
    severity="fault",
    meaning="The agent cannot see containers' DNS responses, so domain rules allow no new addresses. DNS works, and "
    "known addresses stay allowed.",
    cause="It needs the modules nfnetlink_queue, nfnetlink_log, and nft_queue or xt_NFQUEUE, as well as queue 6783 and "
    "log group 6785. /proc/net/netfilter lists those in use, with PIDs.",
    remedy="Load the modules, or free the queue or group. The agent retries.",
)
DOMAIN_ADDRESSES_FULL = Code(
    name="domain-addresses-full",
    severity="fault",
    meaning="A container has resolved too many addresses under domain rules, so new ones are denied. Its known "
    "addresses, and those of other containers, stay allowed.",
    cause="At the limit in docs/reference/known-limits.md, expired addresses that were unused for 5 minutes are "
    "evicted.",
    remedy="Allow these servers by network instead of by name, or find out why the container resolves so many.",
)
