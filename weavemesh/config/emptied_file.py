"""Notices that the options file was emptied, by remembering in the state directory which options came from it.

An empty file is valid, so the agent starts with it. But without `--policy-from`, for example, it admits more than
before. The lost options are therefore a problem until each is stored again or removed with `weavemesh set --unset`.
"""

import shlex
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

import msgspec

from weavemesh.base import state_directory, state_files
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.config import codes, environment_file, options_file
from weavemesh.config.options import KEPT, Options, flag_of, merge, variable


class _Record(msgspec.Struct, frozen=True, kw_only=True):
    used: Options = Options()
    """The options that the last start took from the file."""
    lost: Options = Options()
    """The options that an earlier start took from the file, before it was emptied."""


def lost_options(state_dir: Path) -> Options:
    """Return the options that have vanished with the file's content.

    An option that the file still names, if only in a comment, was changed on purpose.
    """
    record = _read(state_dir)
    if record == _Record():
        return Options()
    try:
        text = options_file.text_of(options_file.PATH)
    except UserError:
        # A file that is not text has a problem of its own.
        return record.lost
    variables = environment_file.parse(text)
    is_empty = not any(variables.get(variable(name)) for name in Options.__struct_fields__)
    lost = merge(record.used, record.lost) if is_empty else record.lost
    words = text.replace("=", " ").replace("#", " ").replace(";", " ").split()
    return lost.without(name for name in lost.given() if variable(name) in words)


def problem(state_dir: Path) -> Problem | None:
    lost = lost_options(state_dir)
    if not (words := shlex.join(lost.set_arguments())):
        return None
    remedy = f"run `weavemesh set {words}`"
    # Kept options are still in effect. Removing them would cut this host off from its mesh.
    if removals := [f"--unset={flag_of(name)[2:]}" for name in lost.given() if name not in KEPT]:
        confirmation = " ".join(filter(None, (shlex.join(lost.only(KEPT).set_arguments()), *removals)))
        remedy += f", `weavemesh stop` and `weavemesh up`; if the loss was intended, run `weavemesh set {confirmation}`"
    names = ", ".join(map(variable, lost.given()))
    effect = ", so this host may admit more than before" if removals else ""
    return codes.OPTIONS_EMPTIED(f"{options_file.PATH} was emptied and has lost {names}{effect}", remedy=remedy)


def remember(state_dir: Path, used: Options) -> None:
    """Record the options that this start took from the file. Raises UserError if they cannot be written."""
    switched_off = [name for name, value in used.given().items() if value is False]
    _write(state_dir, _Record(used=used.without(switched_off), lost=lost_options(state_dir)))


def forget(state_dir: Path, names: Collection[str]) -> None:
    """Record that these options are removed on purpose. Raises UserError if that cannot be written.

    Call this before any change of the file, so that storing one option does not conceal the loss of the others.
    """
    _write(state_dir, _Record(used=_read(state_dir).used.without(names), lost=lost_options(state_dir).without(names)))


def _read(state_dir: Path) -> _Record:
    # The record only serves a warning, so its loss must not stop anything.
    with suppress(UserError, state_directory.SealBroken, msgspec.DecodeError):
        if content := state_directory.read_file(state_dir, state_files.STORED_OPTIONS):
            return state_files.STORED_OPTIONS.decode(content, _Record)
    return _Record()


def _write(state_dir: Path, record: _Record) -> None:
    if record != _read(state_dir):
        state_directory.write_file(state_dir, state_files.STORED_OPTIONS, state_files.STORED_OPTIONS.encode(record))
