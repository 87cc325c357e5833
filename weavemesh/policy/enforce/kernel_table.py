"""The table of nftables for network policies, as far as an agent without policies needs to know it."""

from contextlib import suppress
from typing import Final

from weavemesh.linux.nftables import rules as nft_rules
from weavemesh.linux.nftables import ruleset

NAME: Final = f"{nft_rules.PREFIX}policy"


def is_present() -> bool:
    """Whether an earlier agent has left rules in the kernel. Blocks."""
    with suppress(ruleset.NftablesError, OSError):
        return any(name.startswith(NAME) for name in ruleset.tables())
    return False
