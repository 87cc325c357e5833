"""Helm 4 upgrades the last release and rolls it back as the guide says, under traffic."""

from functools import partial

import pytest

from tests.kubernetes.administrator import CREATE_SECRET
from tests.kubernetes.cluster import NODES, Cluster, cluster_name
from tests.kubernetes.image import name_of, project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.pod import apply, delete, only_from, start_pods, unanswered, web
from tests.kubernetes.product import Mesh
from tests.kubernetes.release import CHART, released_chart, released_image
from tests.kubernetes.waiting import wait_until
from tests.released.record import neighbour
from tests.toolkit.lab import LabError
from tests.toolkit.pings import denied, every_ping_answered

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

RELEASE = neighbour()
WAIT = "--wait=legacy"
OPTIONS = "options.interface=wm1,options.datapath=userspace"
"""They also show that the agents use the device of wireguard-go's pods under another name."""


@pytest.fixture(scope="module")
def cluster(_can_run):
    images = [project_image(), released_image(RELEASE)]
    with Cluster(NODES, name=cluster_name(), images=images, installer=INSTALLERS["plain"]) as cluster:
        yield cluster


def test_an_upgrade_and_a_rollback_keep_the_policies_and_the_pods_of_wireguard_go(cluster, administrator, tmp_path):
    mesh = Mesh(cluster)

    def wireguard_pods():
        return cluster.kubectl(
            "-n", "weavemesh", "get", "pods", "-l", "app.kubernetes.io/component=wireguard", "-o", "name"
        )

    def versions():
        return {mesh.status(node)["agent"]["version"] for node in cluster.nodes}

    old_chart, old_image = released_chart(RELEASE, tmp_path), name_of(released_image(RELEASE))
    administrator.run(f"helm install weavemesh {old_chart} --set image={old_image},{OPTIONS}")
    administrator.run(CREATE_SECRET)
    mesh.wait()
    mesh.wait_for_peers(NODES)
    *servers, friend, stranger = start_pods(cluster, web("web"), web("friend", replicas=1), web("stranger", replicas=1))
    addresses = [pod.address for pod in servers]
    wait_until(lambda: not unanswered([friend, stranger], addresses), what="answers from all servers")
    apply(cluster, policy := only_from("web", "friend"))
    before = wireguard_pods()

    upgrade = f"helm upgrade weavemesh {CHART} --set image={name_of(project_image())},{OPTIONS}"
    with denied((stranger, addresses), allow=partial(delete, cluster, policy)), every_ping_answered(friend, *addresses):
        administrator.run(f"{upgrade} {WAIT}")
        mesh.wait_for_rollout()
        assert RELEASE not in versions()
        # The guide's advice is needed only as long as this fails.
        with pytest.raises(LabError, match=r"weavemesh-wireguard.*Updated: 0/"):
            administrator.run(f"{upgrade} --wait --timeout 20s")
        administrator.run(f"helm rollback weavemesh 1 {WAIT}")
        mesh.wait_for_rollout()
        assert versions() == {RELEASE}
        assert all(map(friend.reaches, addresses)) and not any(map(stranger.reaches, addresses))
    assert wireguard_pods() == before
