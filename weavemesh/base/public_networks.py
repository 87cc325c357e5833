"""Lists the networks that are nowhere part of the public internet."""

from ipaddress import ip_network
from typing import Final

NOT_PUBLIC: Final = tuple(
    ip_network(text)
    for text in (
        *("0.0.0.0/8", "10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "169.254.0.0/16", "172.16.0.0/12"),
        *("192.0.0.0/24", "192.168.0.0/16", "198.18.0.0/15", "224.0.0.0/3"),
        # Azure serves each virtual machine's configuration at this public address.
        "168.63.129.16/32",
        # Global unicast IPv6 addresses exist only in 2000::/3.
        *("::/3", "4000::/2", "8000::/1"),
    )
)
