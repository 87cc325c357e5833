"""Detects which optional netfilter features this kernel lacks. The available features vary between distributions.

The kernel rejects an entire table if it contains a single unsupported expression. Callers therefore check for a feature
first, and then either use different rules or report that their functionality is disabled. VXLAN, the egress hook and
NFQUEUE are not covered: the modules that need them simply try to use them and report any failure.
"""

import errno
import os
import re
from collections.abc import Collection
from functools import cache
from ipaddress import IPv4Address
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import Problem
from weavemesh.linux import codes
from weavemesh.linux.claims import Family
from weavemesh.linux.netlink import conntrack, xfrm
from weavemesh.linux.nftables import rules as nft
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.nftables.ruleset import NftablesError

_UNSUPPORTED: Final = (errno.ENOENT, errno.EOPNOTSUPP, errno.EAFNOSUPPORT, errno.EPROTONOSUPPORT)
"""The error numbers with which nftables rejects an unsupported family, chain type or expression."""


class Feature(Struct, frozen=True, eq=False):
    """An optional kernel feature that weavemesh uses."""

    name: str
    """Name of the kernel module, build option or expression that provides the feature."""
    cost: str
    """Text for the user that says what does not work without the feature, such as "no pods can be attached"."""
    probe: nft.Chain | None = None
    """A chain that the kernel accepts only if it has the feature. None for features outside nftables."""
    family: Family = "inet"
    counters: tuple[str, ...] = ()
    """The named counters that `probe` uses."""


def _probe_chain(*parts: nft.Part) -> nft.Chain:
    return nft.Chain("probe", (parts,))


_NO_PODS: Final = f"no {WORKLOAD}s can be attached"
_NO_POLICIES: Final = "network policies cannot be enforced"
_NO_FALLBACK: Final = "containers resolve no names while neither the agent nor its stand-in runs"
_NO_LOG: Final = "no multicast, no domains in policies, and no list of denied connections"
_NO_SHARING: Final = "no other DNS server can share port 53"

NF_TABLES: Final = Feature("nf_tables", _NO_PODS, nft.Chain("probe", (), "input"))
CT: Final = Feature("nft_ct", _NO_PODS, _probe_chain(nft.CT_STATE_NEW))
NAT: Final = Feature(
    "nft_nat",
    f"{WORKLOAD}s cannot reach addresses outside the mesh",
    nft.Chain("probe", ((nft.snat(IPv4Address(0)),),), "postrouting", 100, "nat"),
)
MASQUERADE: Final = Feature("nft_masq", NAT.cost, _probe_chain(nft.MASQUERADE_FULLY_RANDOM))
REJECT: Final = Feature(
    "nft_reject_inet",
    "refused connections time out instead of failing at once",
    _probe_chain(nft.REJECT_WITH_TCP_RESET),
)
FIB: Final = Feature(
    "nft_fib_inet",
    "pods with egress policies reach a node-local DNS cache only at a link-local address",
    _probe_chain(nft.FIB_DADDR_TYPE_LOCAL),
)
CT_MARK: Final = Feature("CONFIG_NF_CONNTRACK_MARK", _NO_POLICIES, _probe_chain(nft.ct_mark(0, 1)))
COUNTER: Final = Feature("nft_counter", f"{_NO_POLICIES}; no multicast, and no relaying", _probe_chain(nft.COUNTER))
OBJREF: Final = Feature("nft_objref", "no metrics by namespace", _probe_chain(nft.count("probe")), counters=("probe",))
LOG: Final = Feature("nft_log or nfnetlink_log", _NO_LOG, _probe_chain(nft.log(0, "", packet_bytes=1)))
LIMIT: Final = Feature("nft_limit", f"{_NO_LOG}; {_NO_FALLBACK}; {_NO_SHARING}", _probe_chain(nft.limit(1)))
SOCKET: Final = Feature("nft_socket", f"{_NO_FALLBACK}, and {_NO_SHARING}", _probe_chain(nft.SOCKET_TRANSPARENT_0))
CT_ZONES: Final = Feature("CONFIG_NF_CONNTRACK_ZONES", _NO_FALLBACK, _probe_chain(nft.set_ct_zone(1)))
DUP: Final = Feature("nft_dup_netdev", "no multicast and no mirrors", _probe_chain(nft.dup(1)), "netdev")
FWD: Final = Feature("nft_fwd_netdev", "no mirrors", _probe_chain(nft.fwd(1)), "netdev")
CT_NETLINK: Final = Feature(
    "nf_conntrack_netlink",
    "no flows; open connections may outlast a stricter policy, and addresses of domains do not expire",
)
XFRM: Final = Feature("xfrm_user", "a flush of nftables suspends policies until the agent has restored its tables")

