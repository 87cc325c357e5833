"""Creates the Docker network `weavemesh`, and serves the plugin socket while the agent is running."""

import asyncio
import logging
import shutil
import time
from contextlib import aclosing, closing, suppress
from pathlib import Path

from weavemesh.api.http_server import HttpServer
from weavemesh.base.errors import UserError
from weavemesh.base.grace import Finding, lasting, problem_after_grace
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Code, Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.unix_socket import LocalSocket
from weavemesh.containers.docker import codes, daemon, engine_api, forward_policy, network, subnets
from weavemesh.containers.docker.daemon import POLL_INTERVAL_S
from weavemesh.containers.docker.engine_api import NETWORK, EngineError, Pool
from weavemesh.containers.docker.plugin import Plugin, fixed_answer
from weavemesh.containers.docker.restarts import Restarts
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.containers.pods.model import WiringFailed
from weavemesh.containers.pods.wiring import has_ipv6
from weavemesh.linux.codes import FIREWALL_UNREADABLE
from weavemesh.mesh.control.address_pool import NotDurable

SOCKET = Path("/run/docker/plugins/weavemesh.sock")
"""The path at which dockerd looks for the plugin `weavemesh`."""
CHECK_INTERVAL_S = 30.0
"""Interval between checks that the Docker network `weavemesh` exists. They catch changes that dockerd did not report.
"""
FIRST_CHECK_INTERVAL_S = 0.2
"""Interval for polling whether this host has a mesh address yet. The Docker network is not checked until it has one."""
BODY_BYTES_MAX = 256 * 1024
"""Maximum size of a request from dockerd. It leaves room for all options and published ports of a container."""


