"""The service for pods of a host whose other parts are stand-ins."""

from unittest.mock import patch

from tests.unit.weavemesh.fake_kernel import FakeKernel
from tests.unit.weavemesh.local_api import sample_config
from tests.unit.weavemesh.sample_directory import SampleDirectory
from tests.unit.weavemesh.sample_policy import SampleEnforcer
from weavemesh.api.readiness import ReadinessLog
from weavemesh.containers.pods.service import PodService
from weavemesh.linux.host_view import HostViewer
from weavemesh.mesh.guard.service import Guard
from weavemesh.mesh.peers.routes import RouteTable


def pod_service(pool, *, kernel=None, options=None):
    kernel, directory = kernel or FakeKernel(), SampleDirectory()
    # The check of the boot would write to the machine's own /run.
    with patch("weavemesh.mesh.guard.service.BootCheck"):
        guard = Guard(sample_config(options), peer="sample", kernel=kernel)
    return PodService(
        sample_config(options),
        pool=pool,
        directory=directory,
        kernel=kernel,
        viewer=HostViewer("wm0", kernel=kernel),
        enforcer=SampleEnforcer(),
        routes=RouteTable(),
        guard=guard,
        readiness=ReadinessLog(),
        mtu=1420,
    )
