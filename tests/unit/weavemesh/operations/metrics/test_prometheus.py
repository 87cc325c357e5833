"""Tests that the Prometheus parser can read the exported metrics."""

import msgspec
from prometheus_client.parser import text_string_to_metric_families

from tests.unit.weavemesh.sample import ailing_report
from weavemesh.operations.metrics.exposition import exposition
from weavemesh.operations.metrics.families import families


def test_every_metric_is_read_back():
    report = ailing_report()
    read = {
        (sample.name, tuple(sorted(sample.labels.items()))): sample.value
        for family in text_string_to_metric_families(exposition(report).decode())
        for sample in family.samples
    }
    for family in families(report):
        for sample in family.samples:
            assert read[sample.name, tuple(sorted(sample.labels.items()))] == sample.value


def test_process_metrics_are_included():
    text = exposition(ailing_report()).decode()
    assert "\nprocess_resident_memory_bytes " in text
    assert "\nprocess_open_fds " in text


def test_nickname_of_a_peer_cannot_add_a_metric():
    report = ailing_report()
    nasty = msgspec.structs.replace(report.peers[1], nickname='x"} 1\nweavemesh_ok 1\n# \\')
    text = exposition(msgspec.structs.replace(report, peers=(report.peers[0], nasty))).decode()
    assert sum(line.startswith("weavemesh_ok ") for line in text.splitlines()) == 1
    (info,) = [
        sample
        for family in text_string_to_metric_families(text)
        for sample in family.samples
        if sample.name == "weavemesh_peer_info"
    ]
    assert info.labels["nickname"] == nasty.nickname
