"""Links that lose, throttle or filter some packets."""

from contextlib import contextmanager

UDP = "meta l4proto udp"
HANDSHAKES = f"{UDP} @th,64,32 0x01000000"
WIREGUARD = f"{UDP} @th,72,24 0"
THROTTLED = f"{UDP} limit rate over 8 kbytes/second"
TUNNEL_ICMP = "iifname wm0 meta l4proto icmp"


def random_loss(percent):
    return f"numgen random mod 100 < {percent}"


@contextmanager
def dropping(machine, *matches):
    """During the block, drop the incoming packets that fit one of these nftables matches, except on loopback."""
    rules = "".join(f"iif != lo {match} drop; " for match in matches)
    machine.nft(f"table inet wm-bad {{ chain in {{ type filter hook prerouting priority -400; {rules}}}; }}")
    try:
        yield
    finally:
        machine.nft("delete table inet wm-bad")
