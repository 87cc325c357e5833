"""A client for the local API of an agent on another host."""

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import msgspec

from weavemesh import __version__
from weavemesh.api.client import NOT_RUNNING_STATUS, STARTING_S, ApiClient, Response
from weavemesh.base.errors import UserError
from weavemesh.operations.remote import codes, messages
from weavemesh.operations.remote.node_reports import NodeReport
from weavemesh.operations.remote.session import Session, SessionFailed
from weavemesh.operations.status.requests import STATUS

START_S: Final = 20.0
"""Timeout for ssh or kubectl to log in and for `weavemesh stdio` to start."""
CUT_OFF_S: Final = 5.0
"""The same for a host that is probably cut off, such as a node that is not Ready or runs no agent."""
TRANSFER_S: Final = 15.0
"""Time allowed for transferring a request and its response, in addition to the time that the agent may take."""
SILENT_S: Final = 5.0
"""After a timeout, requests fail at once for this long. Otherwise `why` would wait again for each of its questions."""
_READ_S: Final = 0.2
_EXIT_STATUSES: Final = range(4)
_SSH_STATUS: Final = 255
"""Exit status with which ssh reports its own errors, such as a failed login."""
THROTTLED_MAX: Final = 8
"""Maximum number of concurrent ssh logins after any ssh server has dropped a connection. By default, sshd starts
dropping connections when 10 are unauthenticated (MaxStartups).
"""
RETRY_PAUSES_S: Final = (0.5, 1.0, 2.0, 4.0)
"""Delays before successive attempts to log in to a host with ssh, after the server has dropped the connection."""


class LoginThrottle:
    """Limits the number of concurrent logins once any ssh server has dropped a connection.

    The limit applies across all hosts, because the overloaded server may be a jump host that they all share.
    """

    def __init__(self) -> None:
        self._slots = threading.Semaphore(THROTTLED_MAX)
        self._is_throttling = False

    def run(self, log_in: Callable[[], Session], closed: threading.Event) -> Session:
        """Call `log_in`, retrying with backoff if the connection is dropped. Raises the error of the last attempt."""
        pauses_s = list(RETRY_PAUSES_S)
        while True:
            try:
                with self._slots if self._is_throttling else nullcontext():
                    return log_in()
            except SessionFailed as failure:
                if not pauses_s or failure.status != _SSH_STATUS or not failure.is_dropped:
                    raise
            self._is_throttling = True
            closed.wait(pauses_s.pop(0))


class Login(NamedTuple):
    """Describes how to log in to a host and start weavemesh there, and what to advise the user if that fails."""

    command: Callable[[Sequence[str]], list[str]]
    """A function that builds the full command line from the arguments that follow `weavemesh`."""
    remedy: str
    """The remedy to show if the login fails."""
    peer: str | None = None
    """The peer that must answer, or None to accept any. The check is needed because hosts choose the names and
    addresses that they publish, and could direct ssh to a different machine.
    """
    start_s: float = START_S
    remedy_after_login: str = ""
    """The remedy to show if ssh logs in but weavemesh does not start."""
    throttle: LoginThrottle | None = None
    """The throttle that the ssh logins to all hosts share. None for other kinds of login."""
    remedy_if_gone: str = ""
    """The remedy to show if kubectl reports that the pod or its node no longer exists."""
    node_report: Callable[[], NodeReport] | None = None
    """Asks Kubernetes about the node. It is called only if the login is slow or fails."""
    remedy_after_timeout: str = ""
    """The remedy to show if the host does not answer at all."""
    is_in_mesh: bool = False
    """Whether the login goes to the host's mesh address, so that all such logins time out if one does."""


class _Agent(msgspec.Struct):
    name: str


class _Status(msgspec.Struct):
    agent: _Agent


