"""The process that `tests.toolkit.node_agent` starts: a real agent whose cluster is what a test tells it."""

import inspect
import os
import socket
import sys
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from weavemesh.agent.agent import run_agent
from weavemesh.agent.foreground import run_in_foreground
from weavemesh.base.types import Endpoint
from weavemesh.config.agent_config import check
from weavemesh.config.options import Options, environment_options, merge

# While 0.7.0 is adjacent, this may run on its source, which takes no controller and answers the requests itself.
if "controller" in inspect.signature(run_agent).parameters:
    from tests.toolkit.told_cluster import ToldCluster

    run_agent = partial(run_agent, controller=ToldCluster)

if __name__ == "__main__":
    options = merge(Options(targets=tuple(sys.argv[1:]) or None), environment_options(os.environ))
    config = check(options, state_dir=Path("/var/lib/weavemesh"), run_dir=Path("/run/weavemesh"), environment={})
    config = replace(config, node=os.environ.get("WM_TEST_NODE", f"cluster/{socket.gethostname()}") or None)
    if health_addr := os.environ.get("WEAVEMESH_HEALTH_ADDR"):
        config = replace(config, health_addr=Endpoint.parse(health_addr))
    run_in_foreground(config, options, run_agent, environment=os.environ, say=sys.stderr.write)
