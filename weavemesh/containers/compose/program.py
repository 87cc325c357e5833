"""Runs Docker Compose to parse the user's files."""

import os
import re
import shutil
import subprocess
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.containers.compose.files import refuse_huge
from weavemesh.containers.compose.project import Project, Service
from weavemesh.containers.docker import daemon

VERSION_MIN: Final = (2, 24, 4)
"""Minimum version of Compose, which is the first release that supports `!override`."""
_FILE_BYTES_MAX: Final = 256 * 1024
"""A larger mounted file is taken for data, and is not searched for addresses."""
_PROGRAMS: Final = (("docker", "compose"), ("docker-compose",))
_VARIABLES: Final = """
name: probe
services: {}
x-files: "${COMPOSE_FILE:-}"
x-separator: "${COMPOSE_PATH_SEPARATOR:-}"
"""
"""A dummy project that makes Compose print COMPOSE_FILE and COMPOSE_PATH_SEPARATOR, whether they are set in the
environment or in `.env`.
"""
_PROFILES: Final = 'x-weavemesh-profiles: "${COMPOSE_PROFILES:-}"'
"""An addition to the user's files that makes Compose print COMPOSE_PROFILES. The dummy project cannot tell, because the
`.env` that counts lies beside the user's first file.
"""


class _Variables(msgspec.Struct, rename=lambda name: f"x-{name}"):
    files: str = ""
    separator: str = ""


class Compose:
    """Runs the installed Docker Compose. All methods raise UserError if Compose is missing, too old, or fails."""

    def __init__(self, *, env_files: Sequence[str]) -> None:
        """`env_files` are passed to Compose as `--env-file` options."""
        refuse_huge(map(Path, env_files or [".env"]))
        self._words = [*_program(), *(f"--env-file={path}" for path in env_files)]
        self._variables = msgspec.json.decode(self._config("--file=-", stdin=_VARIABLES), type=_Variables)

    def listed_files(self) -> list[Path]:
        """Return the files that COMPOSE_FILE lists, whether it is set in the environment or in `.env`."""
        return [Path(text) for text in self._variables.files.split(self._variables.separator or os.pathsep) if text]

    def project(self, files: Sequence[Path], *, name: str | None) -> Project:
        """Parse `files` into a project with the services of all profiles. `name` is passed as `--project-name`."""
        refuse_huge(files)
        merged = self._merge([*files, Path("-")], name=name, stdin=_PROFILES)
        try:
            project = msgspec.json.decode(merged, type=Project)
        except msgspec.DecodeError as error:
            remedy = "report this with the output of `docker compose version`"
            raise UserError(f"Compose's description of the project cannot be parsed: {error}", remedy=remedy) from error
        for service in project.services.values():
            _read_files(project, service)
        return project

    def check(self, files: Sequence[Path], override: str, *, name: str | None) -> None:
        """Let Compose merge the override before it is written, because a rejected one would block the project."""
        try:
            self._merge([*files, Path("-")], name=name, stdin=override)
        except UserError as error:
            remedy = "upgrade Compose, because some releases cannot override the services of an `include`"
            raise UserError(f"with the override, {error.problem.sentence}", remedy=remedy) from error

    def _merge(self, files: Sequence[Path], *, name: str | None, stdin: str) -> str:
        options = ["--profile=*", *(f"--file={path}" for path in files)]
        if name:
            options.append(f"--project-name={name}")
        try:
            # Do not require the services' `env_file`s, which may exist only on the host that runs the service. Older
            # versions of Compose reject `--no-env-resolution`, so retry without it.
            return self._config(*options, flags=("--no-env-resolution",), stdin=stdin)
        except UserError:
            return self._config(*options, stdin=stdin)

    def _config(self, *options: str, flags: Sequence[str] = (), stdin: str = "") -> str:
        process = _run([*self._words, *options, "config", "--format=json", *flags], stdin)
        if process.returncode:
            reason = _reason(process.stderr)
            raise UserError(f"Compose cannot read the project: {reason}", remedy="correct that, and try again")
        return process.stdout


def _read_files(project: Project, service: Service) -> None:
    """Add the service's unexpanded `env_file`s and its mounted files, as far as they exist on this host."""
    paths = (entry if isinstance(entry, str) else entry["path"] for entry in service.env_file)
    variables = re.findall(r"(?m)^ *(?:export +)?([\w.-]+) *[=:](.*)", "\n".join(map(_without_comments, paths)))
    service.environment.update(dict(variables) | service.environment)
    for path in (str(storage.path) for storage in project.storage(service) if not storage.is_volume):
        service.mounted_files[path] = _without_comments(path)


def _without_comments(path: str) -> str:
    with suppress(OSError):
        if Path(path).is_file() and 0 < Path(path).stat().st_size <= _FILE_BYTES_MAX:
            return re.sub(r"(?m)(^|\s)#.*", "", Path(path).read_text("utf-8-sig", errors="replace"))
    return ""


def _reason(stderr: str) -> str:
    """Return Compose's error without its warnings, and without the invalid value, which may be a secret."""
    lines = [line for line in stderr.splitlines() if line.strip() and not line.startswith(("time=", "WARN"))]
    text = " ".join(map(str.strip, lines)) or "no reason"
    return printable(re.sub(r"(with another \$|unterminated quoted value|in variable name).*", r"\1", text))


def _program() -> Sequence[str]:
    # Podman's packages can provide a `docker` command, but only Docker has the daemon.
    has_docker = daemon.process_id() or shutil.which("dockerd") or shutil.which("dockerd", path="/usr/sbin")
    if shutil.which("podman") and not has_docker:
        raise UserError(
            "this command is for Docker, and this host has only Podman",
            remedy="put the services into the external network weavemesh: see docs/guides/container-runtimes.md",
        )
    found = "it is not installed"
    for command in _PROGRAMS:
        if (process := _run([*command, "version", "--short"])).returncode == 0:
            # Accept an unparsable version, because some current builds, such as conda-forge's, report "dev".
            version = re.match(r"v?(\d+)\.(\d+)\.(\d+)", process.stdout)
            if version is None or tuple(map(int, version.groups())) >= VERSION_MIN:
                return command
            found = f"`{' '.join(command)}` is {version[0]}"
    raise UserError(
        f"this needs Docker Compose {'.'.join(map(str, VERSION_MIN))} or newer, but {found}",
        remedy="install Docker's package docker-compose-plugin, or docker-compose from conda-forge",
    )


def _run(command: Sequence[str], stdin: str = "") -> subprocess.CompletedProcess[str]:
    try:
        return subprocess.run(command, input=stdin, capture_output=True, text=True, errors="replace", check=False)
    except OSError as error:
        return subprocess.CompletedProcess(command, 127, "", str(error))
