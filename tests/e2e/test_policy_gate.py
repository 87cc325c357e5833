"""While a flush has removed our tables, devices and the containers that policies select are closed, but no others."""

import json
import re
from functools import partial
from itertools import product

import pytest

from tests.toolkit.agent import addresses_of, kill_agent, share_secret, start_mesh, wait_until_well
from tests.toolkit.current_firewalld import START, install_firewalld
from tests.toolkit.device import bring_up_device
from tests.toolkit.docker import dockerd
from tests.toolkit.lab import wait_until
from tests.toolkit.leaks import arrives
from tests.toolkit.policy_stream import POLICY, PolicyStream
from tests.toolkit.skips import require

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

HOST, OUTSIDE = "192.0.2.1", "192.0.2.2"
SHUT = "policies: {shut: {for: app=shut, out: none}}"
PUBLISHED = """table ip wm_ports {{ chain published {{
    type nat hook prerouting priority dstnat; udp dport 8000 dnat to {}:7001;
}}; }}"""


def wait_for_arrival(sender, receiver, address, **options):
    wait_until(partial(arrives, sender, receiver, address, **options), what=f"a datagram for {address}")


def entries(host):
    return host.ip("xfrm", "policy", "list", "priority", "6783")


@pytest.mark.kernel_smoke
def test_a_flush_closes_selected_containers_although_no_agent_runs(pair):
    one, other = pair
    start_mesh(one, other)
    one.apply_policy(POLICY)
    one.apply_policy(SHUT)
    (db, db_addresses), (shut, _), (free, free_addresses) = map(one.add_container, ("db", "shut", "free"))
    web, web_addresses = other.add_container("web")
    for address in db_addresses:
        wait_for_arrival(web, db, address)

    kill_agent(one)
    one.nft("flush ruleset")
    one.nft(PUBLISHED.format(db_addresses[0]))
    for at_db, at_free, at_web in zip(db_addresses, free_addresses, web_addresses, strict=True):
        wait_for_arrival(web, free, at_free)
        wait_for_arrival(free, web, at_web)
        wait_for_arrival(one, db, at_db)
        assert not any(arrives(client, db, at_db) for client in (free, web, other))
        assert not arrives(shut, free, at_free) and not arrives(shut, web, at_web)
    assert not arrives(other, db, db_addresses[0], via=(HOST, 8000))
    assert not arrives(shut, other, OUTSIDE) and not arrives(shut, one, HOST)
    wait_for_arrival(db, one, HOST)

    one.weavemesh("up")
    for address in db_addresses:
        wait_for_arrival(web, db, address)
        assert not arrives(free, db, address)
    one.weavemesh("down")
    assert not entries(one)


@pytest.mark.kernel_smoke
def test_a_flush_closes_devices_and_neither_table_opens_the_gate_of_the_other(lab):
    one, other, laptop = lab.lan("one", "other", "laptop")
    share_secret(one, other)
    start_mesh(one, other)
    added = one.weavemesh("device", "add", "laptop", "--label=role=guest", "--no-dns", "--json")
    bring_up_device(laptop, json.loads(added.stdout)["config"])
    (db, db_addresses), (free, free_addresses) = map(one.add_container, ("db", "free"))
    hosts = [(host, address) for host in (one, other) for address in addresses_of(host)]

    def break_tables(command):
        for address in free_addresses:
            wait_for_arrival(laptop, free, address)
        kill_agent(one)
        one.nft(command)

    break_tables("flush ruleset")
    assert not any(arrives(laptop, host, address) for host, address in hosts)
    assert not any(arrives(laptop, free, address) for address in free_addresses)
    wait_for_arrival(other, free, free_addresses[0])

    one.weavemesh("up")
    one.apply_policy("policies: {laptop: {for: role=guest, out: [{to: app=free}]}}")
    break_tables("delete table inet weavemesh-devices")
    assert not any(arrives(laptop, free, address) for address in free_addresses)

    one.weavemesh("up")
    break_tables(f"delete table inet {re.search(r'weavemesh-policy-.', one.nft('list tables'))[0]}")
    assert not any(arrives(laptop, db, address) for address in db_addresses)

    one.weavemesh("up")
    one.weavemesh("device", "remove", "laptop")
    one.weavemesh("policy", "delete", "laptop")
    assert not entries(one)


