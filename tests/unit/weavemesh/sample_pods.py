"""The service for pods of a host whose other parts are stand-ins."""

from types import SimpleNamespace

from tests.unit.weavemesh.local_api import host_with
from tests.unit.weavemesh.sample_directory import SampleDirectory
from tests.unit.weavemesh.sample_policy import SamplePolicies
from weavemesh.pods.service import PodService


async def no_bridges(_):
    return ()


def pod_service(pool, *, bridges=no_bridges, options=None):
    mesh = SimpleNamespace(own=SimpleNamespace(mtu=1420))
    host = host_with(options=options, pool=pool, directory=SampleDirectory(), mesh=mesh)
    return PodService(host, kernel=SimpleNamespace(bridges=bridges), policy=SamplePolicies())
