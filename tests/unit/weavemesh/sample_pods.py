"""The service for pods of a host whose other parts are stand-ins."""

from types import SimpleNamespace
from unittest.mock import patch

from tests.unit.weavemesh.local_api import sample_config
from tests.unit.weavemesh.sample_directory import SampleDirectory
from tests.unit.weavemesh.sample_policy import SampleEnforcer
from weavemesh.api.readiness import ReadinessLog
from weavemesh.containers.pods.service import PodService
from weavemesh.mesh.guard.service import Guard
from weavemesh.mesh.peers.routes import RouteTable


async def no_bridges(_):
    return ()


def pod_service(pool, *, bridges=no_bridges, options=None):
    kernel, directory = SimpleNamespace(bridges=bridges), SampleDirectory()
    # The check of the boot would list the kernel's tables, and write to the machine's own /run.
    with patch("weavemesh.mesh.guard.service.BootCheck"):
        guard = Guard(sample_config(options), peer="sample")
    return PodService(
        sample_config(options),
        pool=pool,
        directory=directory,
        kernel=kernel,
        enforcer=SampleEnforcer(),
        routes=RouteTable(),
        guard=guard,
        readiness=ReadinessLog(),
        mtu=1420,
    )
