"""Runs the real dnsmasq with the given records, and logs its queries."""

from contextlib import contextmanager

from tests.toolkit.lab import running, wait_until

QUERY_LOG = "/run/queries.log"


@contextmanager
def dnsmasq(machine, address, *records):
    options = (
        "--keep-in-foreground",
        "--no-resolv",
        "--no-hosts",
        "--pid-file=",
        "--user=root",
        "--conf-file=/dev/null",
    )
    place = ("--bind-interfaces", f"--listen-address={address}", "--log-queries", f"--log-facility={QUERY_LOG}")
    with running(machine.start("dnsmasq", *options, *place, *records)):
        wait_until(
            lambda: machine.run("dig", f"@{address}", "+tries=1", "x", check=False).returncode == 0, what="dnsmasq"
        )
        yield
