"""Decides whether the options that `weavemesh up` is given can take effect. This module does no I/O."""

from typing import NamedTuple

from weavemesh.config.agent_config import Launch, changed_options
from weavemesh.config.options import Options, merge
from weavemesh.config.proxy import PASSWORD_VARIABLE
from weavemesh.config.resolution import Sources, well_formed
from weavemesh.credentials.cluster_secret import ENVIRONMENT as SECRET_VARIABLE


class Differences(NamedTuple):
    """The names of the options in which a start would differ from the running agent."""

    conflicting: list[str]
    """Options for which the user wants another value. That takes a restart."""
    omitted: list[str]
    """Options that the agent has, but the user has not given again."""


def compare_with_running(running: Options, *, wanted: Options, upcoming: Options) -> Differences:
    """Compare the `running` agent with a new one that would have the `upcoming` options, of which some are `wanted`.

    Targets make no difference, because a running agent accepts more of them.
    """
    # A trusted key outlasts its option.
    upcoming = merge(upcoming, running.only(["admin"]))
    names = [name for name in changed_options(running, wanted=upcoming) if name != "targets"]
    return Differences(
        conflicting=[name for name in names if name in wanted.given()],
        omitted=[name for name in names if name not in wanted.given()],
    )


def ignored_by_service(given: Options, *, effective: Options) -> set[str]:
    """Return the names of the `given` options for which the service, whose options are `effective`, has other values.

    Targets are never ignored, because they are added to those of the service.
    """
    return set(changed_options(effective, wanted=merge(given, effective))) - {"targets"}


def launch_of(sources: Sources, *, is_service: bool) -> Launch:
    """Return what an agent has to remember of its start to foresee the next one. It holds no secret."""
    environment = sources.agent_environment
    return Launch(
        is_service=is_service,
        arguments=merge(sources.command_line, sources.service_command),
        variables=well_formed(environment),
        secret_variables=tuple(name for name in (SECRET_VARIABLE, PASSWORD_VARIABLE) if environment.get(name)),
    )
