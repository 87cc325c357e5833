"""The server of the local API: HTTP and JSON over a unix socket. The agent implements `AgentApi`.

The clients are `weavemesh.api.client` and, for example, `curl --unix-socket`.
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Protocol, Self, TypeVar
from urllib.parse import parse_qs

import msgspec

from weavemesh.api import build
from weavemesh.api.http_server import Answer, HttpServer, Refused, Request
from weavemesh.api.messages import (
    BODY_BYTES_MAX,
    AllocateRequest,
    ApplyRequest,
    Changed,
    CheckReport,
    CheckRequest,
    ClaimRequest,
    ClusterFailuresRequest,
    ClusterPoliciesRequest,
    ConnectionRequest,
    ConnectRequest,
    DeleteRequest,
    Exposed,
    ExposeRequest,
    FlowApi,
    ForgetRequest,
    HideRequest,
    LeaveRequest,
    LookupRequest,
    MirrorApi,
    MirrorRequest,
    NameRequest,
    PodsRequest,
    PolicyApi,
    Readiness,
    ReleaseRequest,
    RemoveRequest,
    RingApi,
    StopRequest,
    UnmirrorRequest,
    YieldRequest,
)
from weavemesh.base.errors import UserError
from weavemesh.base.unix_socket import LocalSocket
from weavemesh.flows.model import Flows
from weavemesh.policy.answers import RecentDenials
from weavemesh.status.report import StatusReport

RequestT = TypeVar("RequestT", bound=msgspec.Struct)

Handlers = dict[str, tuple[str, Callable[[], Awaitable[object]]]]
"""For each path, the method and the function that answers."""


class AgentApi(Protocol):
    """The requests that an agent answers. Each method may raise UserError, which is sent to the client."""

    @property
    def ring(self) -> RingApi:
        """Requests about the address ring."""

    @property
    def policy_api(self) -> PolicyApi:
        """Requests about network policies."""

    @property
    def flow_api(self) -> FlowApi:
        """Requests about connections of this host's pods."""

    @property
    def mirror_api(self) -> MirrorApi:
        """Requests about traffic mirroring."""

    async def status(self, *, brief: bool = False) -> StatusReport: ...

    async def watch_tunnels(self) -> Changed:
        """Keep the state of all tunnels more up to date for some seconds."""

    async def report(self) -> dict[str, object]:
        """The content of a bug report, without secrets. It can be encoded as JSON."""

    async def check(self, request: CheckRequest) -> CheckReport:
        """Send packets between pods and report where they get lost."""

    async def expose(self, request: ExposeRequest) -> Exposed: ...

    async def hide(self, request: HideRequest) -> Changed: ...

    async def add_name(self, request: NameRequest) -> Changed: ...

    async def remove_name(self, request: NameRequest) -> Changed: ...

    async def names(self, called: Sequence[str] = (), *, added: bool = False) -> bytes:
        """What runs in the mesh, host by host: the JSON of a list of `NameStatus`.

        With `called`, only what `names_called` needs for these texts. With `added`, only names that users have added.
        """

    async def set_pods(self, request: PodsRequest) -> Changed: ...

    async def ready(self, *, known: int, wait_s: float) -> Readiness: ...

    async def connect(self, request: ConnectRequest) -> Changed: ...

    async def forget(self, request: ForgetRequest) -> Changed: ...

    async def reload_secrets(self) -> Changed:
        """Accept the secrets that are in the files now."""

    async def rotate(self) -> Changed:
        """Replace this peer's WireGuard key."""

    async def stop(self, request: StopRequest) -> None:
        """Begin to stop, and return. Called after the response was sent, so that the client gets it."""


class ApiServer:
    """Listens on the socket from `open` to `close`; serves while `serve` runs."""

    def __init__(self, listener: LocalSocket) -> None:
        self._listener = listener
        self._headers = ((build.HEADER, build.build()),)

    @classmethod
    def open(cls, path: Path) -> Self:
        """Listen at `path`. See LocalSocket.open for errors."""
        return cls(LocalSocket.open(path))

    async def serve(self, agent: AgentApi) -> None:
        """Answer requests until cancelled. Current requests are then cancelled, too."""
        server = HttpServer(partial(_answer, agent), body_bytes_max=BODY_BYTES_MAX, headers=self._headers)
        await server.serve(self._listener.accept)

    def close(self) -> None:
        """Stop listening and remove the socket. Calling it again does nothing."""
        self._listener.close()


async def _answer(agent: AgentApi, request: Request) -> Answer:
    handlers, path = _handlers(agent, request), request.path
    if path not in handlers:
        raise Refused(404, f"there is no {path} in this agent's API", f"it has {', '.join(sorted(handlers))}")
    wanted, handle = handlers[path]
    if request.method != wanted:
        raise Refused(405, f"{path} is for {wanted}, not {request.method}", f"use {wanted}")
    try:
        answer = await handle()
        return answer if isinstance(answer, Answer) else Answer(msgspec.json.encode(answer))
    except UserError as error:
        raise Refused(409, error.sentence, error.remedy) from error
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise Refused(400, f"the body of the request to {path} is invalid: {error}", "correct it") from error