@pytest.mark.long
def test_a_policy_comes_and_goes_without_losing_an_allowed_packet(pair):
    host, _ = pair
    host.weavemesh("up")
    stream = PolicyStream(host)
    before = entries(host)
    with stream.checked():
        for _ in range(5):
            host.apply_policy("policies: {web: {for: app=web, out: [{to: app=db}]}}")
            host.weavemesh("policy", "delete", "web")
        host.restart_agent()
    assert before and sorted(entries(host).splitlines()) == sorted(before.splitlines())
    host.weavemesh("policy", "delete", "db")
    assert not entries(host) and stream.guest.answers(stream.addresses[0])


@pytest.mark.long
def test_other_xfrm_policies_stay_and_ours_return_after_their_flush(pair):
    host, _ = pair
    theirs = ("src", "198.51.100.0/24", "dst", "203.0.113.0/24", "dir", "fwd")
    host.weavemesh("up")
    PolicyStream(host)
    host.ip("xfrm", "policy", "flush")
    host.ip("xfrm", "policy", "add", *theirs, "priority", "6783", "action", "block")
    wait_until(lambda: "mark 0/0xfffdffff" in entries(host), what="our entries", seconds=120)
    host.weavemesh("down")
    assert host.ip("xfrm", "policy").count("dir ") == 1 and host.ip("xfrm", "policy", "get", *theirs)


@pytest.mark.long
@pytest.mark.parametrize("way", ["in a container", "observing"])
def test_an_agent_without_a_gate_removes_that_of_its_predecessor(pair, way):
    host, _ = pair
    host.weavemesh("up")
    stream = PolicyStream(host)
    host.weavemesh("stop")
    if way == "in a container":
        host.environment["WEAVEMESH_SERVICE"] = "container"
        with stream.checked():
            host.weavemesh("up")
    else:
        host.weavemesh("up", "--policy=observe")
    wait_until(lambda: not entries(host), what="the removal")
    assert stream.web.answers(stream.addresses[0])


@pytest.mark.long
@pytest.mark.parametrize("version", ["installed", "current"])
def test_firewalld_never_opens_a_selected_container(pair, version):
    require("firewalld", "dbus-daemon")
    host, other = pair
    if version == "current":
        install_firewalld(host)
    host.run("sh", "-ec", START, timeout_s=300)
    host.run("firewall-cmd", "--permanent", "--add-port=6783/tcp", "--add-port=6783/udp")
    host.run("firewall-cmd", "--reload")
    start_mesh(host, other)
    stream, before = PolicyStream(host), entries(host)
    remote, _ = other.add_container("web")

    def restart():
        (pid,) = host.processes("firewalld --nofork")
        host.run("kill", str(pid))
        wait_until(lambda: not host.processes("firewalld --nofork"), what="the end of firewalld")
        host.run("sh", "-ec", START.partition("--nopidfile")[2], timeout_s=300)

    reloads = (partial(host.run, "firewall-cmd", option) for option in ("--reload", "--complete-reload"))
    with stream.checked(may_lose=True):
        for step in (*reloads, restart, partial(host.nft, "flush ruleset")):
            step()
            for client, address in product((stream.web, remote), stream.addresses):
                wait_for_arrival(client, stream.db, address)
            assert not any(arrives(other, stream.db, address) for address in stream.addresses)
    assert before and entries(host) == before
    wait_until_well(host)


def test_dockers_bridge_is_closed_too_even_if_its_rules_return_before_ours(lab):
    host, outside = lab.lan("host", "outside")
    share_secret(host)
    with dockerd(host) as docker:
        host.weavemesh("up")
        docker.wait_for_network()
        host.apply_policy(POLICY)
        host.apply_policy(SHUT)
        for name in ("shut", "free"):
            docker.start(name, f"--label=app={name}", "--dns=169.254.1.1")
        docker.start("db", "--label=app=db", "--publish=8000:7001/udp")
        db, shut, free = map(docker.namespace, ("db", "shut", "free"))
        pod, _ = host.add_container("pod")
        at_db = docker.bridge_address("db")
        wait_until(lambda: f"dst {at_db}/32" in entries(host), what="the entries")
        wait_for_arrival(free, db, at_db, via=(HOST, 8000))
        wait_until_well(host)

        dockers = host.run("iptables-save").stdout
        kill_agent(host)
        host.nft("flush ruleset")
        host.run("iptables-restore", stdin="*filter\n:FORWARD ACCEPT\nCOMMIT\n")
        assert not arrives(free, db, at_db) and not arrives(pod, db, at_db)
        host.run("iptables-restore", stdin=dockers)
        wait_for_arrival(free, outside, OUTSIDE)
        wait_for_arrival(outside, db, at_db, via=(HOST, 8000))
        assert not arrives(shut, outside, OUTSIDE) and not arrives(shut, host, HOST)
