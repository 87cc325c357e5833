"""A real name server for tests: Debian's dnsmasq, without an upstream."""

from collections.abc import Iterator
from contextlib import contextmanager

from tests.toolkit.lab import Machine, running, wait_until
from tests.toolkit.skips import require

_ALONE = ("--keep-in-foreground", "--user=root", "--conf-file=/dev/null", "--pid-file=", "--no-resolv", "--no-hosts")


@contextmanager
def dnsmasq(machine: Machine, address: str, *options: str) -> Iterator[None]:
    """Serve at this address. It refuses every query that the options do not cover."""
    require("dnsmasq")
    with running(machine.start("dnsmasq", *_ALONE, "--bind-interfaces", f"--listen-address={address}", *options)):
        wait_until(lambda: machine.run("ss", "-Hltn", f"src {address}:53").stdout, what="dnsmasq")
        yield


def drop_queries(machine: Machine) -> None:
    """Let a machine be a silent name server. A closed port would make clients try the next server at once."""
    machine.nft("table inet wm_silent { chain in { type filter hook input priority 0; udp dport 53 drop; }; }")
