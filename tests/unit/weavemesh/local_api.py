"""Stand-ins for the two ends of the local API."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path

from tests.unit.weavemesh.sample import SampleAgent
from weavemesh.api.agent_process import SOCKET_NAME
from weavemesh.api.client import ApiClient
from weavemesh.api.server import ApiServer
from weavemesh.config.agent_config import check
from weavemesh.config.options import Options


@asynccontextmanager
async def serving(folder, *services):
    """A real server in this run folder."""
    server = ApiServer(folder / SOCKET_NAME, services)
    await server.open()
    try:
        async with asyncio.TaskGroup() as group:
            task = group.create_task(server.run())
            yield
            task.cancel()
    finally:
        await server.close()


def while_serving(folder, service, act):
    """The result of a function that blocks, such as a command."""

    async def run():
        async with serving(folder, service):
            return await asyncio.to_thread(act)

    return asyncio.run(run())


def asked(folder, question):
    """What `question` returns, which gets the client of a sample agent."""
    return while_serving(folder, SampleAgent(), lambda: question(ApiClient(folder / SOCKET_NAME)))


class DirectClient(ApiClient):
    """Has no socket. The method with the last words of a request's path answers: `policies_judge`."""

    def __init__(self):
        super().__init__(Path("/nowhere"))

    def ask(self, request, content=None):
        return getattr(self, request.path.removeprefix("/v1/").replace("/", "_"))(content or request.content())


def sample_config(options=None):
    return check(options or Options(), state_dir=Path("/state"), run_dir=Path("/run"), environment={})
