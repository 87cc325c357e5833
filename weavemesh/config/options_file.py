"""Reads and updates the options file, which has the format of EnvironmentFile= in systemd.exec(5).

The systemd service always uses it. Any other agent does so only once `weavemesh set` has marked the file for it,
because releases up to 0.4.0 ignored the file there.

systemd skips lines that begin with a byte order mark or with `export`, and ignores UTF-16 files entirely. The agent
would then start without those options and might create a separate mesh, so the agent also parses the file itself.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from weavemesh.base import user_text
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import CONTROL_PORT, split_address
from weavemesh.base.private_file import make_directory, write_private
from weavemesh.base.problem import Problem
from weavemesh.config import codes, environment_file
from weavemesh.config.options import Options, environment_options, merge, variable

PATH: Final = Path("/etc/weavemesh/options")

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
    return environment_options(required_variables()) if agent() == run_dir else Options()


def required_variables() -> dict[str, str]:
    """Return the variables of the file. Raises UserError if it cannot be read, or is not text."""
    try:
        content = PATH.read_bytes()
    except OSError as error:
        raise UserError(f"cannot read {PATH}: {error.strerror}", remedy="restore it, or remove it") from error
    return environment_file.parse(user_text.decode(content, what=str(PATH)))


def variables(path: Path | None = None) -> dict[str, str]:
    """Return the variables that the options file sets, or an empty dict if it cannot be read."""
    try:
        return read(path or PATH)
    except UserError:
        return {}


def read(path: Path) -> dict[str, str]:
    """Return the variables that the file sets, or an empty dict if it cannot be opened.

    Raises UserError if it is not a text file.
    """
    return environment_file.parse(text_of(path))


def text_of(path: Path) -> str:
    """Return the file's text, which is empty if it cannot be opened. Raises UserError if it is not a text file."""
    try:
        return user_text.decode(path.read_bytes(), what=str(path))
    except OSError:
        return ""


def faults(path: Path, *, with_harmless: bool = False) -> list[Problem]:
    """Return what is wrong with the file's syntax and names. Raises UserError if it is not a text file.

    None of this stops the agent. An unknown variable, for one, may be meant for a later release.
    """
    text = text_of(path)
    found = [
        codes.OPTIONS_INVALID(
            f"{f'{finding.name} in ' if finding.name else ''}line {finding.line} of {path} {finding.what}",
            remedy=finding.remedy,
            subject=finding.name,
        )
        for finding in environment_file.findings(text)
        if with_harmless or not finding.is_harmless
    ]
    if with_harmless and text and path.read_bytes() != text.encode():
        sentence = f"{path} has Windows line endings (CRLF), a byte order mark or an encoding other than UTF-8"
        found.append(codes.OPTIONS_INVALID(sentence, remedy="weavemesh reads it, and converts it at the next change"))
    return found


def updated_text(options: Options, *, path: Path, unset: Iterable[str] = ()) -> str:
    """Return the text that `update` would write. Raises UserError if the result would not mean what it should."""
    values, removed = options.variables(), set(map(variable, unset))
    before = text_of(path)
    text = environment_file.edited(before, values, removed=removed)
    others = environment_file.parse(environment_file.edited(before, {}, removed={*removed, *values}))
    if environment_file.parse(text) != others | values:
        raise UserError(f"{path} has an unclosed quote, or ends with a backslash", remedy="correct that first")
    return text


def update(
    options: Options, *, path: Path | None = None, unset: Iterable[str] = (), run_dir: Path | None = None
) -> None:
    """Set `options` in the file and remove the options named in `unset`, preserving all other text.

    `run_dir` marks the file for that agent. Raises UserError if the file is not text or cannot be written.
    """
    path = path or PATH
    text = updated_text(options, path=path, unset=unset)
    make_directory(path.parent, mode=0o755)
    write_private(path.resolve() if path.is_file() else path, text.encode(), overwrite=True)
    if run_dir not in (None, agent()):
        write_private(path.with_suffix(_MARK_SUFFIX), os.fsencode(f"{run_dir}\n"), overwrite=True)


def _endpoints(options: Options, own_port: str | None) -> set[tuple[str, int]]:
    pairs = map(split_address, options.targets or ())
    return {(host.lower(), port or int(own_port or CONTROL_PORT)) for host, port in pairs}


def problems(at_start: Options | None, *, running: Options | None = None, path: Path | None = None) -> list[Problem]:
    """Return problems for invalid lines in the options file, and for changes that wait for the agent's restart.

    `at_start` holds the file's options at startup, or is None if the agent does not use the file.
    """
    if at_start is None:
        return []
    path = path or PATH
    try:
        found = faults(path)
    except UserError as error:
        return [codes.OPTIONS_INVALID(error.sentence, remedy=error.remedy)]
    try:
        now = environment_options(variables(path))
    except UserError:
        # The checks of the next start report the value.
        return found
    # The agent knows its current targets only with their ports.
    with suppress(ValueError):
        if running and _endpoints(running, running.port) == _endpoints(now, running.port):
            running = merge(now.only(["targets"]), running)
    changed = [
        variable(name)
        for name in Options.__struct_fields__
        if getattr(now, name) not in (getattr(at_start, name), getattr(running or at_start, name))
    ]
    if changed:
        sentence = f"the change of {', '.join(changed)} in {path} has no effect until the agent is restarted"
        found.append(codes.OPTIONS_CHANGED(sentence, remedy="run `weavemesh stop` and `weavemesh up`"))
    return found
