"""Finds the routing rules of other programs that our bits of the conntrack mark would defeat. All calls block.

A host with two uplinks usually marks each connection, copies that mark to its replies, and routes them by a rule such
as `fwmark 2`. Without a mask, the rule misses every connection that policies have marked too.
"""

from collections.abc import Iterator

from pyroute2.netlink import NETLINK_NETFILTER

from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import Problem
from weavemesh.linux import claims, codes
from weavemesh.linux.firewalls import iptables
from weavemesh.linux.firewalls.accept_rules import Table
from weavemesh.linux.netlink import routing_rules
from weavemesh.linux.netlink.rtnetlink import RouteSocket
from weavemesh.linux.netlink.sockets import NetlinkSocket
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.nftables.rules import FAMILIES


def conflicts() -> Iterator[Problem]:
    """Yield a problem for each such rule. Raises OSError or NftablesError if the kernel's rules cannot be read."""
    with RouteSocket() as netlink:
        rules = routing_rules.read(netlink)
    # An inverted rule exempts the sockets of a VPN client, whose connections no policy marks.
    masks = {rule: rule.mark[1] for rule in rules if not rule.is_ours and not rule.is_inverted}
    masks = {rule: mask for rule, mask in masks.items() if mask & claims.POLICY_MASK}
    for rule, mask in masks.items() if masks and _restores_our_bits() else ():
        selector = f"fwmark {rule.mark[0]:#x}"
        yield codes.MARK_CONFLICT(
            f"the IPv{rule.version} routing rule {rule.priority} (`{selector}`) misses the connections of {WORKLOAD}s, "
            f"because network policies add the bits {claims.POLICY_MASK:#x} to their conntrack marks",
            remedy=f"replace it with a rule for `{selector}/{mask & ~claims.POLICY_MASK:#x}`, also where it is set up",
            subject=f"IPv{rule.version} rule {rule.priority}",
        )


def _restores_our_bits() -> bool:
    """Return whether a firewall may copy these bits to packets. The rules of iptables-legacy are not read."""
    with NetlinkSocket(NETLINK_NETFILTER) as kernel:
        for family in ("inet", "ip", "ip6"):
            # kube-proxy has thousands of rules in `nat`, which sees only the first packet of a connection.
            names = (name for name in ruleset.tables(family) if name != "nat" and not name.startswith(claims.PREFIX))
            rules = (rule for name in names for rule in Table(kernel, FAMILIES[family], name).rules())
            if any(rule.restores_mark(claims.POLICY_MASK) for rule in rules):
                return True
    return bool(iptables.legacy_versions("mangle"))