class DockerNetwork:
    """Serves the Docker plugin socket, and makes sure that the Docker network `weavemesh` exists while dockerd runs."""

    def __init__(self, plugin: Plugin, addresses: PodAddresses, *, run_dir: Path) -> None:
        self._run_dir = run_dir
        self._plugin = plugin
        self._addresses = addresses
        self._restarts = Restarts()
        plugin.start_failed.watch(self._restarts.wake)
        self._reconciler = Reconciler(self._reconcile)
        self._is_listening = asyncio.Event()
        self.was_checked = asyncio.Event()
        """Set once the first attempt to create the Docker network `weavemesh` has finished."""
        self._has_rejoined = False
        self._policy_checked_at = 0.0
        self._served: tuple[str, str] | None = None
        """The process ID of dockerd and the ID of the `weavemesh` network, as of the last successful check."""
        self._pools: list[Pool] = []
        self.docker_version = ""
        self.internal_networks: set[str] = set()
        """The names of Docker's internal networks of any driver, as of the last successful check."""
        self._unresponsive_since: float | None = None
        self._problems: dict[str, Problem] = {}
        """Maps each failing part of the Docker driver, such as "socket" or "network", to its current problem."""

    @property
    def problems(self) -> tuple[Problem, ...]:
        """The current problems with the plugin socket, the Docker network `weavemesh`, and containers that fail to
        start.
        """
        return (*self._problems.values(), *self._restarts.problems)

    async def run(self) -> None:
        """Serve dockerd and maintain the network until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._serve_plugin())
            await self._is_listening.wait()
            group.create_task(self._plugin.run())
            group.create_task(self._follow_networks())
            group.create_task(self._keep_network())
            group.create_task(self._collect())
            group.create_task(self._restarts.run())

    async def _serve_plugin(self) -> None:
        """Serve the plugin socket, even after dockerd has exited, because dockerd waits for its plugins on startup."""
        while True:
            if daemon.process_id() is not None and (listener := self._listen()):
                self._is_listening.set()
                server = HttpServer(self._plugin.answer, body_bytes_max=BODY_BYTES_MAX)
                with closing(listener):
                    async with asyncio.TaskGroup() as group:
                        serving = group.create_task(server.serve(listener.accept))
                        # Watch for the socket to disappear, because reinstalling Docker may remove its directory.
                        while SOCKET.exists():  # noqa: ASYNC110, ASYNC240
                            await asyncio.sleep(POLL_INTERVAL_S)
                        serving.cancel()
            else:
                await asyncio.sleep(POLL_INTERVAL_S)

    def _listen(self) -> LocalSocket | None:
        try:
            listener = _open()
        except (OSError, UserError) as error:
            self._report(
                "socket", problem_of(codes.DOCKER_PLUGIN_FAILED, "Docker containers cannot join the mesh", error)
            )
            return None
        self._report("socket", None)
        return listener

    async def _follow_networks(self) -> None:
        """Trigger a network check as soon as dockerd creates or removes a network.

        A periodic check is too slow, because a script may run a container right after `docker system prune`.
        """
        while True:
            with suppress(OSError):
                async with aclosing(engine_api.events("network", "create", "destroy")) as events:
                    async for _ in events:
                        self._reconciler.wake()
            self._reconciler.wake()
            await asyncio.sleep(POLL_INTERVAL_S)

    async def _keep_network(self) -> None:
        """Make sure that the Docker network `weavemesh` exists: now, after every change and periodically, until
        cancelled.
        """
        self._reconciler.wake()
        await self._reconciler.run()

    async def _reconcile(self) -> None:
        """Check the Docker network `weavemesh` once, report any problem, and schedule the next check.

        A failed check is repeated at a fixed interval, because the reconciler's own backoff is too fast for dockerd.
        """
        dockerd, has_address = daemon.process_id(), self._addresses.host() is not None
        if dockerd is None:
            self._unresponsive_since = None
        elif has_address or time.monotonic() > self._policy_checked_at + POLL_INTERVAL_S:
            await self._set_forward_policy()
        finding = await self._check(dockerd) if dockerd is not None and has_address else None
        problem = problem_after_grace(finding)
        self._report("network", problem)
        if has_address:
            self.was_checked.set()
        interval_s = CHECK_INTERVAL_S if problem is None and self._unresponsive_since is None else POLL_INTERVAL_S
        self._reconciler.resync_s = interval_s if has_address else FIRST_CHECK_INTERVAL_S

    async def _set_forward_policy(self) -> None:
        """Give FORWARD the policy that it would have with Docker alone. A failure becomes a problem."""
        self._policy_checked_at, problem = time.monotonic(), None
        try:
            await asyncio.to_thread(forward_policy.update, self._run_dir, self._addresses.mesh())
        except (UserError, OSError) as error:
            problem = problem_of(FIREWALL_UNREADABLE, "this Docker host may route for its neighbours", error)
        self._report("forwarding", problem)

    async def _check(self, dockerd: str) -> Finding | None:
        """Create the Docker network `weavemesh` if it is missing, and return any problem that keeps containers from
        using it.
        """
        loop = asyncio.get_running_loop()
        unresponsive_since, self._unresponsive_since = self._unresponsive_since or loop.time(), None
        mesh = self._addresses.mesh()
        try:
            if not self._has_rejoined:
                # If the interfaces cannot be read, the next check tries again.
                with suppress(WiringFailed):
                    await network.rejoin(self._plugin.wired_addresses)
                    self._has_rejoined = True
            network_id = await network.ensure([subnet for subnet in mesh if subnet.version == 4 or has_ipv6()])
            if self._served != (dockerd, network_id):
                self._pools = await engine_api.address_pools()
                self.docker_version = await engine_api.version()
                self._served = dockerd, network_id
                self._restarts.wake()
            networks = await engine_api.networks()
            self.internal_networks = {listed.name for listed in networks if listed.internal}
            return subnets.problem(mesh[0], networks=networks, pools=self._pools)
        except EngineError as error:
            effect = f"the Docker network {NETWORK} cannot be created"
            return problem_of(codes.DOCKER_NETWORK_FAILED, effect, error, remedy="see the log of dockerd")
        except OSError as error:
            self._unresponsive_since = unresponsive_since
            is_missing = isinstance(error, FileNotFoundError)
            remedy = f"start it with `-H unix://{daemon.SOCKET}`, too" if is_missing else "see its log"
            sentence = f"containers cannot join the mesh: dockerd runs, but does not answer at {daemon.SOCKET}"
            problem = codes.DOCKER_UNREACHABLE(sentence, remedy=remedy)
            return lasting(problem, code=codes.DOCKER_UNREACHABLE, duration_s=loop.time() - unresponsive_since)

    async def _collect(self) -> None:
        """Periodically release the addresses of exited containers."""
        while True:
            problem = None
            try:
                await self._plugin.collect()
            except (WiringFailed, NotDurable) as error:
                problem = problem_of(codes.DOCKER_PLUGIN_FAILED, "ended Docker containers keep their addresses", error)
            self._report("containers", problem)
            await asyncio.sleep(POLL_INTERVAL_S)

    def _report(self, step: str, problem: Problem | None) -> None:
        if problem is None:
            self._problems.pop(step, None)
        elif problem != self._problems.get(step):
            log(logging.WARNING, Event.DOCKER_FAILED, reason=problem, code=problem.code)
            self._problems[step] = problem


def problem_of(code: Code, effect: str, error: Exception, *, remedy: str = "restart the agent") -> Problem:
    """Return a problem that states `effect` and its cause `error`. `remedy` is used if the error has no remedy."""
    if isinstance(error, UserError | NotDurable):
        return code(f"{effect}: {error.problem.sentence}", remedy=error.problem.remedy)
    if isinstance(error, EngineError):
        return code(f"{effect}: {error.sentence}", remedy=error.remedy or remedy)
    return code(f"{effect}: {error}", remedy=remedy)


async def remove_networks(*, include_user_networks: bool) -> list[str]:
    """Remove the Docker network `weavemesh` after the agent has stopped, and return messages that say what was done.

    With `include_user_networks`, remove all networks that use the weavemesh driver. This function serves the plugin
    socket while it runs, because dockerd cannot remove a network whose plugin does not respond, and would wait for that
    plugin on every startup.
    """
    if daemon.process_id() is None:
        if include_user_networks and shutil.which("dockerd"):
            return [f"Docker does not run and keeps its networks; after its start, run `docker network rm {NETWORK}`"]
        return []
    try:
        listener = _open()
    except UserError:
        # Leave the networks alone, because an agent with a different run directory is serving the Docker plugin socket.
        return []
    try:
        async with asyncio.TaskGroup() as group:
            serving = group.create_task(HttpServer(fixed_answer, body_bytes_max=BODY_BYTES_MAX).serve(listener.accept))
            try:
                return await (network.remove_all() if include_user_networks else network.remove(NETWORK))
            except (EngineError, OSError) as error:
                return [f"the Docker network {NETWORK} could not be removed: {str(error) or 'dockerd does not answer'}"]
            finally:
                serving.cancel()
    finally:
        listener.close()


def _open() -> LocalSocket:
    SOCKET.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    return LocalSocket.open(SOCKET)
