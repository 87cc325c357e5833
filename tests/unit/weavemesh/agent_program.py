"""A program that starts like the agent but only serves the local API. Its first argument says how it behaves.

It can be: ready, waits, fails, dies, hangs (ignores SIGTERM), removed (will never be ready). The other arguments are
the state folder and the run folder.
"""

import asyncio
import os
import signal
import sys
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path

from tests.unit.weavemesh.local_api import serving
from tests.unit.weavemesh.sample import SampleAgent
from weavemesh.agent.foreground import run_in_foreground
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.config.agent_config import AgentConfig, check
from weavemesh.config.options import Options
from weavemesh.linux import namespace_lock


async def run_sample(config: AgentConfig, *, on_ready: Callable[[str], None], **_) -> None:
    behaviour = sys.argv[1]
    if behaviour == "fails":
        async with asyncio.TaskGroup():
            raise UserError("port 6783 is taken", remedy="choose another with --port")
    if behaviour == "dies":
        sys.stdout.write("last words\n")
        sys.stdout.flush()
        os._exit(7)
    agent = SampleAgent()
    agent.readiness.step("waiting for the first host")
    loop = asyncio.get_running_loop()
    loop.add_signal_handler(signal.SIGTERM, agent.stopped.set if behaviour != "hangs" else lambda: None)
    async with serving(config.run_dir, agent):
        if behaviour == "removed":
            agent.ring.can_leave = False
            agent.readiness.refuse(
                Problem(code="unknown", sentence="this host was removed", remedy="begin as a new host")
            )
        elif behaviour != "waits":
            agent.readiness.finish("ready: n1 has 10.32.0.1")
            on_ready("ready: n1 has 10.32.0.1")
        await agent.stopped.wait()


def main(say: Callable[[str], None] = print) -> None:
    state_dir, run_dir = Path(sys.argv[2]), Path(sys.argv[3])
    options = Options(targets=("host1",), nickname="n1", secret_file=os.environ.get("WEAVEMESH_SECRET_FILE"))
    config = check(options, state_dir=state_dir, run_dir=run_dir, environment={})
    # Tests run several of these programs at once, in the machine's network namespace.
    namespace_lock.take = nullcontext
    try:
        run_in_foreground(config, options, run_sample, environment=os.environ, say=say)
    except UserError as error:
        sys.exit(f"weavemesh: {error}")
