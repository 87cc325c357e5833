"""The service for pods of a host whose other parts are stand-ins."""

from types import SimpleNamespace

from tests.unit.weavemesh.local_api import host_with
from tests.unit.weavemesh.sample_directory import SampleDirectory
from tests.unit.weavemesh.sample_policy import SamplePolicies
from weavemesh.pods.service import PodService
from weavemesh.policy.service import PolicyService
from weavemesh.tunnel.service import TunnelService


async def no_bridges(_):
    return ()


def pod_service(pool, *, bridges=no_bridges, options=None):
    services = {
        PolicyService: SamplePolicies(),
        TunnelService: SimpleNamespace(kernel=SimpleNamespace(bridges=bridges)),
    }
    mesh = SimpleNamespace(own=SimpleNamespace(mtu=1420))
    return PodService(host_with(services, options=options, pool=pool, directory=SampleDirectory(), mesh=mesh))
