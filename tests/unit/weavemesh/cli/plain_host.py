"""A host on which `up`, `set` and `down` run in this process, without root. Its files are in a temporary directory.

The commands are real. Only the agent's process, its API, systemd and the kernel are fakes.
"""

import os
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, patch

from msgspec.structs import replace

from tests.toolkit.stored_options import save_options
from tests.unit.weavemesh.sample import sound_report
from weavemesh.agent import background, systemd_service
from weavemesh.api.agent_process import RunningAgent
from weavemesh.api.client import AgentNotRunning, ApiClient
from weavemesh.api.requests import READY, Readiness
from weavemesh.api.start_progress import REPORT_ENV
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory
from weavemesh.cli.main import main
from weavemesh.config import options_file
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.linux.systemd import Unit
from weavemesh.operations.status.requests import LOCAL_STATUS, STATUS, STATUS_AFTER_CHANGE

RING = Path(__file__).parents[3] / "released/0.4.0/signed-mesh/branch/state/ring"
MANUAL_PID = 4711
SERVICE_PID = 4712


class PlainHost:
    def __init__(self, directory, monkeypatch, capsys):
        self.state = directory / "state"
        self.run_dir = directory / "run"
        self.file = directory / "etc/options"
        self.secret_file = directory / "etc/secret"
        self.file.parent.mkdir()
        self.secret = ClusterSecret.generate()
        self.secret.write(self.secret_file)
        self.pid = None
        """The process of the running agent."""
        self.config = None
        """The configuration of the last agent that was started."""
        self.agent_environment = {}
        self.unit = None
        self.service_status = None
        """The exit status that systemd has seen."""
        self.start_error = None
        """What the next agent raises instead of becoming ready."""
        self.answers = {
            READY: Readiness(ready=True, steps=("ready",), known=1),
            STATUS: sound_report(),
            LOCAL_STATUS: sound_report(),
            STATUS_AFTER_CHANGE: sound_report(),
        }
        self.asked = []
        self._monkeypatch = monkeypatch
        self._capsys = capsys
        self._install(directory)

    def _install(self, directory):
        for name in [name for name in os.environ if name.startswith("WEAVEMESH_")]:
            self._monkeypatch.delenv(name)
        # The agent changes its working directory.
        self._monkeypatch.chdir(directory)
        self._monkeypatch.setattr(os, "fsync", lambda _: None)
        self._monkeypatch.setattr(options_file, "PATH", self.file)
        self._monkeypatch.setattr(RunningAgent, "find", self._find)
        self._monkeypatch.setattr(ApiClient, "ask", self._ask)
        self._monkeypatch.setattr(Unit, "named", lambda name: self.unit if name == systemd_service.UNIT else None)
        self._monkeypatch.setattr(background.StartingAgent, "start", self._spawn)
        for module in ("config.folders", "cli.set", "cli.starting.start", "agent.boot"):
            self._monkeypatch.setattr(f"weavemesh.{module}.DEFAULT_STATE_DIR", self.state)
        for module in ("config.folders", "cli.shared.invocation", "agent.boot", "agent.systemd_service"):
            self._monkeypatch.setattr(f"weavemesh.{module}.DEFAULT_RUN_DIR", self.run_dir)
        fakes = {
            "config.agent_config.DEFAULT_FILE": self.secret_file,
            "cli.secret.DEFAULT_FILE": self.secret_file,
            "cli.starting.preparation.check_privileges": lambda: None,
            "agent.foreground.run_in_foreground": self._run_agent,
            "agent.systemd_service.service_of": lambda pid: systemd_service.UNIT if pid == SERVICE_PID else None,
            "agent.systemd_service.is_this_process": lambda environment: "INVOCATION_ID" in environment,
            "agent.guard_units.install": list,
            "access.overlap.first_start.pick_range": AsyncMock(return_value=None),
            "access.overlap.first_start.check": AsyncMock(),
            "containers.podman.installation.set_up": lambda: None,
            "containers.podman.installation.remove": lambda **_: [],
            "linux.systemd.is_running": lambda: self.unit is not None,
            "linux.systemd._systemctl": self._systemctl,
        }
        for name, fake in fakes.items():
            self._monkeypatch.setattr(f"weavemesh.{name}", fake)

    def run(self, *words, status=0, **variables):
        """Run a command with these additional variables, and return all that it has printed, in one line."""
        with patch.dict(os.environ, variables):
            actual = main([str(word) for word in words])
        printed = " ".join("".join(self._capsys.readouterr()).split())
        assert actual == status, printed
        return printed

    def restart(self, *words, **variables):
        """Stop the agent, run `up`, and return the options of the new agent."""
        self.run("stop")
        self.run("up", *words, **variables)
        return self.config.options

    def boot(self):
        """Let systemd start the service without any command, and return the options of its agent."""
        self.pid = None
        self._systemctl("start")
        assert self.service_status == 0, self._capsys.readouterr().err
        return self.config.options

    def install_service(self, *arguments, is_enabled=True, **settings):
        unit = Unit(
            name=systemd_service.UNIT,
            command=("weavemesh", "up", "--foreground", *arguments),
            variables={},
            variable_files=(self.file,),
            main_pid=0,
            is_enabled=is_enabled,
            is_started=False,
            awaits_restart=False,
        )
        self.unit = replace(unit, **settings)

    def become_member(self):
        """Store the address ring of a mesh with the default range."""
        with StateDirectory.open(self.state):
            state_files.RING.path(self.state).touch(mode=0o600)
            state_files.RING.path(self.state).write_bytes(RING.read_bytes())

    def _find(self, run_dir):
        if self.pid is None or run_dir != self.run_dir:
            return None
        return SimpleNamespace(pid=self.pid, end=self._end)

    def _end(self):
        self.pid = None
        return "the agent has ended"

    def _ask(self, request, content=None):
        if self.pid is None:
            raise AgentNotRunning(self.run_dir)
        self.asked.append((request, content))
        answer = self.answers[request]
        if isinstance(answer, UserError):
            raise answer
        return answer

    def _spawn(self, command, *, run_dir, environment):
        assert run_dir == self.run_dir
        with patch.dict(os.environ, {**environment, REPORT_ENV: ""}, clear=True):
            status = main(command[command.index("up") :])
        assert status == 0, self._capsys.readouterr().err
        return SimpleNamespace(pid=self.pid, wait=lambda *_, **__: background.Ready("ready"), leave=lambda: None)

    def _run_agent(self, config, options, _run_agent, *, environment, **_):
        if self.pid is not None:
            raise UserError("another agent runs already", remedy="stop it")
        if self.start_error:
            raise self.start_error
        with StateDirectory.open(config.state_dir):
            save_options(config.state_dir, options, file_targets=config.launch.file_targets)
        systemd_service.forget_start(config.run_dir)
        self.config = config
        self.agent_environment = dict(environment)
        self.pid = SERVICE_PID if "INVOCATION_ID" in environment else MANUAL_PID

    def _systemctl(self, verb, *names):
        if verb == "start":
            environment = {**self.unit.variables, **options_file.variables(), "INVOCATION_ID": "1"}
            with patch.dict(os.environ, environment, clear=True):
                self.service_status = main(self.unit.command[1:])
            is_started = self.service_status == 0
            self.unit = replace(self.unit, is_started=is_started, main_pid=SERVICE_PID if is_started else 0)
        elif verb == "stop":
            if self.pid == SERVICE_PID:
                self.pid = None
            self.unit = replace(self.unit, is_started=False, main_pid=0)
        elif names == (self.unit.name,):
            self.unit = replace(self.unit, is_enabled=verb == "enable")