class RemoteClient(ApiClient):
    """An API client for an agent on another host. Requests from several threads are serialized.

    It logs in on the first request, and again after a failure or a long idle period.
    """

    upgrade_remedy = "use the same release on both, and restart the agent after an upgrade"

    def __init__(self, logins: Sequence[Login]) -> None:
        """Create a client that has not logged in yet.

        `logins` are alternative ways to reach the same host, such as ssh to each of its addresses. They are tried in
        order.
        """
        super().__init__(Path())
        self._logins = list(logins)
        self._session: Session | None = None
        self._lock = threading.Lock()
        self._closed = threading.Event()
        self._spawning = threading.RLock()
        """Held while a session's process is started, so that `close` cannot miss it and leave it behind."""
        self._timeout: tuple[float, UserError] | None = None
        """When the host last failed to answer in time, and the error that said so."""
        self.patience_s: float | None = None
        """If set, the time to wait for each response, whatever the request allows."""

    def exchange(self, method: str, target: str, body: bytes, timeout_s: float) -> Response:
        question = messages.Question(method=method, target=target, body=body.decode(), timeout_s=timeout_s)
        with self._locked_session() as session:
            return _response(session, question, timeout_s=self.patience_s)

    def run(self, words: Sequence[str], on_output: Callable[[messages.Output], object], *, stdin: str = "") -> int:
        """Run weavemesh with these arguments on the host, pass its output to `on_output`, and return its exit status.

        Raises UserError if the host cannot be reached or the session fails.
        """
        question: messages.Question | None = messages.Question(command=tuple(words), stdin=stdin)
        with self._locked_session() as session:
            try:
                while True:
                    output, question = session.ask(question, messages.Output, messages.IDLE_S), None
                    on_output(output)
                    if output.exit_status is not None:
                        return output.exit_status if output.exit_status in _EXIT_STATUSES else 1
            except BaseException:
                # Closing the session terminates the remote command.
                self._disconnect()
                raise

    def difference(self, response: Response) -> str | None:  # noqa: ARG002
        version = self._session.version if self._session else __version__
        return None if version == __version__ else f"the host has weavemesh {version}, this command is {__version__}"

    def close(self) -> None:
        """Close the session permanently, even while another thread is waiting on it. All later requests fail."""
        with self._spawning:
            self._closed.set()
            session = self._session
        if session is not None:
            session.close()

    def disconnect(self) -> None:
        """Close the session and wait for its process to exit. The next request logs in again."""
        with self._lock:
            self._disconnect()

    def _disconnect(self) -> None:
        session, self._session = self._session, None
        if session is not None:
            session.close()
            session.wait()

    @contextmanager
    def _locked_session(self) -> Iterator[Session]:
        """Lock and yield a connected session. Raises UserError if the login or the session fails."""
        with self._lock:
            if self._timeout is not None and time.monotonic() < self._timeout[0] + SILENT_S:
                raise UserError.of(self._timeout[1].problem, exit_status=self._timeout[1].exit_status)
            session = self._connected()
            try:
                yield session
            except SessionFailed as failure:
                self._session = None
                remedy = "try again, or run the command on the host itself"
                error = UserError(str(failure), remedy=remedy, code=codes.NO_ACCESS)
                self._timeout = (time.monotonic(), error) if failure.is_timeout else None
                raise error from failure

    def _connected(self) -> Session:
        """Return the current session, or log in if there is none or it has been idle.

        Raises UserError if all logins fail.
        """
        if self._session is not None and abs(time.time() - self._session.used_at) < messages.IDLE_S - TRANSFER_S:
            return self._session
        unreached: list[UserError] = []
        reached: list[UserError] = []
        silent: list[Login] = []
        for login in self._logins:
            if login.is_in_mesh and any(other.is_in_mesh for other in silent):
                continue
            log_in = partial(self._log_in, login)
            try:
                session = login.throttle.run(log_in, self._closed) if login.throttle else log_in()
            except SessionFailed as failure:
                has_logged_in = failure.status not in (None, _SSH_STATUS)
                (reached if has_logged_in else unreached).append(_error(failure, login, has_logged_in=has_logged_in))
                silent += [login] * failure.is_timeout
                if login.peer is None and failure.status != _SSH_STATUS:
                    # The host that the user named was reached, so other addresses would not help.
                    break
            except UserError as error:
                reached.append(error)
            else:
                self._logins = [login, *(other for other in self._logins if other is not login)]
                return session
        # Drop any leftover session, so that the next request cannot skip the check of the peer's identity.
        self._disconnect()
        reported = reached[-1] if reached else _joined(unreached, silent)
        self._timeout = (time.monotonic(), reported) if silent else None
        raise reported

    def _log_in(self, login: Login) -> Session:
        """Start a session and, if `login.peer` is set, verify that this peer answers.

        Raises SessionFailed if the login fails or another peer answers, and UserError if no agent is available for the
        check.
        """
        self._disconnect()
        with self._spawning:
            if self._closed.is_set():
                raise _Ended("the command has ended")
            self._session = session = Session(login.command(["stdio"]))
        _await_greeting(session, login)
        if login.peer is not None and _peer(session) != login.peer:
            self._disconnect()
            raise _OtherHost("the login reached a host with a different ID, so the command did not run there")
        return session


