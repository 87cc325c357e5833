"""The client of the local API, for the command line. It blocks, and opens one connection for each request.

The server is `weavemesh.api.server`.
"""

import os
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, ClassVar, NamedTuple, TypeVar, cast
from urllib.parse import urlencode

import msgspec
from msgspec.structs import replace

from weavemesh.api.agent_process import is_alive
from weavemesh.api.build import HEADER, RESTART_REMEDY, build
from weavemesh.api.messages import (
    ANSWER_BYTES_MAX,
    CHECK_ANSWER_S,
    RING_ANSWER_S,
    AllocateRequest,
    Applied,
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
    FailureAnswer,
    ForgetRequest,
    HideRequest,
    Holder,
    Judgement,
    LeaveRequest,
    LookupRequest,
    MirrorRequest,
    NameRequest,
    NameStatus,
    PodsRequest,
    PolicySummary,
    Readiness,
    ReleaseRequest,
    RemoveRequest,
    StopRequest,
    UnmirrorRequest,
    YieldRequest,
)
from weavemesh.base.errors import UserError, permission_remedy
from weavemesh.flows.model import Flows
from weavemesh.policy.answers import RecentDenials
from weavemesh.status.report import StatusReport

TIMEOUT_S = 10.0
"""For an answer, unless the request asks the agent to wait."""

STARTING_S = 10.0
"""An agent listens within a second of its start, or later if it has to resolve names first."""
STARTING_INTERVAL_S = 0.05

NOT_RUNNING_STATUS = 3
"""Exit status of commands that need a running agent if there is none (LSB, "status" action: not running)."""

ROTATION_S = 15.0
"""For a new WireGuard key. The agent itself gives up after 10 s."""

POLICIES_S = 30.0
"""For all policies of a cluster. The agent needs about a second for a thousand."""

MIRROR_S = 20.0
"""For a change of a mirror. The agent gives up after 5 s, and then restores what was before."""

_RECEIVE_BYTES = 65536

AnswerT = TypeVar("AnswerT")


class AgentNotRunning(UserError):
    """No process listens on the socket."""

    def __init__(self, path: Path) -> None:
        super().__init__(
            f"no weavemesh agent runs here (nobody listens on {path})",
            remedy="start one with `weavemesh up`",
            exit_status=NOT_RUNNING_STATUS,
        )


class AgentStarting(AgentNotRunning):
    """An agent is running but does not listen yet."""

    def __init__(self, path: Path) -> None:
        super().__init__(path)
        sentence = "the weavemesh agent is starting and does not answer yet"
        self.problem = replace(self.problem, sentence=sentence, remedy="`weavemesh up` waits until it is ready")


class _Response(NamedTuple):
    status: int
    content: bytes
    build: str | None


