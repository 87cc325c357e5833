"""The words for places that commands need. The kubectl plugin lacks `places`, which assigns them."""

from typing import Final

UNKNOWN: Final = "location unknown"
NAT_PREFIX: Final = "behind the NAT "
NETWORK_PREFIX: Final = "private network "


def abbreviated(place: str) -> str:
    """Shorten a place for a column of a table.

    >>> abbreviated("behind the NAT 203.0.113.9"), abbreviated("private network 10.1.0.0/16"), abbreviated("behind NAT")
    ('NAT 203.0.113.9', '10.1.0.0/16', 'behind NAT')
    """
    return place.replace(NAT_PREFIX, "NAT ").replace(NETWORK_PREFIX, "")
