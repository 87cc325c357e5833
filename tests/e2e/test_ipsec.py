"""strongSwan and the gate of the policies share the kernel's IPsec database, and neither disturbs the other."""

import re
from contextlib import contextmanager
from functools import partial
from itertools import cycle, product

import pytest

from tests.toolkit.agent import kill_agent, share_secret, wait_until_well
from tests.toolkit.lab import running, wait_until
from tests.toolkit.leaks import arrives
from tests.toolkit.policy_stream import PolicyStream
from tests.toolkit.skips import require

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]

HOST, OFFICE = ("192.0.2.1", "2001:db8::1"), ("192.0.2.2", "2001:db8::2")
CONNECTION = """
connections {{ wm {{
    local_addrs = {local[0]}
    remote_addrs = {remote[0]}
    proposals = aes128-sha256-modp2048
    local {{ auth = psk
    }}
    remote {{ auth = psk
    }}
    children {{ wm {{
        local_ts = {local_ts}
        remote_ts = {remote_ts}
        esp_proposals = aes128-sha256
        start_action = trap
    }} }}
}} }}
secrets {{ ike-wm {{ secret = only-for-this-test
}} }}
"""
POLICY = f"""policies:
  vault: {{for: app=vault, in: [{{from: [{OFFICE[0]}, "{OFFICE[1]}"]}}], out: [{{to: [{OFFICE[0]}, "{OFFICE[1]}"]}}]}}
"""
COUNTING = """table inet wm_clear { chain in {
    type filter hook prerouting priority 0; udp dport 7001 meta ipsec missing counter;
}; }"""


def require_esp(machine):
    state = ("src", "198.51.100.1", "dst", "198.51.100.2", "proto", "esp", "spi", "1", "enc", "cbc(aes)", "k" * 16)
    if machine.run("ip", "xfrm", "state", "add", *state, check=False).returncode:
        pytest.skip("needs a kernel with ESP")
    machine.ip("xfrm", "state", "flush")


@contextmanager
def strongswan(machine, local, remote):
    """Run the daemon, with a tunnel between these addresses and networks. The first of each is the tunnel's end."""
    connection = CONNECTION.format(local=local, remote=remote, local_ts=",".join(local), remote_ts=",".join(remote))
    machine.write_file("/etc/swanctl/swanctl.conf", connection)
    with running(machine.start("charon-systemd")):
        wait_until(lambda: machine.run("swanctl", "--stats", check=False).returncode == 0, what="strongSwan")
        machine.run("swanctl", "--load-all")
        yield


def xfrm_policies(host, *, ours):
    policies = re.split(r"^(?=src )", host.ip("xfrm", "policy", "list", "nosock"), flags=re.MULTILINE)
    return {policy for policy in policies if policy and ("priority 6783 " in policy) == ours}


def wait_for_arrival(sender, receiver, addresses):
    for address in addresses:
        wait_until(partial(arrives, sender, receiver, address), what=f"a datagram of {sender.name} for {address}")


def test_its_tunnel_and_the_gate_both_hold(lab):
    require("charon-systemd", "swanctl")
    host, office = lab.lan("host", "office")
    require_esp(office)
    for machine, (_, address) in ((host, HOST), (office, OFFICE)):
        machine.ip("address", "add", f"{address}/64", "dev", "eth0", "nodad")
    office.nft(COUNTING)
    share_secret(host)
    host.weavemesh("up")
    host.weavemesh("expose")
    host.apply_policy(POLICY)
    vault, at_vault = host.add_container("vault")
    stream = PolicyStream(host)
    free, at_free = host.add_container("free")
    # The tunnel covers the other containers only because they are masqueraded, which a flush ends.
    containers = (*at_vault, *stream.addresses, *at_free)
    for container, router in zip(containers, cycle(HOST)):
        office.ip("route", "add", container, "via", router)
    here, gate = (*HOST, *containers), xfrm_policies(host, ours=True)

    def assert_the_tunnel_carries_what_is_allowed():
        for sender in (host, vault, stream.db, stream.guest, free):
            wait_for_arrival(sender, office, OFFICE)
        wait_for_arrival(office, host, HOST)
        wait_for_arrival(office, vault, at_vault)
        assert not any(arrives(office, stream.db, address) for address in stream.addresses)

    with strongswan(office, OFFICE, here), stream.checked(), strongswan(host, here, OFFICE):
        assert_the_tunnel_carries_what_is_allowed()
        wait_until_well(host)
    assert gate and xfrm_policies(host, ours=True) == gate

    with strongswan(host, here, OFFICE):
        assert not any(arrives(office, vault, address) for address in at_vault), "our mark admits no clear text"
        with strongswan(office, OFFICE, here):
            assert_the_tunnel_carries_what_is_allowed()
            theirs = xfrm_policies(host, ours=False)
            kill_agent(host)
            host.nft("flush ruleset")
            wait_for_arrival(office, host, HOST)
            for client, address in product((office, stream.guest), stream.addresses):
                assert not arrives(client, stream.db, address)
            assert not any(arrives(pod, office, address) for pod, address in product((vault, stream.db), OFFICE))
            wait_for_arrival(free, office, OFFICE)

            host.weavemesh("up")
            assert_the_tunnel_carries_what_is_allowed()
            host.weavemesh("down")
            assert theirs and xfrm_policies(host, ours=False) == theirs and not xfrm_policies(host, ours=True)
            wait_for_arrival(host, office, OFFICE)
    assert "packets 0 " in office.nft("list table inet wm_clear")
