"""Runs the agent in this process: takes the agent lock, saves the options, and reports the outcome of startup.

The outcome is reported to systemd (sd_notify(3)), or through a pipe to `weavemesh up` (`weavemesh.agent.background`).
"""

import asyncio
import gc
import os
import socket
import sys
from collections.abc import Awaitable, Callable, MutableMapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Protocol

import msgspec

from weavemesh.agent import systemd_service
from weavemesh.agent.boot_gate import BootGate
from weavemesh.agent.cleanup import remove_tunnel_device
from weavemesh.api.agent_process import AgentLock
from weavemesh.api.start_progress import NOTIFY_ENV, REPORT_ENV, StartReport
from weavemesh.base import state_files
from weavemesh.base.errors import NewerState, UserError
from weavemesh.base.state_directory import LOST, StateDirectory, remove_file, set_aside, write_file
from weavemesh.config import last_start
from weavemesh.config.agent_config import DEFAULT_INTERFACE, AgentConfig, changed_options
from weavemesh.config.folders import keep_state_dir
from weavemesh.config.last_start import LastStart
from weavemesh.config.options import KEPT, Options
from weavemesh.linux import namespace_lock
from weavemesh.linux.wireguard.datapath import kernel_has_wireguard

SAVE_RETRY_S = 1.0
"""Interval between attempts to save the options, for example until a full disk has free space again."""
SWITCH_INTERVAL_S = 0.001
"""How long a busy thread keeps the interpreter lock from the event loop, which needs it back after each system call.
With Python's default of 5 ms, a DNS query waits several times that long while a thread renders metrics or sorts flows.
"""
GC_THRESHOLDS = 2000, 10, 200
"""When Python collects each generation. A full collection stops the agent for as long as it takes to scan all objects,
and frees hardly anything, so it must be rare. The younger generations stay small enough for a pause of milliseconds.
"""


class RunAgent(Protocol):
    """A function that runs the agent until it is stopped, and raises UserError if the agent cannot start."""

    def __call__(self, config: AgentConfig, *, on_ready: Callable[[str], None], gate: BootGate) -> Awaitable[None]: ...


def run_in_foreground(
    config: AgentConfig,
    options: Options,
    run_agent: RunAgent,
    *,
    environment: MutableMapping[str, str],
    say: Callable[[str], None],
) -> None:
    """Run the agent in this process until it stops.

    Raises UserError if the agent cannot start, after releasing the lock, restoring the previous options and reporting
    the failure.
    """
    reporter = _StartReporter(environment)
    # Other users must not be able to read the files that the agent writes.
    os.umask(0o077)
    sys.setswitchinterval(SWITCH_INTERVAL_S)
    gc.set_threshold(*GC_THRESHOLDS)
    with suppress(OSError):
        # Set the process name that `ps -e`, `top` and `pgrep` show.
        Path("/proc/self/comm").write_text("weavemesh")
    try:
        _run(config, options, run_agent, reporter, say)
    except UserError as error:
        reporter.report(StartReport.of(error))
        raise
    finally:
        reporter.notify("STOPPING=1")


def _run(
    config: AgentConfig, options: Options, run_agent: RunAgent, reporter: "_StartReporter", say: Callable[[str], None]
) -> None:
    lock = AgentLock.take(config.run_dir)
    try:
        with namespace_lock.take(), _SavedOptions(config.state_dir, options) as saved:

            def persist_options(*, is_retry: bool = False) -> None:
                try:
                    saved.confirm(file_targets=config.launch.file_targets if config.launch else ())
                    if config.node is None:
                        keep_state_dir(config.run_dir, state_dir=config.state_dir)
                except UserError as error:
                    if not is_retry:
                        say(f"the options are not saved for the next start yet: {error}")
                    asyncio.get_running_loop().call_later(SAVE_RETRY_S, partial(persist_options, is_retry=True))

            def on_ready(sentence: str) -> None:
                persist_options()
                systemd_service.forget_start(config.run_dir)
                reporter.report(StartReport(sentence=sentence))
                reporter.notify(f"READY=1\nSTATUS={sentence}")
                say(sentence)
                # What the start has built, such as the client of Kubernetes, stays. No later collection need scan it.
                gc.collect(1)
                gc.freeze()

            async def run() -> None:
                gate = BootGate(reporter.notify)
                gate.note_step()
                effective = config if saved.earlier is None else await _retire_old_device(config, saved.earlier, say)
                await _run_and_unwrap(run_agent(effective, on_ready=on_ready, gate=gate))

            reporter.notify("STATUS=starting")
            asyncio.run(run())
    finally:
        lock.release()


async def _retire_old_device(config: AgentConfig, last: Options, say: Callable[[str], None]) -> AgentConfig:
    """Handle a change of interface name or datapath since the agent's last run, whose options are `last`. Return the
    configuration with which to start the agent.

    If the interface name has changed, the old tunnel device is removed. If the userspace datapath is no longer
    requested, the kernel datapath is selected where available, so that the old userspace device is not reused.
    """
    interface = last.interface or DEFAULT_INTERFACE
    if interface != config.interface:
        for sentence in await remove_tunnel_device(interface):
            say(sentence)
    # The previous start forced the userspace data path, and this start does not. `auto` would keep using the existing
    # userspace device, so select the kernel explicitly.
    if last.datapath == "userspace" and config.written.datapath is None and await kernel_has_wireguard():
        return msgspec.structs.replace(config, datapath="kernel")
    return config


