"""The page "Kubernetes in five minutes" leads from two bare machines in two clouds to two connected pods."""

import pytest

from tests.kubernetes.cloud_recipe import STEP_S, created_by_recipe
from tests.kubernetes.image import BOX
from tests.kubernetes.waiting import wait_until
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(1500)]

PAGE = "docs/start/kubernetes.md"


def commands(heading):
    return "".join(block.text for block in blocks(PAGE, heading))


@pytest.mark.usefixtures("_can_run")
def test_a_pod_in_one_cloud_reaches_a_pod_in_the_other(tmp_path):
    """The machines already have the images. They reach no registry, so the lab's busybox replaces the public one."""
    with created_by_recipe(tmp_path, nodes=2, commands=commands("Create the cluster")) as (_, administrator):
        administrator.run(commands("Install weavemesh"))
        rollout, status = commands("Check the mesh").splitlines()
        administrator.run(rollout, timeout_s=STEP_S)
        wait_until(lambda: "Verdict: all is well" in administrator.run(f"{status} || true"), what="a good status")
        printed = administrator.run(commands("Connect two pods").replace("busybox", BOX), timeout_s=STEP_S)
        assert " 0% packet loss" in printed
