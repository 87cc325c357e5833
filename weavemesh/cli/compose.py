"""`weavemesh compose` prepares a Compose project for the mesh without modifying the project's own files."""

import asyncio
import os
import shlex
from collections.abc import Collection, Iterator
from pathlib import Path

import click
import yaml

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.terminal import paragraphs
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.result import Result
from weavemesh.containers.compose.files import Files, find_files
from weavemesh.containers.compose.host import inspect_host
from weavemesh.containers.compose.notes import notes
from weavemesh.containers.compose.override import override
from weavemesh.containers.compose.policies import policies
from weavemesh.containers.compose.program import Compose
from weavemesh.containers.compose.project import Project
from weavemesh.containers.compose.results import PreparedProject, ProjectPolicies
from weavemesh.containers.docker import engine_api
from weavemesh.containers.docker.own_data import holds_data, is_replicated, runs_twice, single_service
from weavemesh.mesh.directory.model import PROJECT_LABEL, SERVICE_LABEL
from weavemesh.mesh.directory.requests import ask_names
from weavemesh.operations.status.explain import domain_of
from weavemesh.operations.status.requests import BRIEF, STATUS
from weavemesh.policy.requests import POLICIES


@click.command(cls=Command, example="compose web worker")
@click.argument(
    "services", nargs=-1, metavar="[SERVICE...]", help="the services of this host (default: as before, at first all)"
)
@click.option("--all", "runs_all", is_flag=True, help="run all services on this host")
@click.option("--policies", "prints_policies", is_flag=True, help="only print the policies for the project's networks")
@click.option("--file", "-f", multiple=True, metavar="FILE", help="as for Compose", shell_complete=completion.FILES)
@click.option("--env-file", multiple=True, metavar="FILE", help="as for Compose", shell_complete=completion.FILES)
@click.option("--project-name", "-p", metavar="NAME", help="as for Compose; the same on all hosts")
@click.pass_obj
def compose(
    cli: Invocation,
    services: tuple[str, ...],
    *,
    runs_all: bool,
    prints_policies: bool,
    file: tuple[str, ...],
    env_file: tuple[str, ...],
    project_name: str | None,
) -> Result:
    """Prepare the Compose project in this directory for the mesh, and choose which services run on this host.

    This command writes only an override file. `docker compose up` then starts the chosen services, which reach the
    others by name on any host. Requires Compose 2.24.4 or newer.
    """
    if bool(services) + runs_all + prints_policies > 1:
        raise UserError("services, --all and --policies exclude each other", remedy="give one of them", exit_status=2)
    program = Compose(env_files=env_file)
    files = find_files([*map(Path, file)] or program.listed_files(), is_default=not file)
    project_name = project_name or files.earlier_name()
    project = program.project(files.users, name=project_name)
    if prints_policies:
        return _policies(project)
    named = [] if runs_all else list(dict.fromkeys(services)) or files.earlier_services()
    project.check_placement(named)
    if program.enables_all_profiles and named and project.services.keys() - named:
        remedy = "list the profiles by name there"
        raise UserError("COMPOSE_PROFILES=* would also start the services of other hosts here", remedy=remedy)
    agent, local_services = cli.agent(), named or list(project.services)
    status = agent.ask(STATUS, BRIEF)
    domain = domain_of(status)
    if domain is None:
        remedy = "run `weavemesh set --unset no-dns`, then `weavemesh stop` and `weavemesh up`"
        raise UserError("this host runs no DNS server, which the services need", remedy=remedy)
    host = asyncio.run(inspect_host(domain))
    text = override(project, local_services, host)
    program.check(files.users, text, name=project_name)
    files.write(text, named, name=project_name and project.name)
    warnings = [
        *_duplicate_warnings(agent, project, local_services, own=status.agent.name),
        *notes(project, local_services, host),
        *_file_option_warnings(files),
        *_stale_container_warnings(project, local_services, host.containers),
        *_missing_policy_warnings(agent, project),
    ]
    return _written(files, project, local_services)._replace(notes=warnings)


def _policies(project: Project) -> Result:
    written = policies(project)
    head = (
        f"# The networks of the Compose project {project.name}. Apply this together with the rest of the mesh file.\n"
    )
    text = yaml.safe_dump({"policies": written}, sort_keys=False, width=10_000, explicit_start=True)
    return Result(
        ProjectPolicies(policies=written),
        [head + text],
        notes=["nothing is isolated until you apply these with `weavemesh apply`"],
    )


def _written(files: Files, project: Project, local_services: list[str]) -> Result:
    elsewhere = [name for name in project.services if name not in local_services]
    rest = f", and expects {', '.join(elsewhere)} on other hosts" if elsewhere else ""
    sentences = [f"wrote {files.target}: the project {project.name} runs {', '.join(local_services)} here{rest}"]
    variable = None
    if not files.is_read:
        paths = os.pathsep.join(map(str, (*files.users, files.target)))
        variable = f"COMPOSE_FILE={shlex.quote(paths)}"
        place = "the environment" if "COMPOSE_FILE" in os.environ else ".env"
        sentences.append(f"Compose reads that file only if you put this line into {place}:")
    value = PreparedProject(file=str(files.target), project=project.name, services=local_services, variable=variable)
    return Result(value, [paragraphs(sentences), f"{variable}\n" if variable else ""])


def _file_option_warnings(files: Files) -> Iterator[str]:
    if not files.is_automatic:
        options = shlex.join(word for path in (*files.users, files.target) for word in ("-f", str(path)))
        yield (
            "`docker compose -f` ignores COMPOSE_FILE, and would start all services here, outside the mesh; "
            f"omit -f, or use `docker compose {options}`"
        )


def _duplicate_warnings(agent: ApiClient, project: Project, local_services: list[str], *, own: str) -> Iterator[str]:
    others = [name for name in ask_names(agent) if name.peer != own]
    for name in local_services:
        service = project.services[name]
        has_data = any(is_written and holds_data(source) for source, is_written in project.storage(service))
        hosts = {other.nickname for other in others if single_service(other.labels) == (project.name, name)}
        if hosts and has_data and not is_replicated(service.labels):
            yield runs_twice(name, hosts, remedy="stop it there, name only the other services here")


def _stale_container_warnings(
    project: Project, local_services: Collection[str], containers: Collection[engine_api.ListedContainer]
) -> Iterator[str]:
    """Yield a warning for each local container whose service has moved to another host.

    `docker compose up` and `down` ignore such containers, so the user has to remove them.
    """
    for container in containers:
        labels = container.labels or {}
        service = labels.get(SERVICE_LABEL)
        if labels.get(PROJECT_LABEL) == project.name and service in project.services and service not in local_services:
            command = f"docker stop {container.name} && docker rm {container.name}"
            yield f"{service} still has a container here; `{command}` removes it; its volumes stay"


def _missing_policy_warnings(agent: ApiClient, project: Project) -> Iterator[str]:
    missing = policies(project).keys() - {policy.name for policy in agent.ask(POLICIES)}
    if next(iter(policies(project))) in missing:
        yield (
            "nothing is isolated yet: the whole mesh can connect to all services, until you apply the output of "
            "`weavemesh compose --policies`"
        )
    elif missing:
        yield f"the policy {min(missing)} is missing, so apply the output of `weavemesh compose --policies` again"
