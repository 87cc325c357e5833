"""An operator saves the ruleset while the agent runs, and the host loads that file at its next boot."""

import re

import pytest

from tests.toolkit.agent import file_of, wait_for_code, wait_for_only
from tests.toolkit.lab import wait_until
from tests.toolkit.multicast import Member, wait_until_served
from tests.toolkit.sample_tables import chains_and_sets, refuses_missing_devices

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

FIREWALL = "table inet operator { chain input { type filter hook input priority 0; tcp dport 8080 drop; }; }"
POLICY = """
policies:
  web:
    for: app=web
    out: [{to: "domain:*.example.com"}, {to: app=db, ports: udp}]
  db:
    for: app=db
    in: [{from: app=web}]
"""
FILE = "/etc/nftables.conf"
STATE = ("etc/weavemesh", "var/lib/weavemesh")


def boot(lab, state):
    """Return a host with this state and none of our interfaces, and its neighbour."""
    host, neighbour = lab.machine("host"), lab.machine("neighbour")
    lab.wire(host, "eth0=192.0.2.1/24", neighbour, "eth0=192.0.2.2/24")
    file_of(host, "/run/state.tar").write_bytes(state)
    host.run("tar", "-C", "/", "-xf", "/run/state.tar")
    return host, neighbour


def our_tables(host):
    return {name: content for name, content in chains_and_sets(host).items() if "weavemesh" in name}


def test_a_saved_ruleset_closes_the_operators_port_after_a_boot_and_leaves_nothing_stale(lab, pair):
    first, _ = pair
    is_refused = refuses_missing_devices(first)
    first.nft(FIREWALL)
    first.weavemesh("up")
    first.apply_policy(POLICY)
    (web, _), (db, _) = first.add_container("web"), first.add_container("db")
    first.weavemesh("mirror", "web", "--to", "db")
    with Member(db, "239.1.1.1") as member:
        wait_until_served(web, member, size=4000)
        saved = first.nft("list ruleset")
        assert ("cannot load a saved ruleset" in first.weavemesh("status").stdout) == is_refused
    assert all(f"weavemesh-{name}" in saved for name in ("policy", "domains", "mirror", "multicast-copies"))
    first.write_file(FILE, saved)
    assert ("fail at the next boot" in wait_for_code(first, "ruleset-has-our-tables")["sentence"]) == is_refused
    if is_refused:
        saved = re.sub(r"^table netdev .*?^\}", "", saved, flags=re.DOTALL | re.MULTILINE)

    # From here on, all those features are off.
    first.weavemesh("mirror", "web", "--stop")
    for name in ("web", "db"):
        first.weavemesh("detach", name)
        first.weavemesh("policy", "delete", name)
    first.weavemesh("stop")
    first.run("tar", "-C", "/", "-cf", "/run/state.tar", *STATE)
    state = file_of(first, "/run/state.tar").read_bytes()

    (plain, _), (host, neighbour) = boot(lab, state), boot(lab, state)
    host.run("nft", "-f", "-", stdin=saved)
    for machine in (plain, host):
        machine.weavemesh("up")
    wait_until(lambda: our_tables(host) == our_tables(plain), what="the same tables as without the file")
    assert neighbour.reaches("192.0.2.1", 8081) and not neighbour.reaches("192.0.2.1", 8080, seconds=0.5)

    host.write_file(FILE, f"flush ruleset\n{saved}")
    wait_until(lambda: not host.run("nft", "-f", FILE, check=False).returncode, what="the reload")
    wait_until(lambda: our_tables(host) == our_tables(plain), what="the same tables after the reload")
    wait_for_only("ruleset-has-our-tables", host)
