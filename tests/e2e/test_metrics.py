"""Metrics of real agents over TCP, read by the parser of Prometheus."""

import socket
import sys
import time

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.toolkit.agent import kill_agent, wait_until_connected, wait_until_well
from tests.toolkit.lab import wait_until
from weavemesh.operations.metrics.service import CACHE_TTL_S

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

DIRECTIONS = "sent", "received"
SCRAPE = "import urllib.request, sys; sys.stdout.write(urllib.request.urlopen(sys.argv[1], timeout=10).read().decode())"


def scraped(asker, url):
    """All samples by name and labels, as `asker` receives them."""
    text = asker.run(sys.executable, "-c", SCRAPE, url).stdout
    return {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


def test_metrics_agree_with_status(pair):
    one, other = pair
    one.weavemesh("up", "--metrics-addr", "0.0.0.0:6782")
    other.weavemesh("up", "192.0.2.1")
    one.add_pod("pod1")
    wait_until_well(one)
    found, status = scraped(other, "http://192.0.2.1:6782/metrics"), one.status()
    (peer,) = [peer for peer in status["peers"] if not peer["ourselves"]]
    label = (("peer", peer["name"]),)
    assert (
        found["weave_connections", (("encryption", "yes"), ("state", "established"), ("type", _datapath(status)))] == 1
    )
    assert found["weave_ips", (("state", "local-used"),)] == len(status["ipam"]["active"])
    assert found["weave_max_ips", ()] == 2**20
    assert found["weave_ipam_unreachable_count", ()] == 0
    assert found["weavemesh_pods", ()] == 1
    assert found["weavemesh_ok", ()] == found["weavemesh_ready", ()] == 1
    assert found["weavemesh_peers", (("tunnel", "live"),)] == 1
    assert found["weavemesh_peer_live", label] == 1
    assert found["weavemesh_peer_relayed", label] == 0
    assert found["weavemesh_peer_mtu_bytes", label] == peer["mtu"]
    assert found["weavemesh_peer_rtt_seconds", label] > 0
    assert found["weavemesh_peer_rx_bytes_total", label] > 0
    assert found["process_resident_memory_bytes", ()] > 2**20
    assert not other.run("ss", "-Hltn", "sport = :6782").stdout, "metrics are off by default"

    terminations = "weave_connection_terminations_total", ()
    assert found[terminations] == 0
    other.weavemesh("stop")
    wait_until(lambda: scraped(other, "http://192.0.2.1:6782/metrics")[terminations] == 1, what="the link to end")
    assert one.status()["router"]["terminations"] == 1


def send(pod, address, *, count):
    """Send datagrams whose IP packets have 1,000 bytes."""

    def burst():
        with socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM) as sender:
            for _ in range(count):
                sender.sendto(bytes(952 if ":" in address else 972), (address, 9))

    pod.call(burst)


def test_counters_by_namespace_follow_services_and_count_while_no_agent_runs(pair):
    one, other = pair
    one.weavemesh("set", "--metrics-addr", "127.0.0.1:6782")
    one.weavemesh("up")
    other.weavemesh("up", "192.0.2.1")
    mine, theirs = one.add_pod("mine"), other.add_pod("theirs")
    guest, closed = one.add_container("guest")[0], one.add_container("db")[1]
    one.apply_policy("policies: {nothing: {for: app=db, in: none}, database: {for: app=db, in: [{from: app=web}]}}")
    wait_until_connected(mine, theirs)
    # Like kube-proxy with --masquerade-all.
    one.nft(f"""table inet wm_proxy {{
        chain services {{ type nat hook prerouting priority -100
            ip daddr 198.51.100.1 dnat ip to {theirs.ipv4}; ip6 daddr 2001:db8::1 dnat ip6 to {theirs.ipv6}; }}
        chain hiding {{ type nat hook postrouting priority 100; ct status dnat masquerade; }}
    }}""")
    place, namespace = ("place", "on the internet"), ("pod_namespace", "demo")
    sent, received = (("weavemesh_traffic_bytes_total", (("direction", way), place, namespace)) for way in DIRECTIONS)
    denied = (
        "weavemesh_denied_packets_total",
        (("direction", "ingress"), ("pod_namespace", "(containers)"), ("policy", "database,nothing")),
    )

    def counts():
        samples = scraped(one, "http://127.0.0.1:6782/metrics")
        return [samples.get(key, 0) for key in (sent, received, denied)]

    def traffic():
        for address in ("198.51.100.1", "2001:db8::1"):
            send(mine, address, count=5)
        for address in closed:
            send(guest, address, count=2)

    def wait_for(rounds):
        wanted = [before[0] + 10_000 * rounds, 4 * rounds]
        wait_until(lambda: counts()[::2] == wanted, what=f"the counts {wanted}")

    wait_until(lambda: mine.answers("198.51.100.1") and counts()[0], what="the place of the other host")
    time.sleep(CACHE_TTL_S)
    before = counts()
    traffic()
    wait_for(1)
    assert counts()[1] > before[1], "the errors of the closed port"
    kill_agent(one)
    traffic()
    one.weavemesh("up")
    wait_for(2)
    traffic()
    mine.cni("DEL")
    one.weavemesh("policy", "delete", "nothing", "database")
    wait_for(3)
    assert "weavemesh-traffic" not in other.nft("list tables"), "a host without metrics pays nothing"


def test_an_unusable_metrics_address_is_an_error(pair):
    one, _ = pair
    refused = one.weavemesh("up", "--metrics-addr", "192.0.2.77:6782", check=False)
    assert refused.returncode == 1
    assert refused.stderr.startswith("weavemesh: metrics cannot be served at 192.0.2.77:6782: ")
    assert "wm0" not in one.ip("-o", "link")


def _datapath(status):
    return status["encryption"]["datapath"].partition(" ")[0]