class _Ended(SessionFailed):
    """Raised instead of a login after the client has been closed."""


class _OtherHost(SessionFailed):
    """Raised when a login succeeds, but the agent there is not the expected peer."""


def _await_greeting(session: Session, login: Login) -> None:
    if login.node_report is None or not session.is_silent_for(CUT_OFF_S):
        session.await_greeting(login.start_s)
        return
    # The greeting may arrive while the report is fetched, and gets a moment to be read.
    is_cut_off = login.node_report().is_cut_off
    session.await_greeting(CUT_OFF_S + _READ_S if is_cut_off else login.start_s, waited_s=CUT_OFF_S)


def _joined(errors: Sequence[UserError], silent: Sequence[Login]) -> UserError:
    """Return one error for all logins to a host. `silent` are those that have timed out."""
    reasons = "; ".join(dict.fromkeys(error.sentence for error in errors))
    remedies = [login.remedy_after_timeout for login in silent if login.is_in_mesh or len(errors) == 1]
    return UserError(reasons, remedy=next(filter(None, remedies), errors[0].remedy), code=codes.NO_ACCESS)


def _error(failure: SessionFailed, login: Login, *, has_logged_in: bool) -> UserError:
    if isinstance(failure, _OtherHost):
        remedy = (
            f"if you have rebuilt it, run `weavemesh rmpeer {login.peer}`; otherwise check where its name and address "
            "lead"
        )
        return UserError(str(failure), remedy=remedy, code=codes.NO_ACCESS)
    remedy = (
        (failure.is_pod_gone and login.remedy_if_gone) or (has_logged_in and login.remedy_after_login) or login.remedy
    )
    if login.node_report is None or failure.is_pod_gone or isinstance(failure, _Ended):
        return UserError(str(failure), remedy=remedy, code=codes.NO_ACCESS)
    report = login.node_report()
    remedy = report.remedy or remedy
    return UserError(f"{failure}; {report.sentence}", remedy=remedy, code=codes.NO_ACCESS)


def _peer(session: Session) -> str | None:
    response = _response(session, messages.Question(method=STATUS.method, target=f"{STATUS.path}?brief=1"))
    with suppress(msgspec.DecodeError, UnicodeDecodeError, RecursionError):
        return msgspec.json.decode(response.content, type=_Status).agent.name
    return None


def _response(session: Session, question: messages.Question, *, timeout_s: float | None = None) -> Response:
    """Send an API request over the session and return the response.

    Raises SessionFailed if the session breaks, and UserError if the remote side cannot reach its agent.
    """
    reply = session.ask(question, messages.Reply, timeout_s or STARTING_S + question.timeout_s + TRANSFER_S)
    if reply.error is not None:
        raise UserError.of(
            reply.error, exit_status=NOT_RUNNING_STATUS if reply.exit_status == NOT_RUNNING_STATUS else 1
        )
    return Response(reply.status, bytes(reply.content), None, max(reply.took_s, 0.0))