class ApiClient:
    """Sends requests to the agent. Each method raises AgentNotRunning, or UserError with the agent's own error."""

    on_other_build: ClassVar[Callable[[str], None] | None] = None
    """Gets a sentence when the agent has other code than this process, and so may ignore parts of a request."""

    def __init__(self, path: Path, *, timeout_s: float = STARTING_S) -> None:
        """`timeout_s` is how long to wait for an agent that is starting."""
        self._path = path
        self._timeout_s = timeout_s

    def status(self, *, brief: bool = False) -> StatusReport:
        """The status of the agent. `weavemesh.status.report` says what a brief one lacks."""
        return self._ask("GET", "/v1/status?brief=1" if brief else "/v1/status", None, StatusReport)

    def watch_tunnels(self) -> Changed:
        """Have the agent keep the state of all tunnels more up to date for some seconds."""
        return self._ask("POST", "/v1/tunnels/watch", None, Changed)

    def report(self) -> dict[str, object]:
        """The content of a bug report."""
        return self._ask("GET", "/v1/report", None, dict[str, object])

    def check(self, request: CheckRequest) -> CheckReport:
        """Have the agent send packets between pods."""
        return self._ask("POST", "/v1/check", request, CheckReport, timeout_s=CHECK_ANSWER_S)

    def ready(self, *, known: int, wait_s: float) -> Readiness:
        """The progress of the start. Waits up to `wait_s` for news."""
        target = f"/v1/ready?known={known}&wait_s={wait_s:.3f}"
        return self._ask("GET", target, None, Readiness, timeout_s=wait_s + TIMEOUT_S)

    def connect(self, request: ConnectRequest) -> Changed:
        """Add targets, or replace them."""
        return self._ask("POST", "/v1/connect", request, Changed)

    def forget(self, request: ForgetRequest) -> Changed:
        """Remove targets."""
        return self._ask("POST", "/v1/forget", request, Changed)

    def reload_secrets(self) -> Changed:
        """Make the agent read the secret files again."""
        return self._ask("POST", "/v1/secrets", None, Changed)

    def rotate_key(self) -> Changed:
        """Replace this peer's WireGuard key."""
        return self._ask("POST", "/v1/rotate-key", None, Changed, timeout_s=ROTATION_S)

    def stop(self, request: StopRequest) -> Changed:
        """Stop the agent."""
        return self._ask("POST", "/v1/stop", request, Changed)

    def expose(self, request: ExposeRequest) -> Exposed:
        """Give this host an additional address."""
        return self._ask("POST", "/v1/expose", request, Exposed, timeout_s=RING_ANSWER_S)

    def hide(self) -> Changed:
        """Release the additional address of this host."""
        return self._ask("POST", "/v1/hide", HideRequest(), Changed, timeout_s=RING_ANSWER_S)

    def remove(self, request: RemoveRequest) -> Changed:
        """Remove a peer that will not return."""
        return self._ask("POST", "/v1/ring/remove", request, Changed, timeout_s=RING_ANSWER_S)

    def leave(self) -> Changed:
        """Leave the mesh and give this host's addresses to others."""
        return self._ask("POST", "/v1/ring/leave", LeaveRequest(), Changed, timeout_s=RING_ANSWER_S)

    def lookup(self, request: LookupRequest) -> Holder:
        """Find who has an address."""
        return self._ask("POST", "/v1/ring/lookup", request, Holder)

    def add_name(self, request: NameRequest) -> Changed:
        """Add a name for an address."""
        return self._ask("POST", "/v1/names/add", request, Changed)

    def remove_name(self, request: NameRequest) -> Changed:
        """Remove a name that was added on this host."""
        return self._ask("POST", "/v1/names/remove", request, Changed)

    def names(self, *called: str) -> tuple[NameStatus, ...]:
        """What runs in the mesh, by name. With texts, it may be only what `names_called` needs for them."""
        return self._names(urlencode([("called", text) for text in called], errors="replace"))

    def added_names(self) -> tuple[NameStatus, ...]:
        """The names that users have added on all hosts, even those that do not answer."""
        return tuple(name for name in self._names("added=1") if name.kind == "custom")

    def _names(self, query: str) -> tuple[NameStatus, ...]:
        def order(name: NameStatus) -> tuple[str, bytes]:
            return f"{name.namespace}/{name.name}" if name.namespace else name.name, socket.inet_aton(name.addresses[0])

        target = f"/v1/names?{query}" if query else "/v1/names"
        return tuple(sorted(self._ask("GET", target, None, tuple[NameStatus, ...]), key=order))

    def set_pods(self, request: PodsRequest) -> Changed:
        """Tell the agent what Kubernetes knows of the pods of this host."""
        return self._ask("POST", "/v1/pods", request, Changed)

    def set_cluster_policies(self, request: ClusterPoliciesRequest) -> Changed:
        """Tell the agent all network policies of Kubernetes."""
        return self._ask("POST", "/v1/policies/kubernetes", request, Changed, timeout_s=POLICIES_S)

    def set_cluster_failures(self, request: ClusterFailuresRequest) -> Changed:
        """Tell the agent why its policies may be outdated."""
        return self._ask("POST", "/v1/policies/failures", request, Changed)

    def policies(self) -> tuple[PolicySummary, ...]:
        """The network policies that count on this host."""
        return self._ask("GET", "/v1/policies", None, tuple[PolicySummary, ...])

    def apply_policies(self, request: ApplyRequest) -> Applied:
        """Add or replace network policies of this host."""
        return self._ask("POST", "/v1/policies/apply", request, Applied)

    def delete_policies(self, request: DeleteRequest) -> Changed:
        """Delete network policies of this host."""
        return self._ask("POST", "/v1/policies/delete", request, Changed)

    def judge(self, request: ConnectionRequest) -> Judgement:
        """Whether the network policies allow a connection."""
        return self._ask("POST", "/v1/policies/judge", request, Judgement)

    def denials(self, *, known: int, wait_s: float) -> RecentDenials:
        """The connections that network policies deny on this host. Waits up to `wait_s` for news."""
        target = f"/v1/policies/denials?known={known}&wait_s={wait_s:.3f}"
        return self._ask("GET", target, None, RecentDenials, timeout_s=wait_s + TIMEOUT_S)

    def flows(self) -> Flows:
        """The connections of this host's pods that the kernel holds now, and the last ones that policies deny."""
        return self._ask("GET", "/v1/flows", None, Flows)

    def flow_news(self, *, known: int, wait_s: float) -> Flows:
        """New and ended connections of this host's pods, and denied packets. Waits up to `wait_s` for news."""
        target = f"/v1/flows/news?known={known}&wait_s={wait_s:.3f}"
        return self._ask("GET", target, None, Flows, timeout_s=wait_s + TIMEOUT_S)

    def start_mirror(self, request: MirrorRequest) -> Changed:
        """Copy the packets of a pod to a collector."""
        return self._ask("POST", "/v1/mirrors/start", request, Changed, timeout_s=MIRROR_S)

    def stop_mirror(self, request: UnmirrorRequest) -> Changed:
        """No longer copy the packets of a pod."""
        return self._ask("POST", "/v1/mirrors/stop", request, Changed, timeout_s=MIRROR_S)

    def allocate(self, request: AllocateRequest) -> Holder:
        """Give an ident any address."""
        return self._ask("POST", "/v1/ring/allocate", request, Holder, timeout_s=RING_ANSWER_S)

    def claim(self, request: ClaimRequest) -> Holder:
        """Give an ident exactly this address."""
        return self._ask("POST", "/v1/ring/claim", request, Holder, timeout_s=RING_ANSWER_S)

    def release(self, request: ReleaseRequest) -> Changed:
        """Release the address of an ident."""
        return self._ask("POST", "/v1/ring/release", request, Changed, timeout_s=RING_ANSWER_S)

    def yield_range(self, request: YieldRequest) -> Changed:
        """Leave a range to another host that claims it, too."""
        return self._ask("POST", "/v1/ring/yield", request, Changed, timeout_s=RING_ANSWER_S)

    def _ask(
        self,
        method: str,
        target: str,
        request: msgspec.Struct | None,
        answer: type[AnswerT],
        *,
        timeout_s: float = TIMEOUT_S,
    ) -> AnswerT:
        body = b"" if request is None else msgspec.json.encode(request)
        status, content, agent_build = self._exchange(method, target, body, timeout_s)
        if status in (404, 405):  # no release removes a path
            raise UserError("the running agent is older than this command, and cannot do this", remedy=RESTART_REMEDY)
        other = None
        if agent_build != build():
            other = f"the running agent is {'another build' if agent_build else 'older'} than this command"
        try:
            decoded: Any = msgspec.json.decode(content, type=answer if status == 200 else FailureAnswer)
        except (msgspec.DecodeError, UnicodeDecodeError) as error:
            sentence = f"the agent's answer cannot be understood: {error}"
            raise UserError(f"{other}, and {sentence}" if other else sentence, remedy=RESTART_REMEDY) from error
        # An agent also fails if it loads a module that an upgrade has replaced.
        if other and status in (400, 500):
            raise UserError(f"{other}, and says: {decoded.error.sentence}", remedy=RESTART_REMEDY)
        if other and ApiClient.on_other_build and (status != 200 or target not in ("/v1/ring/leave", "/v1/stop")):
            ApiClient.on_other_build(f"{other}; {RESTART_REMEDY}")
        if status != 200:
            raise UserError(decoded.error.sentence, remedy=decoded.error.remedy)
        return cast("AnswerT", decoded)

    def _exchange(self, method: str, target: str, body: bytes, timeout_s: float) -> _Response:
        until = time.monotonic() + self._timeout_s
        while True:
            try:
                return self._try(method, target, body, timeout_s)
            except AgentNotRunning as error:
                if not is_alive(self._path.parent):
                    raise
                if time.monotonic() >= until:
                    raise AgentStarting(self._path) from error
                time.sleep(STARTING_INTERVAL_S)

    def _try(self, method: str, target: str, body: bytes, timeout_s: float) -> _Response:
        try:
            with socket.socket(socket.AF_UNIX) as connection:
                connection.settimeout(timeout_s)
                connection.connect(os.fspath(self._path))
                return _request(connection, method, target, body)
        except (FileNotFoundError, NotADirectoryError, ConnectionRefusedError) as error:
            raise AgentNotRunning(self._path) from error
        except PermissionError as error:
            raise UserError(
                f"no permission to talk to the agent on {self._path}", remedy=permission_remedy()
            ) from error
        except TimeoutError as error:
            raise UserError(
                f"the agent does not answer within {timeout_s:.0f} s",
                remedy="look into its log; `weavemesh stop` ends it and leaves the tunnels running",
            ) from error
        except OSError as error:
            raise UserError(
                f"the agent closed the connection ({error})", remedy="check with `weavemesh status` if it still runs"
            ) from error


