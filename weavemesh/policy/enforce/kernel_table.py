"""Checks whether the nftables table for network policies exists."""

from contextlib import suppress

from weavemesh.linux import claims
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.nftables import ruleset


def is_present(kernel: HostKernel) -> bool:
    """Return whether an earlier agent has left policy rules in the kernel. This call blocks."""
    with suppress(ruleset.NftablesError, OSError):
        return any(name.startswith(claims.POLICY.name) for name in kernel.table_names())
    return False
