"""The test cluster itself, with a plain bridge instead of weavemesh."""

from pathlib import Path

import pytest

from tests.kubernetes.bridge import install_bridge
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.folder import clusters_folder
from tests.kubernetes.node import is_running
from tests.kubernetes.pod import start_pods, unanswered, web
from tests.toolkit.lab import CGROUPS

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


@pytest.fixture
def bare(_can_run):
    with Cluster(2, name=cluster_name()) as cluster:
        yield cluster


def test_nodes_wait_for_a_network_and_the_cluster_is_removed_completely(bare):
    messages = bare.kubectl("get", "nodes", "-o", "jsonpath={.items[*].status.conditions[?(@.type=='Ready')].message}")
    assert messages.count("cni plugin not initialized") == 2
    install_bridge(bare)
    bare.kubectl("wait", "--for=condition=Ready", "nodes", "--all", "--timeout=110s")
    pods = start_pods(bare, web("web"))
    assert not unanswered(pods, [pod.address for pod in pods])
    assert pods[0].name == bare.kubectl("exec", pods[0].name, "--", "hostname").strip()
    machines = [bare.network.machine, *(node.machine for node in bare.nodes.values())]
    bare.__exit__()
    assert not [machine.name for machine in machines if is_running(machine.init_pid)]
    assert not is_running(pods[0].pid)
    assert not (clusters_folder() / bare.name).exists()
    assert not [found for root in (CGROUPS, *CGROUPS.iterdir()) for found in root.glob(f"{bare.name}-*")]
    assert str(clusters_folder() / bare.name) not in Path("/proc/self/mounts").read_text()
