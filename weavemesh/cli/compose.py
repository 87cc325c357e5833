"""`weavemesh compose` prepares a Compose project for the mesh without modifying the project's own files."""

import asyncio
import os
import shlex
from collections import defaultdict
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Final

import click
import yaml

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.terminal import paragraphs
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.result import Result
from weavemesh.containers.compose.causes import Case, Cause, refuse_grave, warnings
from weavemesh.containers.compose.files import Files, find_files
from weavemesh.containers.compose.host import asking_docker, inspect_host, with_external_networks
from weavemesh.containers.compose.leftovers import leftovers
from weavemesh.containers.compose.notes import notes, unprotected
from weavemesh.containers.compose.override import closed_networks, override
from weavemesh.containers.compose.placement import Placement
from weavemesh.containers.compose.policies import policies
from weavemesh.containers.compose.program import Compose
from weavemesh.containers.compose.project import Project
from weavemesh.containers.compose.results import ComposeWarning, PreparedProject, ProjectPolicies
from weavemesh.containers.description.own_data import single_service
from weavemesh.containers.dns.requests import REPLICAS, ReplicasQuery
from weavemesh.containers.docker import placeholders
from weavemesh.mesh.directory.requests import ask_names
from weavemesh.operations.status.explain import domain_of
from weavemesh.operations.status.requests import LOCAL, LOCAL_STATUS
from weavemesh.policy.requests import POLICIES

_SERVICES_NAMED_MAX: Final = 8
"""The first line of the output counts a longer list of services instead of naming them."""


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

    This command writes an override file, and keeps Compose from starting the project without it. `docker compose up`
    then starts the chosen services, which reach the others by name on any host. It prints one warning for each cause,
    and first names any data that a service leaves on this host. Requires Compose 2.24.4 or newer.
    """
    if bool(services) + runs_all + prints_policies > 1:
        raise UserError(
            "services, --all and --policies are mutually exclusive", remedy="give one of them", exit_status=2
        )
    program = Compose(env_files=env_file)
    files = find_files([*map(Path, file)] or program.listed_files(), is_default=not file)
    project_name = project_name or files.earlier_name()
    project = asyncio.run(with_external_networks(program.project(files.users, name=project_name)))
    if prints_policies:
        return _policies(project)
    earlier = files.earlier_services()
    named = [] if runs_all else list(dict.fromkeys(services)) or earlier
    project.check_placement(named)
    if "*" in project.profiles and named and project.services.keys() - named:
        remedy = "list the profiles by name there"
        raise UserError("COMPOSE_PROFILES=* would also start the services of other hosts here", remedy=remedy)
    agent = cli.agent()
    status = agent.ask(LOCAL_STATUS, LOCAL)
    domain = domain_of(status)
    if domain is None:
        remedy = "run `weavemesh set --unset no-dns`, then `weavemesh stop` and `weavemesh up`"
        raise UserError("this host runs no DNS server, which the services need", remedy=remedy)
    is_signed = partial(_is_signed, agent)
    host = asyncio.run(inspect_host(project, directory=files.users[0].parent, domain=domain, is_signed=is_signed))
    placement = Placement(project, named, _other_hosts(agent, project, own=status.agent.name))
    text = override(project, placement.assigned, host)
    program.check(files.users, text, name=project_name)
    cases = [
        *leftovers(placement, host, earlier=earlier),
        *notes(placement, host),
        *_isolation(agent, placement),
    ]
    refuse_grave(cases)
    if file:
        options = shlex.join(word for path in (*files.users, files.target) for word in ("-f", str(path)))
        cases.append(Case(Cause.OVERRIDE_SKIPPED, values=[options]))
    closed = closed_networks(project, host).values()
    if closed:
        text = f"# To leave the mesh, delete this file, and run: {placeholders.removal_command(project.name)}\n{text}"
    files.write(text, named, name=project_name and project.name)
    with asking_docker():
        asyncio.run(placeholders.place(project.name, closed, override=os.path.abspath(files.target)))
    return _written(files, placement, warnings(cases))


def _policies(project: Project) -> Result:
    cases = list(unprotected(project))
    refuse_grave(cases)
    exceptions = [warning.sentence for warning in warnings(cases)]
    written = policies(project)
    head = (
        f"# The networks of the Compose project {project.name}. Apply this together with the rest of the mesh file.\n"
    )
    if outside := project.outside_mesh():
        head += f"# These services have `network_mode`, so the policies do not apply to them: {', '.join(outside)}\n"
    text = yaml.safe_dump({"policies": written}, sort_keys=False, width=10_000, explicit_start=True)
    return Result(
        ProjectPolicies(policies=written),
        [head + text],
        notes=["nothing is isolated until you apply these with `weavemesh apply`", *exceptions],
    )


def _written(files: Files, placement: Placement, its_warnings: list[ComposeWarning]) -> Result:
    project = placement.project
    here = list(placement.here)
    away = list(placement.away)
    sentence = f"wrote {files.target}: the project {project.name} runs {_summary(here)} here"
    if away:
        sentence += f", and expects {_summary(away)} on other hosts"
    if max(len(here), len(away)) > _SERVICES_NAMED_MAX:
        sentence += " (`--json` lists them)"
    variable = None
    if not files.is_read:
        paths = os.pathsep.join(map(str, (*files.users, files.target)))
        variable = f"COMPOSE_FILE={shlex.quote(paths)}"
        place = "the environment" if "COMPOSE_FILE" in os.environ else ".env"
        sentence += f"; Compose reads that file only if you put this line into {place}:"
    value = PreparedProject(
        file=str(files.target),
        project=project.name,
        services=here,
        variable=variable,
        elsewhere=away,
        disabled=sorted(project.services.keys() - {*here, *away}),
        warnings=its_warnings,
    )
    text = [paragraphs([sentence]), f"{variable}\n" if variable else ""]
    return Result(value, text, notes=[warning.sentence for warning in its_warnings])


def _summary(services: list[str]) -> str:
    if len(services) > _SERVICES_NAMED_MAX:
        return f"{len(services)} services"
    return ", ".join(services) or "no service"


def _other_hosts(agent: ApiClient, project: Project, *, own: str) -> dict[str, set[str]]:
    """Return the other hosts that run each of the project's services, except for replicated ones."""
    hosts = defaultdict(set)
    for entry in ask_names(agent):
        project_name, service = single_service(entry.labels) or ("", "")
        if entry.peer != own and project_name == project.name:
            hosts[service].add(entry.nickname)
    return dict(hosts)


def _is_signed(agent: ApiClient, name: str) -> bool:
    return bool(agent.ask(REPLICAS, ReplicasQuery(name=name)).addresses)


def _isolation(agent: ApiClient, placement: Placement) -> Iterator[Case]:
    closing, *opening = policies(placement.project)
    applied = {policy.name for policy in agent.ask(POLICIES)}
    if closing not in applied:
        yield Case(Cause.NOT_ISOLATED)
        return
    if missing := set(opening) - applied:
        yield Case(Cause.POLICY_MISSING, places=missing)
    yield from (Case(Cause.PRE_START_OPEN, [name]) for name, service in placement.here.items() if service.pre_start)
