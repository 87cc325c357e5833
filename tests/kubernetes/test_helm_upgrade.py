"""Helm 4 waits for an upgrade as the guide says, and leaves wireguard-go running."""

import pytest

from tests.kubernetes.administrator import CREATE_SECRET
from tests.kubernetes.image import name_of, project_image
from tests.kubernetes.pod import start_pods, unanswered, web
from tests.kubernetes.product import Mesh
from tests.kubernetes.waiting import wait_until
from tests.toolkit.lab import LabError

pytestmark = [pytest.mark.root, pytest.mark.plain, pytest.mark.timeout(900)]

WAIT = "--wait=legacy"


def test_an_upgrade_and_a_rollback_are_waited_for_and_keep_the_pods_of_wireguard_go(cluster, administrator):
    mesh = Mesh(cluster)
    # The options also show that the agents use the device of these pods under another name.
    values = f"image={name_of(project_image())},options.interface=wm1,options.datapath=userspace"
    release = f"weavemesh deploy/kubernetes/chart/weavemesh --set {values}"

    def wireguard_pods():
        return cluster.kubectl(
            "-n", "weavemesh", "get", "pods", "-l", "app.kubernetes.io/component=wireguard", "-o", "name"
        )

    administrator.run(f"helm install {release}")
    administrator.run(CREATE_SECRET)
    mesh.wait()
    mesh.wait_for_peers(len(cluster.nodes))
    pods = start_pods(cluster, web("web"))
    before = wireguard_pods()

    upgrade = f"helm upgrade {release},podLabels.team=7"
    administrator.run(f"{upgrade} {WAIT}")
    mesh.wait_for_rollout()
    # The guide's advice is needed only as long as this fails.
    with pytest.raises(LabError, match=r"weavemesh-wireguard.*Updated: 0/"):
        administrator.run(f"{upgrade} --wait --timeout 20s")
    administrator.run(f"helm rollback weavemesh 1 {WAIT}")
    mesh.wait_for_rollout()
    assert wireguard_pods() == before
    addresses = [pod.address for pod in pods]
    wait_until(lambda: not unanswered(pods, addresses), what="answers between all pods")