def _handlers(agent: AgentApi, request: Request) -> Handlers:
    """For each path, the method and the function that answers. Bodies are decoded by the function, so that a wrong path
    is reported first."""
    query, body = request.query, request.body

    async def ready() -> Readiness:
        return await agent.ready(known=int(_number(query, "known")), wait_s=_number(query, "wait_s"))

    async def denials() -> RecentDenials:
        return await agent.policy_api.denials(known=int(_number(query, "known")), wait_s=_number(query, "wait_s"))

    async def flow_news() -> Flows:
        return await agent.flow_api.news(known=int(_number(query, "known")), wait_s=_number(query, "wait_s"))

    def handler(ask: Callable[[RequestT], Awaitable[object]], type_: type[RequestT]) -> Callable[[], Awaitable[object]]:
        async def handle() -> object:
            return await ask(msgspec.json.decode(body, type=type_))

        return handle

    async def names() -> Answer:
        wanted = parse_qs(query)
        return Answer(await agent.names(wanted.get("called", ()), added="added" in wanted))

    async def stop() -> Answer:
        stop_request = msgspec.json.decode(body or b"{}", type=StopRequest)
        content = msgspec.json.encode(Changed(sentences=("the agent stops; the tunnels stay",)))
        return Answer(content, afterwards=partial(agent.stop, stop_request))

    return {
        "/v1/status": ("GET", partial(agent.status, brief="brief" in parse_qs(query))),
        "/v1/tunnels/watch": ("POST", agent.watch_tunnels),
        "/v1/report": ("GET", agent.report),
        "/v1/check": ("POST", handler(agent.check, CheckRequest)),
        "/v1/ready": ("GET", ready),
        "/v1/connect": ("POST", handler(agent.connect, ConnectRequest)),
        "/v1/forget": ("POST", handler(agent.forget, ForgetRequest)),
        "/v1/secrets": ("POST", agent.reload_secrets),
        "/v1/rotate-key": ("POST", agent.rotate),
        "/v1/stop": ("POST", stop),
        "/v1/expose": ("POST", handler(agent.expose, ExposeRequest)),
        "/v1/hide": ("POST", handler(agent.hide, HideRequest)),
        "/v1/names": ("GET", names),
        "/v1/names/add": ("POST", handler(agent.add_name, NameRequest)),
        "/v1/names/remove": ("POST", handler(agent.remove_name, NameRequest)),
        "/v1/pods": ("POST", handler(agent.set_pods, PodsRequest)),
        "/v1/policies/kubernetes": ("POST", handler(agent.policy_api.set_cluster_policies, ClusterPoliciesRequest)),
        "/v1/policies/failures": ("POST", handler(agent.policy_api.set_cluster_failures, ClusterFailuresRequest)),
        "/v1/flows": ("GET", agent.flow_api.flows),
        "/v1/flows/news": ("GET", flow_news),
        "/v1/policies": ("GET", agent.policy_api.policies),
        "/v1/policies/apply": ("POST", handler(agent.policy_api.apply, ApplyRequest)),
        "/v1/policies/delete": ("POST", handler(agent.policy_api.delete, DeleteRequest)),
        "/v1/policies/denials": ("GET", denials),
        "/v1/policies/judge": ("POST", handler(agent.policy_api.judge, ConnectionRequest)),
        "/v1/mirrors/start": ("POST", handler(agent.mirror_api.start, MirrorRequest)),
        "/v1/mirrors/stop": ("POST", handler(agent.mirror_api.stop, UnmirrorRequest)),
        "/v1/ring/remove": ("POST", handler(agent.ring.remove, RemoveRequest)),
        "/v1/ring/leave": ("POST", handler(agent.ring.leave, LeaveRequest)),
        "/v1/ring/lookup": ("POST", handler(agent.ring.lookup, LookupRequest)),
        "/v1/ring/allocate": ("POST", handler(agent.ring.allocate, AllocateRequest)),
        "/v1/ring/claim": ("POST", handler(agent.ring.claim, ClaimRequest)),
        "/v1/ring/release": ("POST", handler(agent.ring.release, ReleaseRequest)),
        "/v1/ring/yield": ("POST", handler(agent.ring.yield_range, YieldRequest)),
    }


def _number(query: str, name: str) -> float:
    text = parse_qs(query).get(name, ["0"])[-1]
    if not (text.isascii() and text.replace(".", "", 1).isdigit() and len(text) <= 12):
        raise Refused(400, f"{name}={text!r} is not a number", "use a decimal number")
    return float(text)
