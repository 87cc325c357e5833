"""The hosts that an agent connects to, as commands name them."""

from collections.abc import Sequence

from weavemesh.api.client import ApiClient
from weavemesh.config.agent_config import parse_target
from weavemesh.status.requests import BRIEF, STATUS


def normalized(targets: Sequence[str], client: ApiClient) -> tuple[str, ...]:
    """The targets in the form that the agent uses. The default port is that of the running agent."""
    for text in targets:
        parse_target(text, default_port=1)  # report a typing error even if no agent runs
    port = client.ask(STATUS, BRIEF).agent.port
    return tuple(dict.fromkeys(parse_target(text, default_port=port) for text in targets))
