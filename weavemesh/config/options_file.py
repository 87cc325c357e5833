"""Reads the file from which systemd sets the variables of the service (EnvironmentFile= in systemd.exec(5))."""

import re
from pathlib import Path
from typing import Final

from weavemesh.base.errors import Problem, UserError
from weavemesh.config.options import Options, environment_options, variable

PATH: Final = Path("/etc/weavemesh/options")

_ASSIGNMENT: Final = re.compile(
    r"""^[ \t]*(\w+)[ \t]*=[ \t]*(?:'([^']*)'|"((?:\\.|[^"\\])*)")?[ \t]*((?:\\.|[^\n\\])*)""", re.MULTILINE | re.DOTALL
)
"""A name, a part in single or double quotes, and a part without quotes."""


def variables(path: Path = PATH) -> dict[str, str]:
    """The variables in the file. Empty if it cannot be read."""
    try:
        text = path.read_text(errors="replace")
    except OSError:
        return {}
    return {
        name: single + re.sub(r'\\\n|\\(["\\`$])', r"\1", double) + re.sub(r"\\\n|\\(.)", r"\1", plain.rstrip())
        for name, single, double, plain in _ASSIGNMENT.findall(text)
    }


def lines(options: Options) -> list[str]:
    """The lines that set these options."""
    return [
        f'{variable(name)}="{" ".join(value)}"'
        if isinstance(value, tuple)
        else f"{variable(name)}={value if isinstance(value, str) else 'yes' if value else 'no'}"
        for name, value in options.given().items()
    ]


def problems(at_start: Options | None, *, path: Path = PATH) -> list[Problem]:
    """A problem if the file no longer has the options that it had at the start. None: the agent does not use it."""
    if at_start is None:
        return []
    try:
        now = environment_options(variables(path))
    except UserError as error:
        return [Problem(sentence=f"{path}: {error.sentence}", remedy=error.remedy)]
    changed = [variable(name) for name in Options.__struct_fields__ if getattr(now, name) != getattr(at_start, name)]
    if not changed:
        return []
    return [
        Problem(
            sentence=f"the change of {', '.join(changed)} in {path} has no effect until the agent is restarted",
            remedy="run `weavemesh stop` and `weavemesh up`, which keeps the tunnels",
        )
    ]