def _request(connection: socket.socket, method: str, target: str, body: bytes) -> _Response:
    """The answer. OSError if the agent closes the connection or does not speak HTTP."""
    import h11  # not at the top, because the agent imports this module, too, but sends no requests

    http = h11.Connection(h11.CLIENT)
    headers = [("Host", "weavemesh"), ("Content-Length", str(len(body))), ("Content-Type", "application/json")]
    head = http.send(h11.Request(method=method, target=target, headers=headers)) or b""
    http.send(h11.Data(data=body))
    http.send(h11.EndOfMessage())
    with suppress(BrokenPipeError):  # the agent has refused a large request before its end
        connection.sendall(head + body)
    status, content, agent_build = 0, bytearray(), None
    while True:
        try:
            event = http.next_event()
        except h11.RemoteProtocolError as error:
            raise ConnectionError("its answer is not complete") from error
        match event:
            case h11.NEED_DATA:
                http.receive_data(connection.recv(_RECEIVE_BYTES))
            case h11.Response(status_code=status, headers=received):
                agent_build = dict(received).get(HEADER.lower().encode(), b"").decode("latin-1") or None
            case h11.Data(data=data):
                content += data
                if len(content) > ANSWER_BYTES_MAX:
                    raise ConnectionError(f"its answer is larger than {ANSWER_BYTES_MAX} bytes")
            case h11.EndOfMessage():
                return _Response(status, bytes(content), agent_build)
            case _:
                raise ConnectionResetError("it closed the connection")
