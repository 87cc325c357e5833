"""The record of the agent's last start, which also holds the options that `weavemesh up` stores.

These options are not written to the options file, because that belongs to the operator. A tool may overwrite it, it may
be mounted read-only, and the sandboxed agent cannot write it.
"""

import threading
from collections.abc import Callable, Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

import msgspec
from msgspec.structs import replace

from weavemesh.base import state_directory, state_files, user_text
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import CONTROL_PORT, join_address, split_address
from weavemesh.base.private_file import PRIVATE_DIR_MODE, make_directory
from weavemesh.base.state_directory import SealBroken, SealTooNew
from weavemesh.config.options import KEPT, Options, merge

_FORMAT: Final = 1

_UPDATE_LOCK: Final = threading.Lock()
"""One thread of the agent may confirm the start while another saves the targets."""


class LastStart(msgspec.Struct, frozen=True, kw_only=True):
    """The defaults describe a host on which no agent has run."""

    options: Options = Options()
    """The options of the running or most recent agent, by which commands find its device and its secret."""
    kept: Options = Options()
    """What `up` has stored for later starts: the options in KEPT, and any others that came with an invitation."""
    file_targets: tuple[str, ...] = ()
    """The targets of the options file from which the kept ones were derived, by `connect` and `forget`."""
    unset: tuple[str, ...] = ()
    """Names of the `options` that the operator has removed since."""
    is_new: bool = True
    """True until an agent has become ready."""

    def keeping(self, options: Options) -> "LastStart":
        """Return a copy that keeps these values for the options in KEPT, and no earlier ones."""
        lasting = options.only(KEPT - {"proxy"} if options.proxy == "none" else KEPT)
        return replace(self, kept=merge(lasting, self.kept.without(KEPT)))

    def without(self, names: Collection[str]) -> "LastStart":
        """Return a copy that keeps none of these options, even if the running agent has yet to become ready."""
        last = self.with_explicit_ports() if "port" in names and self.kept.port else self
        unset = {*self.unset, *self.options.only(names).given()}
        return replace(last, kept=last.kept.without(names), unset=tuple(sorted(unset)))

    def without_replaced(self, options: Options) -> "LastStart":
        """Return a copy without those options of an invitation to which `options` give another value.

        They would otherwise return when the options file is overwritten, and one of them may be `--policy observe`.
        """
        replaced = [name for name, value in options.without(KEPT).given().items() if getattr(self.kept, name) != value]
        return replace(self, kept=self.kept.without(replaced))

    def with_explicit_ports(self) -> "LastStart":
        """Return a copy whose targets name their port. Without one they mean this host's port, which can change."""

        def explicit(target: str) -> str:
            host, port = split_address(target)
            return join_address(host, port or int(self.kept.port or CONTROL_PORT))

        try:
            targets = self.kept.targets and tuple(map(explicit, self.kept.targets))
            file_targets = tuple(map(explicit, self.file_targets))
        except ValueError:
            # The checks of the start report the wrong value.
            return self
        return replace(self, kept=replace(self.kept, targets=targets), file_targets=file_targets)

    def begun(self, options: Options) -> "LastStart":
        """Return the record of an agent that is starting. Only a new host that joins others keeps its options yet."""
        last = self.keeping(options if options.targets else Options()) if self.is_new else self
        return replace(last, options=options, unset=())

    def confirmed(self, *, file_targets: tuple[str, ...]) -> "LastStart":
        """Return the record of an agent that has become ready."""
        options = self.options
        if file_targets and options.targets is None:
            # All targets of the file were forgotten.
            options = replace(options, targets=())
        return replace(self.keeping(options), file_targets=file_targets, is_new=False).without(self.unset)


class _Stored(msgspec.Struct, frozen=True, kw_only=True):
    """The content of the file. Releases up to 0.7.0 stored `was_ready` and `before` instead of `kept`."""

    options: Options
    format: int = _FORMAT
    kept: Options | None = None
    file_targets: tuple[str, ...] = ()
    unset: tuple[str, ...] = ()
    is_new: bool = False
    was_ready: bool = True
    before: Options | None = None
    """The options of the last agent that became ready, if the last start has not."""


class _Format(msgspec.Struct, frozen=True):
    format: int = _FORMAT


def read(state_dir: Path, *, repair: bool = False) -> LastStart:
    """Return the record. With `repair`, a damaged file is replaced by its backup copy.

    Raises UserError if the file is damaged and has no usable copy.
    """
    stored = _read_file(state_dir, repair=repair)
    if stored is None:
        return LastStart(kept=_invited(state_dir))
    if stored.kept is None:
        return _migrated(stored, state_dir)
    return msgspec.convert(stored, LastStart, from_attributes=True)


