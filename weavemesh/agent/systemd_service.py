"""Starts and stops the agent through systemd, on hosts where a service manages it.

systemd provides no channel between a `weavemesh` command and the agent that it starts, so the two communicate through
files in the run directory. On a host that runs only containers, the agent's container takes the place of the service.
"""

import os
from collections.abc import Mapping, MutableMapping
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from typing import Final, TypeVar

import msgspec

from weavemesh.api.start_progress import StartReport
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import PRIVATE_DIR_MODE, make_directory, write_private
from weavemesh.config import options_file
from weavemesh.config.options import DEFAULT_RUN_DIR, Options
from weavemesh.config.sandbox import CONTAINER, Sandbox
from weavemesh.credentials.cluster_secret import ENVIRONMENT as SECRET_VARIABLE
from weavemesh.credentials.codes import KEY_DAMAGED, SECRET_UNUSABLE
from weavemesh.linux import container_host
from weavemesh.linux.systemd import Unit, service_of
from weavemesh.mesh.control.codes import OTHER_RANGE, RING_UNUSABLE

UNIT: Final = "weavemesh.service"
SERVICE_VARIABLE: Final = "WEAVEMESH_SERVICE"
"""Environment variable that tells weavemesh that it runs in the agent's container. The files in deploy/containers set
it to `container`.
"""

REQUEST_FILE: Final = "start-request"
"""File with the options that were passed to `weavemesh up`. It is kept until the agent is ready, because systemd may
have to restart the agent.
"""
FAILURE_FILE: Final = "start-failure"
"""File in which the agent records why it failed to start."""
STOPPED_FILE: Final = "stopped-service"
"""File that names the systemd service that a `weavemesh` command has stopped, so that `weavemesh up` knows which
service to start again.

It is not written for an enabled `weavemesh.service`, which `weavemesh up` finds anyway.
"""

_OPERATOR_CODES: Final = frozenset(code.name for code in (SECRET_UNUSABLE, KEY_DAMAGED, RING_UNUSABLE, OTHER_RANGE))
"""Codes of the startup failures that are caused by this host's own files, and therefore recur on every attempt."""

_T = TypeVar("_T")


class StartRequest(msgspec.Struct, frozen=True, kw_only=True):
    """The options that `weavemesh up` adds to the service's own options.

    Only options that persist across starts are included.
    """

    options: Options = Options()
    no_resume: bool = False
    state_dir: str | None = None