async def _run_and_unwrap(agent: Awaitable[None]) -> None:
    """Run the agent. If it raises an exception group that contains only UserErrors, raise the first of them instead."""
    try:
        await agent
    except BaseExceptionGroup as group:
        error: BaseException = group
        while isinstance(error, BaseExceptionGroup):
            if error.split(UserError)[1] is not None:
                # The exception group contains something other than a UserError, so keep the full traceback.
                raise
            error = error.exceptions[0]
        raise error from None


class _SavedOptions:
    """A context manager that records the start, and restores the previous record if the start fails.

    If the disk is full and an earlier start has succeeded, startup continues and `confirm` saves the options later.
    Entering the context raises UserError if another agent is using the state directory.
    """

    def __init__(self, state_dir: Path, options: Options) -> None:
        self._state_dir = state_dir
        self._options = options
        self._was_ready = False
        self._stale: Options | None = None
        """The options of the agent's last run, while they are still in the record because the disk is full."""
        self.earlier: Options | None = None
        """The options of the agent's last run, or None if there was none."""

    def __enter__(self) -> "_SavedOptions":
        self._dir_existed = self._state_dir.exists()
        path = state_files.LAST_OPTIONS.path(self._state_dir)
        with StateDirectory.open(self._state_dir):
            try:
                last = last_start.read(self._state_dir, repair=True)
            except NewerState:
                raise
            except UserError:
                # The start has got this far, so the user has given the options again.
                set_aside(path, LOST)
                last = last_start.read(self._state_dir)
            # The bytes may contain options that only a newer release knows.
            self._previous_content = path.read_bytes() if path.exists() else None
            self.earlier = last.options if path.exists() else None
            try:
                last_start.write(self._state_dir, last.begun(self._options))
            except UserError as error:
                if last.is_new or not error.is_disk_full:
                    self._remove_if_empty()
                    raise
                self._stale = last.options
                # Other commands find the tunnel device and the secret through the saved options. Refuse to start if the
                # settings that they rely on have changed but cannot be saved.
                if KEPT.intersection(changed_options(last.options, wanted=self._options)) - {"targets"}:
                    error.extend_remedy(
                        ", or keep the address ranges, port, interface and secret file of the last start"
                    )
                    raise
        return self

    def confirm(self, *, file_targets: tuple[str, ...]) -> None:
        """Store the options that later starts keep. Raises UserError if the record cannot be written."""
        self._was_ready = True
        last_start.update(self._state_dir, lambda last: self._caught_up(last).confirmed(file_targets=file_targets))

    def _caught_up(self, last: LastStart) -> LastStart:
        """Return the record with the options that a full disk has kept out of it. Targets that changed since stay."""
        if self._stale is None:
            return last
        changed = last.options.targets != self._stale.targets
        return last.begun(
            msgspec.structs.replace(self._options, targets=last.options.targets) if changed else self._options
        )

    def __exit__(self, failure: type[BaseException] | None, *_: object) -> None:
        if self._was_ready or failure is None:
            return
        with suppress(UserError), StateDirectory.open(self._state_dir):
            if self._previous_content is None:
                remove_file(self._state_dir, state_files.LAST_OPTIONS)
            else:
                write_file(self._state_dir, state_files.LAST_OPTIONS, self._previous_content)
            self._remove_if_empty()

    def _remove_if_empty(self) -> None:
        """Remove the state directory if it did not exist before this run and contains only the lock file."""
        lock = state_files.LOCK.path(self._state_dir)
        if not self._dir_existed and list(self._state_dir.iterdir()) == [lock]:
            lock.unlink()
            self._state_dir.rmdir()


class _StartReporter:
    """Reports startup progress to systemd or `weavemesh up`, if either is waiting for it.

    The variables that name the socket and the pipe are removed from the environment, so that child processes cannot
    send reports.
    """

    def __init__(self, environment: MutableMapping[str, str]) -> None:
        self._notify_path = environment.pop(NOTIFY_ENV, None)
        number = environment.pop(REPORT_ENV, "")
        self._pipe: int | None = int(number) if number.isdigit() else None
        if self._pipe is not None:
            os.set_inheritable(self._pipe, False)

    def report(self, report: StartReport) -> None:
        """Send the outcome of startup to the waiting `weavemesh up` through its pipe, and close the pipe. Later calls
        do nothing.
        """
        if self._pipe is None:
            return
        # The waiting process may already have exited.
        with suppress(OSError):
            os.write(self._pipe, msgspec.json.encode(report) + b"\n")
        os.close(self._pipe)
        self._pipe = None

    def notify(self, state: str) -> None:
        """Send an sd_notify message to systemd. Do nothing if systemd is not listening."""
        if not self._notify_path:
            return
        path = f"\0{self._notify_path[1:]}" if self._notify_path.startswith("@") else self._notify_path
        with suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as notifier:
            notifier.connect(path)
            notifier.send(state.encode())
