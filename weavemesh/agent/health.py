"""Answers the kubelet's HTTP probes: `/livez` while the agent responds, and `/readyz` once it has joined the mesh.

`/readyz` also fails while the node cannot enforce its policies. An upgrade then stops at that node, instead of leaving
every node unable to start pods. It fails while the `RolloutGate` is closed, too, unless the query is `exclude=rollout`.
The startup probe asks that way, because its failures would end the agent.

The agent's event loop answers them, so a hung agent fails its probes. An exec probe would start Python each time, which
takes more CPU time than the agent gets on a full node.
"""

import socket
from collections.abc import Awaitable, Callable
from functools import partial

from weavemesh.api.http_server import Answer, HttpRequest, HttpServer, Refused, listen_tcp
from weavemesh.api.requests import Readiness
from weavemesh.base.errors import UserError
from weavemesh.base.request import Poll
from weavemesh.base.service import Service
from weavemesh.base.types import Endpoint
from weavemesh.base.unix_socket import accept_connection


class HealthService(Service):
    """Runs the HTTP server for probes. It does nothing if `address` is None."""

    def __init__(
        self,
        address: Endpoint | None,
        *,
        progress: Callable[[Poll], Awaitable[Readiness]],
        has_node_rules: Callable[[], bool] = lambda: True,
        can_protect_pods: Callable[[], bool] = lambda: True,
        is_gate_open: Callable[[], bool] = lambda: True,
    ) -> None:
        """`has_node_rules` says whether the packets for other clouds' nodes are kept in the tunnel yet."""
        self._address, self._progress, self._has_node_rules = address, progress, has_node_rules
        self._can_protect_pods, self._is_gate_open = can_protect_pods, is_gate_open
        self._listener: socket.socket | None = None

    async def open(self) -> None:
        if self._address is None:
            return
        try:
            self._listener = listen_tcp(self._address)
        except OSError as error:
            raise UserError(
                f"the kubelet's probes cannot be answered at {self._address.text()}: {error.strerror or error}",
                remedy="free that port, or change it in WEAVEMESH_HEALTH_ADDR and all probes (with Helm: healthPort)",
            ) from error

    async def run(self) -> None:
        if self._listener is not None:
            await HttpServer(self._answer, body_bytes_max=0).serve(partial(accept_connection, self._listener))

    async def close(self) -> None:
        if self._listener is not None:
            self._listener.close()

    async def _answer(self, request: HttpRequest) -> Answer:
        if request.path not in ("/livez", "/readyz"):
            raise Refused(404, f"there is no {request.path} here", "ask for /livez or /readyz")
        # This needs a worker thread, so the liveness probe also fails if all of them hang.
        readiness = await self._progress(Poll())
        is_ready = readiness.ready and readiness.refusal is None and self._has_node_rules()
        is_gated = request.query != "exclude=rollout" and not self._is_gate_open()
        if request.path == "/readyz" and (is_gated or not (is_ready and self._can_protect_pods())):
            raise Refused(503, "this node is not ready", "run `weavemesh status`")
        return Answer(b"ok\n", content_type="text/plain")