class Service:
    """The systemd service that manages the agent of a run directory."""

    def __init__(self, unit: Unit, *, run_dir: Path) -> None:
        self.unit, self._run_dir = unit, run_dir

    @property
    def environment(self) -> dict[str, str]:
        """The environment variables with which systemd would start the agent now."""
        return self.environment_with(options_file.variables())

    def environment_with(self, file: Mapping[str, str]) -> dict[str, str]:
        """Return the service's variables as they would be if the options file held `file`."""
        environment = dict(self.unit.variables)
        for path in self.unit.variable_files:
            environment |= file if path == options_file.PATH else options_file.variables(path)
        return environment

    @classmethod
    def in_charge(cls, run_dir: Path, *, agent_pid: int | None) -> "Service | None":
        """Return the systemd service that manages the agent of `run_dir`, or None if there is none.

        A service qualifies if it runs the process `agent_pid`, if a `weavemesh` command has stopped it, or if it is
        weavemesh's own unit and is started or enabled. The service that runs the calling process is never returned,
        because a command that started or stopped its own service would deadlock with systemd.
        """
        if container_host.is_reachable():
            return _Container(run_dir, agent_pid=agent_pid)
        stopped = _read(run_dir / STOPPED_FILE, str)
        for name in dict.fromkeys((agent_pid and service_of(agent_pid), stopped, UNIT)):
            if not name or name == service_of(os.getpid()) or (unit := Unit.named(name)) is None:
                continue
            service = cls(unit, run_dir=run_dir)
            if unit.main_pid == agent_pid or name == stopped:
                return service
            is_ours = name == UNIT and "--foreground" in unit.command and service.folder("run") == run_dir
            if is_ours and (unit.is_started or unit.is_enabled):
                return service
        return None

    @property
    def sandbox(self) -> Sandbox:
        return Sandbox.of_unit(self.unit.sandbox)

    @property
    def is_failing(self) -> bool:
        """Whether the service's agent has failed to start and has not become ready since."""
        return self.unit.is_started and (self._run_dir / FAILURE_FILE).exists()

    @property
    def is_starting(self) -> bool:
        """Whether a start is under way, and has not failed. Use this only while no agent has taken its lock."""
        return self.unit.is_started and not self.unit.awaits_restart and not self.is_failing

    @property
    def stopped_sentence(self) -> str:
        """The message that tells the user when the service will run again after `stop`."""
        boot = f" or the next boot; `systemctl disable {self.unit.name}` prevents the start at boot"
        return f"{self.unit.name} is stopped until `weavemesh up`{boot if self.unit.is_enabled else ''}"

    def folder(self, kind: str) -> Path | None:
        """Return the service's directory of the given kind, "run" or "state".

        Return None for the state directory if the service does not specify it.
        """
        words = [part for word in self.unit.command for part in word.split("=", 1)]
        named = dict(pairwise(words)).get(f"--{kind}-dir")
        named = named or self.environment.get(f"WEAVEMESH_{kind.upper()}_DIR")
        return Path("/", named) if named else DEFAULT_RUN_DIR if kind == "run" else None

    def obstacles(self) -> list[UserError]:
        """Return what would stop the service apart from its options: a binary file, or a read-only directory."""
        errors = []
        for path in self.unit.variable_files:
            try:
                options_file.read(path)
            except UserError as error:
                errors.append(error)
        for kind in ("state", "run"):
            directory = self.folder(kind)
            if directory is not None and not self.sandbox.can_write(directory):
                errors.append(
                    UserError(
                        f"the service cannot write to its {kind} directory {directory}",
                        remedy=f"remove WEAVEMESH_{kind.upper()}_DIR, or add `ReadWritePaths=` with `systemctl edit "
                        f"{self.unit.name}`",
                    )
                )
        return errors

    def start(self, request: StartRequest) -> None:
        """Start the service without waiting for the agent. Raises UserError if it cannot be started."""
        # systemd may be waiting to restart a failed agent, so stop the service first.
        self.stop()
        _write(self._run_dir / REQUEST_FILE, request)
        self.resume()

    def resume(self) -> None:
        """Start the service with the last request, but do not interrupt a start that is under way."""
        self.unit.start()

    def stop(self) -> None:
        """Stop the service until the next `weavemesh up` or the next boot. Raises UserError if it cannot be stopped."""
        self.unit.stop()
        forget_start(self._run_dir)
        if self.unit.name != UNIT or not self.unit.is_enabled:
            # `down` and `uninstall` must succeed even if the run directory is full.
            with suppress(UserError):
                _write(self._run_dir / STOPPED_FILE, self.unit.name)

    def failure(self) -> UserError | None:
        """Return the error with which the agent has exited since `start`, or None if it has not exited."""
        unit = Unit.named(self.unit.name)
        if (failure := _reported_failure(self._run_dir)) is not None:
            return failure
        # On a busy host, systemd may not answer in time.
        if unit is None or (unit.is_started and not unit.awaits_restart):
            return None
        return UserError(
            f"{self.unit.name} exited before the agent was ready", remedy=f"see `journalctl -u {self.unit.name}`"
        )

    @property
    def delay_advice(self) -> str:
        """Where to look if the agent has neither failed nor responded since `start`."""
        return f"`systemctl list-jobs` and `journalctl -u {self.unit.name}` show what delays it"


class _Container(Service):
    """Starts and stops an agent that runs in a container, with the same interface as for a systemd service.

    The container itself is managed by the host's systemd or by the container engine.
    """

    def __init__(self, run_dir: Path, *, agent_pid: int | None) -> None:
        unit = Unit(
            name="the container weavemesh",
            command=(),
            variables={},
            variable_files=(options_file.PATH,),
            main_pid=agent_pid or 0,
            is_enabled=False,
            is_started=agent_pid is not None,
            awaits_restart=False,
        )
        super().__init__(unit, run_dir=run_dir)

    @property
    def sandbox(self) -> Sandbox:
        return CONTAINER

    @property
    def stopped_sentence(self) -> str:
        return f"{super().stopped_sentence}, or until systemd starts it"

    @property
    def is_starting(self) -> bool:
        # The host's systemd cannot be asked, but the request stays until the agent is ready or is stopped.
        return (self._run_dir / REQUEST_FILE).exists() and self.failure() is None

    def resume(self) -> None:
        container_host.start_agent()

    def stop(self) -> None:
        container_host.stop_agent()
        forget_start(self._run_dir)

    def failure(self) -> UserError | None:
        return _reported_failure(self._run_dir)

    @property
    def delay_advice(self) -> str:
        return "for the cause, see `journalctl -u weavemesh`, or `docker logs weavemesh` if it has no systemd service"