def read_without_resuming(state_dir: Path) -> LastStart:
    """Return the record with only the options of an invitation kept. The file may be damaged."""
    try:
        return read(state_dir).keeping(Options())
    except UserError:
        return LastStart(kept=_invited(state_dir))


def saved_options(state_dir: Path) -> Options | None:
    """Return the options of the last start, or None if there was none. Raises UserError if the file is damaged."""
    stored = _read_file(state_dir)
    return None if stored is None else stored.options


def last_options(state_dir: Path) -> Options:
    """Return the options of the running or most recent agent, or empty options if they cannot be read."""
    with suppress(UserError):
        return saved_options(state_dir) or Options()
    return Options()


def write(state_dir: Path, last: LastStart) -> None:
    """Replace the record. Raises UserError if it cannot be written."""
    # While 0.7.0 is adjacent, a downgrade needs the kept options in `before`, and those of an invitation in their own
    # file. That release drops `kept` when it writes the record, so its changes are migrated again.
    stored = _Stored(**msgspec.structs.asdict(last), was_ready=False, before=None if last.is_new else last.kept)
    make_directory(state_dir, mode=PRIVATE_DIR_MODE)
    indented = msgspec.json.format(state_files.LAST_OPTIONS.encode(stored), indent=2)
    state_directory.write_file(state_dir, state_files.LAST_OPTIONS, indented + b"\n")
    state_directory.remove_file(state_dir, state_files.STORED_OPTIONS)
    if (invited := last.kept.without(KEPT)).given():
        with suppress(UserError):
            content = state_files.INVITED_OPTIONS.encode(invited)
            state_directory.write_file(state_dir, state_files.INVITED_OPTIONS, content)
    else:
        state_directory.remove_file(state_dir, state_files.INVITED_OPTIONS)


def update(state_dir: Path, change: Callable[[LastStart], LastStart]) -> None:
    """Change the record. Raises UserError if it cannot be read or written."""
    with _UPDATE_LOCK:
        last = read(state_dir)
        if (changed := change(last)) != last:
            write(state_dir, changed)


def save_targets(state_dir: Path, targets: Iterable[str]) -> None:
    """Save the hosts to connect to, so that the changes of `connect` and `forget` survive a restart."""
    listed = tuple(targets)

    def with_targets(last: LastStart) -> LastStart:
        return replace(
            last,
            options=replace(last.options, targets=listed or None),
            kept=replace(last.kept, targets=listed),
            unset=tuple(name for name in last.unset if name != "targets"),
        )

    update(state_dir, with_targets)


def _read_file(state_dir: Path, *, repair: bool = False) -> _Stored | None:
    def decode(content: bytes) -> _Stored:
        state_directory.refuse_flipped_bit(state_dir, state_files.LAST_OPTIONS, content)
        try:
            text = user_text.decode(content, what="it")
            if (number := msgspec.json.decode(text, type=_Format).format) > _FORMAT:
                raise SealTooNew(f"format {number}")
            return msgspec.json.decode(text, type=_Stored)
        except (msgspec.DecodeError, UserError) as error:
            raise SealBroken(error.sentence if isinstance(error, UserError) else error) from error

    try:
        return state_directory.read_with(state_dir, state_files.LAST_OPTIONS, decode, repair=repair)
    except SealBroken as error:
        path = state_files.LAST_OPTIONS.path(state_dir)
        raise UserError(
            f"the options of the last start in {path} cannot be read: {error}",
            remedy=f"give all options again with `weavemesh up --no-resume …`, or remove {path}",
        ) from error


def _migrated(stored: _Stored, state_dir: Path) -> LastStart:
    """Return the options that a release up to 0.7.0 has stored, as it would have used them at its next start.

    Nothing is written, so this also works in the service's sandbox and on a full disk.
    """
    worked = stored.options if stored.was_ready else stored.before
    invited = _invited(state_dir)
    # These took their values from the last agent that became ready. So does --policy-from, or its copies would lapse.
    names = {*invited.given(), "policy_from"}
    if not invited.given() and state_directory.lost_versions(state_dir, state_files.INVITED_OPTIONS):
        names.add("dns_domain")
    earlier = worked or (stored.options if stored.options.targets else Options())
    last = LastStart(
        options=stored.options,
        kept=merge(earlier.only(names), invited),
        # An options file with targets replaced the kept ones, so none of these count as added to it.
        file_targets=earlier.targets or (),
        is_new=worked is None,
    )
    return last.keeping(earlier).without(stored.unset)


def _invited(state_dir: Path) -> Options:
    """Return the options of an invitation from the file in which releases up to 0.7.0 stored them."""
    if content := state_directory.read_or_set_aside(state_dir, state_files.INVITED_OPTIONS):
        with state_files.INVITED_OPTIONS.refusing_newer_format(state_dir):
            return state_files.INVITED_OPTIONS.decode(content, Options)
    return Options()
