"""`weavemesh report` prints the data for a bug report as JSON, without secrets.

The collected data should never contain a secret. As a second line of defence, the text is searched for this host's
secrets. Short ones are looked for only in the log.
"""

import os
import platform
import re
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from importlib.metadata import PackageNotFoundError, version
from pathlib import Path

import click
import msgspec

from weavemesh import __version__
from weavemesh.api.client import AgentNotRunning
from weavemesh.base import state_files, user_text
from weavemesh.base.errors import UserError
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import (
    state_dir_option,
)
from weavemesh.cli.shared.remote_program import command_words, run_on_each
from weavemesh.cli.shared.render import json_text
from weavemesh.cli.shared.result import Output, Result
from weavemesh.config.last_start import saved_options
from weavemesh.config.options import Options, environment_options
from weavemesh.config.proxy import PASSWORD_FILE, PASSWORD_VARIABLE
from weavemesh.credentials.cluster_secret import DEFAULT_FILE, ENVIRONMENT, NEXT
from weavemesh.operations.status.requests import REPORT

LOG_NAMES = ("agent.log", "agent.log.1")
LOG_LINES_MAX = 300
"""Maximum number of lines from the end of the log to include in the report."""

_LOG_BYTES_MAX = 256 * 1024
_SECRET_CHARACTERS_MIN = 24
"""A shorter secret may also be ordinary text, so it could be read from the gaps that replacing it would leave."""
_LIKE_SECRET = re.compile(r"(?i)\b(wm1|wmi1|wma1private)-[a-z0-9-]{40,}|(?<=://)[^\s/:@]*:\S*(?=@)")
"""Matches a generated secret, an invitation, a private admin key, and the credentials in a URL."""
_REDACTED = "[redacted]"


@click.command(cls=Command, example="report > report.json", on="all", has_json=False)
@state_dir_option
@click.pass_obj
def report(cli: Invocation, state_dir: str | None) -> Output:
    """Print diagnostic data for a bug report as JSON. Secrets are excluded."""
    if cli.hosts is not None:
        cli.as_json = True
        return run_on_each(cli.hosts, command_words(), prints_json=True)
    run, state = cli.run_dir, cli.state_dir(state_dir)
    status, agent, failure = 0, None, None
    try:
        agent = cli.agent(notes_version=False).ask(REPORT)
    except UserError as error:
        status = error.exit_status if isinstance(error, AgentNotRunning) else 1
        failure = str(error)
    secrets = [*filter(None, _secrets(state))]
    text = json_text(
        {
            "weavemesh": __version__,
            "generated_at": time.time(),
            "system": _system(),
            "options": _options(state),
            "agent": agent,
            "agent_failure": failure,
            "log": _log(run, secrets),
        }
    )
    return Result(text=[redact(text, secrets)], status=status)


def _log(run: Path, secrets: Sequence[str]) -> list[str]:
    """Return the end of the log. All its lines are redacted if a short secret occurs in any of them."""
    lines = [line for name in reversed(LOG_NAMES) for line in _tail(run / name)][-LOG_LINES_MAX:]
    if any(secret in line for secret in secrets if len(secret) < _SECRET_CHARACTERS_MIN for line in lines):
        return [_REDACTED] * len(lines)
    return [_LIKE_SECRET.sub(_REDACTED, line) for line in lines]


def redact(text: str, secrets: Sequence[str]) -> str:
    """Redact the long secrets in a JSON text, in both their literal and their JSON-escaped form."""
    for secret in secrets:
        if len(secret) >= _SECRET_CHARACTERS_MIN:
            for form in (secret, msgspec.json.encode(secret).decode()[1:-1]):
                text = text.replace(form, _REDACTED)
    return text


def _secrets(state: Path) -> Iterator[str]:
    """Yield this host's cluster secrets, proxy password and private keys, as far as they are readable."""
    saved = None
    with suppress(UserError):
        saved = saved_options(state)
    for variable in (ENVIRONMENT, PASSWORD_VARIABLE):
        yield os.environ.get(variable, "").strip()
    for options in (environment_options(os.environ), saved or Options(), Options()):
        secret_file = options.secret_file or DEFAULT_FILE
        for name in (secret_file, f"{secret_file}{NEXT}", options.proxy_password_file or PASSWORD_FILE):
            yield _content(Path(name)).strip()
    if state.is_dir():
        for path in sorted(state.glob("*.key")):
            yield from (line.split()[1] for line in _content(path).splitlines() if line.startswith("private "))


def _content(path: Path) -> str:
    try:
        with path.open("rb") as file:
            return user_text.decode(file.read(65536), what=str(path))
    except (OSError, UserError):
        return ""


def _system() -> dict[str, object]:
    uname = os.uname()
    return {
        "kernel": f"{uname.sysname} {uname.release} {uname.machine}",
        "python": platform.python_version(),
        "system": _release(),
        "libraries": _libraries(),
        "user": os.geteuid(),
    }


def _release() -> str:
    with suppress(OSError):
        return platform.freedesktop_os_release().get("PRETTY_NAME", "")
    return ""


def _libraries() -> dict[str, str]:
    versions: dict[str, str] = {}
    for name in ("pyroute2-minimal", "cryptography", "asyncio-dgram", "msgspec", "h11", "click"):
        with suppress(PackageNotFoundError):
            versions[name] = version(name)
    return versions


def _options(state: Path) -> object:
    try:
        return saved_options(state)
    except UserError as error:
        return {"unreadable": f"{state_files.LAST_OPTIONS.name}: {error.sentence}"}


def _tail(path: Path) -> list[str]:
    try:
        with path.open("rb") as log:
            log.seek(max(0, path.stat().st_size - _LOG_BYTES_MAX))
            return log.read().decode(errors="replace").splitlines()
    except OSError:
        return []