_NFTABLES_FEATURES: Final = (
    *(NF_TABLES, CT, NAT, MASQUERADE, REJECT, FIB, CT_MARK, COUNTER),
    *(OBJREF, LOG, LIMIT, SOCKET, CT_ZONES, DUP, FWD),
)
_PARENTS: Final = {CT_MARK: CT, CT_ZONES: CT, OBJREF: COUNTER}


@cache
def missing() -> tuple[Feature, ...]:
    """Return the features that this kernel lacks, omitting any that depend on another missing feature.

    The first call blocks while the kernel loads modules. Features are probed with nftables dry runs, each of which
    waits for an RCU grace period. To save time, all features are first probed together, with one dry run per family.
    """
    if _accepts(_NFTABLES_FEATURES):
        lacking = []
    elif not _accepts([NF_TABLES]):
        return (NF_TABLES,)
    else:
        lacking = [feature for feature in _NFTABLES_FEATURES if not _accepts([feature])]
    if conntrack.is_unsupported():
        lacking.append(CT_NETLINK)
    if xfrm.is_unsupported():
        lacking.append(XFRM)
    return tuple(feature for feature in lacking if _PARENTS.get(feature) not in lacking)


def has(*features: Feature) -> bool:
    """Return whether the kernel has all of the given features."""
    return not any(feature in missing() for feature in features)


def has_named_counters() -> bool:
    """Return whether rules can use the counters in `Table.counters`."""
    return has(NF_TABLES, COUNTER, OBJREF)


def rejects_before_routing() -> bool:
    """Return whether `reject` works in the prerouting hook.

    The version decides, because older kernels do not validate hooks in a dry run.
    """
    return has(REJECT) and _version() >= (5, 11)


def tells_bridged_from_routed() -> bool:
    """Return whether `nft.BRIDGED` works. Older kernels have no input interface in the postrouting hook."""
    return has(FIB) and _version() >= (5, 5)


def tells_time() -> bool:
    """Return whether `nft.time_at_least` works."""
    return _version() >= (5, 4)


@cache
def accepts_missing_devices() -> bool:
    """Return whether a `netdev` chain can be created before its interface, as a saved ruleset needs. Blocks once."""
    return _accepts([Feature("", "", nft.Chain("probe", (), "ingress", device="wm-missing"), "netdev")])


def _version() -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))


def problem_without(*features: Feature, effect: str) -> Problem | None:
    """Return a problem that names the missing `features` and their `effect`, or None if the kernel has them all."""
    names = " and ".join(feature.name for feature in features if feature in missing())
    if not names:
        return None
    return codes.KERNEL_FEATURE_MISSING(
        f"{effect}, because the kernel lacks {names}",
        remedy="install the missing modules or another kernel, then restart the agent",
        subject=names,
    )


def _accepts(features: Collection[Feature]) -> bool:
    """Return False if the kernel rejects the probe chains of `features` as unsupported, and True otherwise.

    Other failures, such as missing permissions, say nothing about the kernel. They are reported when a real table is
    applied.
    """
    try:
        for family in dict.fromkeys(feature.family for feature in features):
            probes = (feature.probe for feature in features if feature.probe and feature.family == family)
            chains = (replace(probe, name=f"probe{n}") for n, probe in enumerate(probes))
            counters = (name for feature in features if feature.family == family for name in feature.counters)
            ruleset.check(*chains, family=family, counters=counters)
    except NftablesError as error:
        return not (isinstance(error.__cause__, OSError) and error.__cause__.errno in _UNSUPPORTED)
    return True
