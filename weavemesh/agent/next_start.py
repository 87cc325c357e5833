"""Reports now what would stop the agent's next start, which may be a reboot when nobody is watching."""

import asyncio
import errno
import os
import socket
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from weavemesh.agent import systemd_service
from weavemesh.base import service
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.config import codes, options_file, stored, variables
from weavemesh.config.agent_config import InvalidOption, Launch, changed_options
from weavemesh.config.options import Options, variable
from weavemesh.config.resolution import Sources, well_formed
from weavemesh.config.start_checks import MeshRanges, Obstacle, PlannedStart
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.credentials.codes import SECRET_UNUSABLE
from weavemesh.linux.codes import INTERFACE_TAKEN
from weavemesh.linux.wireguard import datapath
from weavemesh.mesh.host import Host

UNIT_INTERVAL_S: Final = 30.0
"""Interval at which the unit is read again. That starts a process, so it is not done for each status."""


class NextStartCheck(service.Service):
    """Checks the options, the secret and the proxy password of the next start, and watches the options file."""

    def __init__(self, host: Host) -> None:
        self._config, self._mesh, self._readiness = host.config, host.mesh, host.readiness
        self._unknown_variables = tuple(variables.problems(os.environ, ignored=options_file.variables()))
        self._service: systemd_service.Service | None = None
        self._inherited: dict[str, str] = {}
        """The variables of this process that neither its unit nor a readable file explains. They are taken to last."""

    async def open(self) -> None:
        if (launch := self._config.launch) is None:
            return
        # The values of these variables have worked, and are gone from this process. Any valid value stands in for them.
        self._inherited = dict.fromkeys(launch.secret_variables, ClusterSecret.generate().text())
        if launch.is_service:
            await self._read_unit()
            self._inherited |= launch.variables.variables()
            explained = self._service.environment if self._service else {}
            self._inherited = {name: value for name, value in self._inherited.items() if name not in explained}

    async def run(self) -> None:
        while self._service is not None:
            await asyncio.sleep(UNIT_INTERVAL_S)
            await self._read_unit()

    async def problems(self) -> Iterable[Problem]:
        if (launch := self._config.launch) is None:
            return self._unknown_variables
        try:
            start = await asyncio.to_thread(self._plan, launch)
            faults = await asyncio.to_thread(options_file.faults, options_file.PATH)
        except UserError as error:
            return [_problem(error), *self._unknown_variables]
        # The remedy of a change is a restart, which must not fail. The code cannot declare this cause, because
        # `options-invalid` also reports harmless lines.
        of_start = await self._fatal_problems(start) or self._pending_changes(launch, start)
        return [*of_start, *faults, *self._unknown_variables]

    async def _read_unit(self) -> None:
        found = await asyncio.to_thread(systemd_service.own_service, os.environ, run_dir=self._config.run_dir)
        self._service = found or self._service

    def _pending_changes(self, launch: Launch, start: PlannedStart) -> list[Problem]:
        """Return a problem if the options file has changed in a way that a restart would apply."""
        now = well_formed(start.sources.file)
        if now == launch.file:
            return []
        # The targets may have changed while the agent runs, and their order does not matter.
        running, upcoming = self._config.options.without(["targets"]), start.resolved.options.without(["targets"])
        differing = changed_options(running, wanted=upcoming)
        if set(start.partial_config.targets) != {view.target for view in self._mesh.core.targets()}:
            differing.insert(0, "targets")
        if not (changed := [variable(name) for name in differing if getattr(now, name) != getattr(launch.file, name)]):
            return []
        sentence = (
            f"the change of {', '.join(changed)} in {options_file.PATH} has no effect until the agent is restarted"
        )
        return [codes.OPTIONS_CHANGED(sentence, remedy="run `weavemesh stop` and `weavemesh up`")]

    async def _fatal_problems(self, start: PlannedStart) -> list[Problem]:
        config = self._config
        errors = await asyncio.to_thread(self._service.obstacles) if self._service else []
        # Until the agent is ready, the host may not be a member, and its ranges can still change.
        ranges = MeshRanges(config.ipalloc_range, str(config.ipalloc_range6 or "")) if self._readiness.ready else None
        obstacles = await asyncio.to_thread(start.obstacles, ranges)
        if not obstacles:
            obstacles = await self._host_obstacles(start)
        return [
            *map(_problem, errors),
            *(
                _problem(obstacle.error, subject=variable(obstacle.option))
                for obstacle in obstacles
                if not self._is_reported_elsewhere(obstacle)
            ),
        ]

    async def _host_obstacles(self, start: PlannedStart) -> list[Obstacle]:
        """Return an obstacle if this host cannot provide a new port or a new tunnel device."""
        now, wanted, errors = self._config, start.partial_config, []
        if wanted.port != now.port and _is_taken(wanted.port):
            errors.append(InvalidOption("port", f"port {wanted.port} is in use", remedy="free it"))
        for name in ("datapath", "interface"):
            if getattr(wanted, name) != getattr(now, name) and name in start.resolved.settings:
                try:
                    await datapath.choose(wanted.interface, wanted.datapath)
                except UserError as error:
                    option = "interface" if error.problem.code == INTERFACE_TAKEN.name else name
                    errors.append(InvalidOption(option, error.sentence, remedy="correct that"))
                break
        return [start.blame(error) for error in errors]

    def _is_reported_elsewhere(self, obstacle: Obstacle) -> bool:
        """Return whether the obstacle is the secret file that the agent follows, which has a problem of its own."""
        problem = self._mesh.secrets.problem
        return obstacle.path is not None and obstacle.path == self._mesh.secrets.file and problem is not None

    def _plan(self, launch: Launch) -> PlannedStart:
        # The operator may have mounted more into a container. Reading the files there shows what it can see.
        sandbox = self._service.sandbox if self._service and not systemd_service.is_container(os.environ) else None
        config = self._config
        return PlannedStart(self._sources(launch), state_dir=config.state_dir, run_dir=config.run_dir, sandbox=sandbox)

    def _sources(self, launch: Launch) -> Sources:
        config = self._config
        sources = stored.read(config.state_dir, is_service=launch.is_service)
        # The agent may have yet to store its options.
        sources = replace(sources, last=sources.last.confirmed(file_targets=launch.file_targets))
        if launch.is_service:
            environment = self._service.environment_with(sources.file) if self._service else {}
            return sources.of_service(command=launch.arguments, environment=self._inherited | environment)
        # Nobody knows the next command line. Whoever needs a variable or this option for the secret will give it again.
        given = (launch.arguments, launch.variables)
        accepts_weak = Options(force_weak_secret=any(options.force_weak_secret for options in given) or None)
        return replace(sources, arguments=accepts_weak, variables=self._inherited)


def _is_taken(port: int) -> bool:
    """Return whether another socket is bound to this TCP or UDP port."""
    for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
        with socket.socket(socket.AF_INET, kind) as probe:
            # Connections that linger after their listener has closed are no obstacle.
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, kind == socket.SOCK_STREAM)
            try:
                probe.bind(("0.0.0.0", port))
            except OSError as error:
                return error.errno == errno.EADDRINUSE
    return False


def _problem(error: UserError, *, subject: str = "") -> Problem:
    sentence = f"the agent's next start would fail: {error.sentence}"
    if error.problem.code == SECRET_UNUSABLE.name:
        return SECRET_UNUSABLE(sentence, remedy=error.remedy, subject=subject)
    return codes.OPTIONS_INVALID(sentence, remedy=error.remedy, subject=subject)
