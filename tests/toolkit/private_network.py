"""A private link between two hosts of `Lab.lan`, and which link carries their tunnel."""

from tests.toolkit.agent import addresses_of
from tests.toolkit.lab import wait_until

PUBLIC, PRIVATE = "eth0", "eth1"
PINGS = 50
PING_BYTES = 1200


def link_in_use(one, other):
    """Ping through the tunnel, and return the interface that has carried all of it both ways, or None."""

    def sent_bytes(machine, interface):
        return int(machine.run("cat", f"/sys/class/net/{interface}/statistics/tx_bytes").stdout)

    ends = [(machine, interface) for machine in (one, other) for interface in (PUBLIC, PRIVATE)]
    address = addresses_of(other)[0]
    before = {end: sent_bytes(*end) for end in ends}
    one.run("ping", "-q", "-i0.02", f"-c{PINGS}", f"-s{PING_BYTES}", address, check=False)
    carrying = [end for end in ends if sent_bytes(*end) - before[end] >= PINGS * PING_BYTES]
    for interface in (PUBLIC, PRIVATE):
        if carrying == [(one, interface), (other, interface)]:
            return interface
    return None


def wait_for_link(one, other, interface):
    wait_until(lambda: link_in_use(one, other) == interface, what=f"the tunnel on {interface}", seconds=300)