def own_service(environment: Mapping[str, str], *, run_dir: Path) -> Service | None:
    """Return the service that runs this process, or None if systemd does not tell."""
    name = service_of(os.getpid())
    if unit := Unit.named(name) if name else None:
        return Service(unit, run_dir=run_dir)
    return _Container(run_dir, agent_pid=os.getpid()) if is_container(environment) else None


def is_container(environment: Mapping[str, str]) -> bool:
    """Return whether this process runs in the agent's container."""
    return environment.get(SERVICE_VARIABLE) == "container"


def is_this_process(environment: Mapping[str, str]) -> bool:
    """Return whether this process was started as a systemd service or as the agent's container."""
    if is_container(environment):
        return True
    return "INVOCATION_ID" in environment and os.getppid() == 1 and os.getsid(0) == os.getpid()


def add_skipped_variables(environment: MutableMapping[str, str]) -> None:
    """Add to `environment` the variables that systemd skipped when it parsed this service's environment files.

    Raises UserError if one of the files is not a text file.
    """
    name = service_of(os.getpid())
    unit = Unit.named(name) if name else None
    paths = unit.variable_files if unit else (options_file.PATH,) if is_container(environment) else ()
    written = {name: value for path in paths for name, value in options_file.read(path).items()}
    # Override a variable that is already set only if we can read all of the unit's environment files. Otherwise the
    # current value may come from a file that only systemd can read. Never override the secret: if we parsed it even
    # slightly differently from systemd, the host would end up with a different secret.
    # In a container, no file has set a variable.
    are_all_known = unit is not None and all(os.access(path, os.R_OK) for path in paths)
    for name, value in written.items():
        if name.startswith("WEAVEMESH_") and (name not in environment or (are_all_known and name != SECRET_VARIABLE)):
            environment[name] = value


def start_request(run_dir: Path) -> StartRequest:
    """Return the options that `weavemesh up` wrote to the run directory before it started the agent's service.

    The result is empty if the agent was started in another way.
    """
    return _read(run_dir / REQUEST_FILE, StartRequest) or StartRequest()


def needs_operator(error: UserError, *, is_configured: bool) -> bool:
    """Return whether restarting the agent would fail in the same way until an operator intervenes.

    An operator is needed for invalid options and for unusable files on this host. A disk error, a port in use or a
    wrong secret on another host may go away, so these failures are worth a retry.

    `is_configured` is True if the options and the secret were accepted before `error` occurred.
    """
    if is_configured:
        return error.problem.code in _OPERATOR_CODES
    return not (isinstance(error.__cause__, OSError) or error.is_disk_full)


def report_failure(run_dir: Path, *, error: UserError) -> None:
    """Record why the agent is exiting, for a `weavemesh up` that is waiting for it."""
    with suppress(UserError):
        _write(run_dir / FAILURE_FILE, StartReport.of(error))


def _reported_failure(run_dir: Path) -> UserError | None:
    report = _read(run_dir / FAILURE_FILE, StartReport)
    return None if report is None else report.error()


def forget_start(run_dir: Path) -> None:
    """Remove the files through which `weavemesh` commands and the agent's service coordinate startup. Call this after
    startup has succeeded or was abandoned.
    """
    for name in (REQUEST_FILE, FAILURE_FILE, STOPPED_FILE):
        with suppress(OSError):
            (run_dir / name).unlink()


def _read(path: Path, kind: type[_T]) -> _T | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=kind)
    except (OSError, msgspec.DecodeError, UnicodeDecodeError):
        return None


def _write(path: Path, content: object) -> None:
    make_directory(path.parent, mode=PRIVATE_DIR_MODE)
    write_private(path, msgspec.json.encode(content), overwrite=True)
