"""Reads and updates the options file, which has the format of EnvironmentFile= in systemd.exec(5).

The systemd service always uses it. Any other agent does so only once `weavemesh set` has marked the file for it,
because releases up to 0.4.0 ignored the file there.

systemd skips lines that begin with a byte order mark or with `export`, and ignores UTF-16 files entirely. The agent
would then start without those options and might create a separate mesh, so the agent also parses the file itself.
"""

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from weavemesh.base import user_text
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import CONTROL_PORT, split_address
from weavemesh.base.private_file import make_directory, write_private
from weavemesh.base.problem import Problem
from weavemesh.config import codes
from weavemesh.config.options import Options, environment_options, merge, variable
from weavemesh.config.variables import is_unknown, likely_intended

PATH: Final = Path("/etc/weavemesh/options")

_ASSIGNMENT: Final = re.compile(
    r"^[^\S\n]*(?:export[^\S\n]+(?=WEAVEMESH_))?(\w+)[^\S\n]*=[^\S\n]*"
    r"""(?:'([^']*)'|"((?:\\.|[^"\\])*)")?[ \t]*((?:\\.|[^\n\\])*)""",
    re.MULTILINE | re.DOTALL,
)
"""Matches NAME=VALUE. The groups are the name and the single-quoted, double-quoted and unquoted parts of the value."""

_MARK_SUFFIX: Final = ".agent"
"""The mark is a file of its own, so that the options still apply after a user or a tool rewrites them."""


def agent() -> Path | None:
    """Return the run directory of the agent for which `weavemesh set` was used, if the options file exists."""
    with suppress(OSError):
        if PATH.exists():
            return Path(os.fsdecode(PATH.with_suffix(_MARK_SUFFIX).read_bytes().rstrip(b"\r\n")))
    return None


def stored(run_dir: Path) -> Options:
    """Return the file's options if `weavemesh set` was used for this agent. Raises UserError if it is unusable."""
    if agent() != run_dir:
        return Options()
    try:
        content = PATH.read_bytes()
    except OSError as error:
        raise UserError(f"cannot read {PATH}: {error.strerror}", remedy="restore it, or remove it") from error
    return environment_options(_parse(user_text.decode(content, what=str(PATH))))


def variables(path: Path = PATH) -> dict[str, str]:
    """Return the variables that the options file sets, or an empty dict if it cannot be read."""
    try:
        return read(path)
    except UserError:
        return {}


def read(path: Path) -> dict[str, str]:
    """Return the variables that the file sets, or an empty dict if it cannot be opened.

    Raises UserError if it is not a text file.
    """
    return _parse(_text(path))


def _parse(text: str) -> dict[str, str]:
    return {
        name: single + re.sub(r'\\\n|\\(["\\`$])', r"\1", double) + _unquoted(plain, name=name)
        for name, single, double, plain in _ASSIGNMENT.findall(text)
    }


def _unquoted(text: str, *, name: str) -> str:
    # systemd treats a trailing comment as part of the value. Strip it, except where a value may really contain "#".
    if name not in ("WEAVEMESH_SECRET", "WEAVEMESH_PROXY_PASSWORD", "WEAVEMESH_NICKNAME"):
        text = re.split(r"(?:^|\s)#", text)[0]
    return re.sub(r"\\\n|\\(.)", r"\1", text.rstrip())


def _text(path: Path) -> str:
    try:
        return user_text.decode(path.read_bytes(), what=str(path))
    except OSError:
        return ""


def _lines_without_effect(path: Path) -> list[Problem]:
    """Return a problem for the first line that looks like an option but is not NAME=VALUE.

    The message does not quote the line, because it may contain the secret.
    """
    rest = _ASSIGNMENT.sub(lambda match: "\n" * match[0].count("\n"), _text(path))
    return [
        codes.OPTIONS_INVALID(
            f"line {number} of {path} has no effect, because it is not NAME=VALUE",
            remedy='write it like WEAVEMESH_TARGETS="host1 host2", or begin it with #',
        )
        for number, line in enumerate(rest.split("\n"), 1)
        if re.search(r"(?i)weavemesh_|^\s*--", line) and not line.lstrip().startswith(("#", ";"))
    ][:1]


def _unknown_variables(path: Path) -> list[Problem]:
    """Return a problem for each unknown variable in the file.

    Such a variable is not fatal, because it may be meant for a later release.
    """
    return [
        codes.OPTIONS_INVALID(
            f"{name} in {path} has no effect, because this release has no such option",
            remedy=f"write {near}, or remove the line" if (near := likely_intended(name)) else "remove the line",
            subject=name,
        )
        for name in variables(path)
        if is_unknown(name)
    ]


def update(options: Options, *, path: Path = PATH, unset: Iterable[str] = (), run_dir: Path | None = None) -> None:
    """Set `options` in the file and remove the options named in `unset`, preserving all other lines.

    `run_dir` marks the file for that agent. Raises UserError if the file is not text or cannot be written.
    """
    values = options.variables()
    replaced = {*values, *map(variable, unset)}
    whole_line = re.compile(rf"{_ASSIGNMENT.pattern}\n?", _ASSIGNMENT.flags)
    kept = whole_line.sub(lambda match: "" if match[1] in replaced else match[0], _text(path)).strip()
    added = ('{}="{}"'.format(name, re.sub(r'["\\`$]', r"\\\g<0>", value)) for name, value in values.items())
    text = "".join(f"{line}\n" for line in (kept, *added) if line)
    if _parse(text) != _parse(kept) | values:
        raise UserError(f"{path} has an unclosed quote, or ends with a backslash", remedy="correct that first")
    make_directory(path.parent, mode=0o755)
    write_private(path.resolve() if path.is_file() else path, text.encode(), overwrite=True)
    if run_dir not in (None, agent()):
        write_private(path.with_suffix(_MARK_SUFFIX), os.fsencode(f"{run_dir}\n"), overwrite=True)


def _endpoints(options: Options, own_port: str | None) -> set[tuple[str, int]]:
    pairs = map(split_address, options.targets or ())
    return {(host.lower(), port or int(own_port or CONTROL_PORT)) for host, port in pairs}


def problems(at_start: Options | None, *, running: Options | None = None, path: Path = PATH) -> list[Problem]:
    """Return problems for invalid lines in the options file, and for changes that wait for the agent's restart.

    `at_start` holds the file's options at startup, or is None if the agent does not use the file.
    """
    if at_start is None:
        return []
    try:
        if without_effect := _lines_without_effect(path):
            return without_effect
    except UserError as error:
        return [codes.OPTIONS_INVALID(error.sentence, remedy=error.remedy)]
    try:
        now = environment_options(variables(path))
    except UserError as error:
        return [codes.OPTIONS_INVALID(f"{path}: {error.sentence}", remedy=error.remedy)]
    # The agent knows its current targets only with their ports.
    with suppress(ValueError):
        if running and _endpoints(running, running.port) == _endpoints(now, running.port):
            running = merge(now.only(["targets"]), running)
    changed = [
        variable(name)
        for name in Options.__struct_fields__
        if getattr(now, name) not in (getattr(at_start, name), getattr(running or at_start, name))
    ]
    if not changed:
        return _unknown_variables(path)
    return [
        *_unknown_variables(path),
        codes.OPTIONS_CHANGED(
            f"the change of {', '.join(changed)} in {path} has no effect until the agent is restarted",
            remedy="run `weavemesh stop` and `weavemesh up`",
        ),
    ]
