"""`weavemesh connect` and `weavemesh forget`: change the hosts that the running agent connects to."""

import argparse

from weavemesh.api.client import ApiClient
from weavemesh.cli.output import agent_of, print_sentences
from weavemesh.config.agent_config import parse_target
from weavemesh.control.requests import CONNECT, FORGET, ConnectRequest, ForgetRequest
from weavemesh.status.requests import BRIEF, STATUS


def connect(arguments: argparse.Namespace) -> int:
    """Add hosts. Hosts that were added before are no error."""
    client = agent_of(arguments)
    targets = normalized(arguments.targets, client)
    changed = client.ask(CONNECT, ConnectRequest(targets=targets, replace=arguments.replace))
    print_sentences(changed.sentences or (f"already connecting to {', '.join(targets)}",), as_json=arguments.json)
    return 0


def forget(arguments: argparse.Namespace) -> int:
    """Remove hosts. Hosts that were never added are no error."""
    client = agent_of(arguments)
    targets = normalized(arguments.targets, client)
    changed = client.ask(FORGET, ForgetRequest(targets=targets))
    print_sentences(changed.sentences or (f"not connecting to {', '.join(targets)}",), as_json=arguments.json)
    return 0


def normalized(targets: list[str], client: ApiClient) -> tuple[str, ...]:
    """The targets in the form that the agent uses. The default port is that of the running agent."""
    for text in targets:
        parse_target(text, default_port=1)  # report a typing error even if no agent runs
    port = client.ask(STATUS, BRIEF).agent.port
    return tuple(dict.fromkeys(parse_target(text, default_port=port) for text in targets))
