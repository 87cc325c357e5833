"""The machines of the guide's recipe for cloud machines, and its first steps."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from tests.kubernetes.administrator import CREATE_SECRET, GUIDE, Administrator
from tests.kubernetes.clouds import TWO_CLOUDS, OneToOneCloud
from tests.kubernetes.cluster import Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.security_group import rules_of_guide
from tests.kubernetes.workloads import monitoring_images
from tests.toolkit.pages import blocks

NODES = 4
STEP_S = 900.0
CREATE, _APPLY, _CHECK = (block.text for block in blocks(GUIDE, "Cloud machines"))
INSTALL = _APPLY + CREATE_SECRET + _CHECK
_ADVERTISE, _APPLY_SAME_RANGE = (block.text for block in blocks(GUIDE, "Two clouds with the same private range"))
INSTALL_SAME_RANGE = _ADVERTISE + _APPLY_SAME_RANGE + CREATE_SECRET + _CHECK


@contextmanager
def created_by_recipe(
    folder: Path, *, images: Sequence[Path] = (), nodes: int = NODES, commands: str = CREATE, same_range: bool = False
) -> Iterator[tuple[Cluster, Administrator]]:
    """Open the security group and create the cluster, from a workstation on the internet. It has no pod network yet."""
    images = [project_image(), *monitoring_images(folder), *images]
    machines = Cluster(
        nodes, name=cluster_name(), images=images, clouds=TWO_CLOUDS, same_range=same_range, is_bare=True
    )
    with machines as cluster:
        workstation, first = cluster.add_host("workstation"), cluster.cloud_of("n1")
        assert cluster.internet is not None and isinstance(first, OneToOneCloud)
        public = sorted(set(map(cluster.public_address, cluster.nodes)))
        addresses = {
            "the public addresses of both clouds": public,
            "the public addresses of both clouds, and your own": [*public, cluster.internet.address(workstation)],
        }
        first.allow(rules_of_guide(addresses))
        administrator = Administrator(cluster, folder, workstation=workstation)
        administrator.run(commands, timeout_s=STEP_S)
        cluster.control.kubeconfig.write_text(administrator.kubeconfig.read_text())
        yield cluster, administrator
