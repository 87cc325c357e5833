"""Metrics of real agents over TCP, read by the parser of Prometheus."""

import sys

import pytest
from prometheus_client.parser import text_string_to_metric_families

from tests.toolkit.agent import wait_until_well
from tests.toolkit.lab import wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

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


def test_an_unusable_metrics_address_is_an_error(pair):
    one, _ = pair
    refused = one.weavemesh("up", "--metrics-addr", "192.0.2.77:6782", check=False)
    assert refused.returncode == 1
    assert refused.stderr.startswith("weavemesh: metrics cannot be served at 192.0.2.77:6782: ")
    assert "wm0" not in one.ip("-o", "link")


def _datapath(status):
    return status["encryption"]["datapath"].partition(" ")[0]
