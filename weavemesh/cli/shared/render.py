"""Prints a command's result as text or JSON, merging the tables of several hosts into one."""

import re
import sys
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final, TypeVar

import msgspec

from weavemesh.base import terminal
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.pasted_secrets import redacted
from weavemesh.base.table import StreamingTable, Table, host_column
from weavemesh.cli.shared.reader import exit_on_hangup
from weavemesh.cli.shared.result import HostResults, HostStreams, Output, Result
from weavemesh.operations.remote.hosts import CONCURRENCY_MAX, Hosts, TargetHost
from weavemesh.operations.status.mesh_text import abridged_names

T = TypeVar("T")

_REMEMBERED_MAX: Final = 1000
"""Maximum number of notes and remedies that are remembered for suppressing duplicates."""
_INDENT: Final = "  "
_COLOUR: Final = re.compile(r"(\x1b\[(?:(?:[012]|3[1-6]|39|22);?)*m)")
"""Matches the colour codes, which are the only escape sequences passed to the terminal. None of them can hide text."""


def render(output: Output, *, as_json: bool) -> int:
    """Print a command's output and return its exit status."""
    if isinstance(output, Result):
        _write(json_text(output.value) if as_json else "".join(map(str, output.text)))
        for note in (*_if_empty([output], as_json=as_json), *output.notes, *output.hints):
            print_note(note)
        return output.status
    if isinstance(output, HostResults):
        return _print_json_lines(output) if as_json else _print_results(output)
    if isinstance(output, HostStreams):
        return _print_streams(output, as_json=as_json)
    return _print_stream(output, as_json=as_json)


def json_text(value: object) -> str:
    """Return `value` as indented JSON with a trailing newline."""
    return msgspec.json.format(msgspec.json.encode(value), indent=2).decode() + "\n"


def print_note(sentence: str) -> None:
    """Print a message for the user to standard error, keeping it out of the output that scripts parse."""
    # The command must continue even if standard error is a log on a full disk.
    with suppress(OSError):
        print(terminal.paragraphs([redacted(sentence)], stream=sys.stderr), end="", file=sys.stderr, flush=True)


def answers_of(
    hosts: Hosts, ask: Callable[[TargetHost], T], *, at_once: int = CONCURRENCY_MAX
) -> Iterator[tuple[TargetHost, T | UserError]]:
    """Yield each host's response or error as it arrives, and print notes about slow hosts while waiting."""

    def name_slow(slow: Sequence[TargetHost]) -> None:
        # Do not print "waiting for …" if there is only one host, because ssh may be prompting for a password.
        if not hosts.is_one:
            print_note(f"waiting for {abridged_names([host.name for host in slow])} …")

    with exit_on_hangup(before_exit=hosts.hang_up):
        yield from hosts.answers(ask, at_once=at_once, on_slow=name_slow)


def exit_status(statuses: Collection[int]) -> int:
    """Return the exit status that all hosts agree on, or 1 if they differ."""
    return min(statuses) if len(set(statuses)) == 1 else 1


def _print_stream(stream: Iterator[Result], *, as_json: bool) -> int:
    table = None
    with exit_on_hangup():
        for result in stream:
            if as_json:
                _write("".join(map(_json_line, _events(result))))
            for part in () if as_json else result.text:
                if isinstance(part, Table):
                    table = table or StreamingTable(part.columns)
                    part = table.add(part.rows)
                _write(part)
            for note in (*result.notes, *result.hints):
                print_note(note)
    return 0


def _print_json_lines(results: HostResults) -> int:
    statuses = []
    for host, result in results.hosts.answers(results.ask, at_once=results.at_once):
        if isinstance(result, UserError):
            _write(_json_line({"host": host.name, "error": result.problem}))
            statuses.append(result.exit_status)
            continue
        _write(_json_line({"host": host.name, "answer": result.value}))
        statuses.append(result.status)
        for note in (*result.notes, *result.hints):
            print_note(note if results.hosts.is_one else f"{host.name}: {note}")
    return exit_status(statuses)


def _print_results(results: HostResults) -> int:
    """Print the results of all hosts, and return the exit status.

    Plain text is printed as it arrives. Tables are held back until all hosts have responded, so they can be merged.
    """
    hosts = results.hosts

    def ask(host: TargetHost) -> Result:
        with terminal.indented(0 if hosts.is_one else len(_INDENT)):
            return results.ask(host)

    answered: list[tuple[str, Result]] = []
    failed: list[tuple[str, UserError]] = []
    try:
        for host, result in answers_of(hosts, ask, at_once=results.at_once):
            if isinstance(result, UserError):
                failed.append((host.name, result))
                continue
            answered.append((host.name, result))
            if hosts.is_one:
                _write(_escaped("".join(map(str, result.text))))
            elif not _tables(result):
                _print_labelled(host.name, _strings(result))
    finally:
        # Print the responses received so far, even after Ctrl-C.
        answered.sort(key=lambda pair: pair[0])
        if not hosts.is_one:
            _print_joined([(name, result) for name, result in answered if _tables(result)])
        _print_notes(answered, failed, is_one=hosts.is_one)
    return exit_status([result.status for _, result in answered] + [error.exit_status for _, error in failed])


def _print_joined(results: Sequence[tuple[str, Result]]) -> None:
    """Print the results of several hosts, merging the tables that have the same columns.

    Text outside the tables follows. If several hosts return the same text, it is printed only once.
    """
    tables: dict[tuple[str, ...], list[Table]] = defaultdict(list)
    hosts_by_text: dict[str, list[str]] = defaultdict(list)
    for name, result in results:
        hosts_by_text[_strings(result)].append(name)
        for table in _tables(result):
            tables[tuple(column.header for column in table.columns)].append(_with_host(name, table))
    joined = (Table(same[0].columns, [row for table in same for row in table.rows]) for same in tables.values())
    _write("\n".join(str(table) for table in joined if table.rows))
    for text, names in hosts_by_text.items():
        _print_labelled(abridged_names(names), text)


def _print_notes(
    answered: Sequence[tuple[str, Result]], failed: Sequence[tuple[str, UserError]], *, is_one: bool
) -> None:
    hosts_by_note: dict[str, list[str]] = defaultdict(list)
    for name, result in answered:
        for note in result.notes:
            hosts_by_note[note].append(name)
    notes = _if_empty([result for _, result in answered], as_json=False)
    notes += [note if is_one else f"{abridged_names(names)}: {note}" for note, names in hosts_by_note.items()]
    notes += dict.fromkeys(hint for _, result in answered for hint in result.hints)
    seen = _NoteDeduplicator()
    for note in (*notes, *(seen.error_line(name, error) for name, error in failed)):
        print_note(note)


def _print_streams(streams: HostStreams, *, as_json: bool) -> int:
    hosts, seen, statuses = streams.hosts, _NoteDeduplicator(), []
    table = None
    with exit_on_hangup(before_exit=hosts.hang_up):
        for host, result in hosts.streams(streams.follow):
            if isinstance(result, UserError):
                statuses.append(result.exit_status)
                if as_json:
                    _write(_json_line({"host": host.name, "error": result.problem}))
                else:
                    print_note(seen.error_line(host.name, result))
                continue
            if as_json:
                _write("".join(_json_line({"host": host.name, "answer": event}) for event in _events(result)))
            for part in () if as_json else result.text:
                if isinstance(part, Table):
                    part = part if hosts.is_one else _with_host(host.name, part, expected=hosts.name_columns)
                    table = table or StreamingTable(part.columns)
                    _write(table.add(part.rows))
                else:
                    name = "" if hosts.is_one else f"{printable(host.name):{hosts.name_columns}}  "
                    _write(name + _escaped(part))
            for note in seen.notes(host, result, is_one=hosts.is_one):
                print_note(note)
    return exit_status(statuses)


class _NoteDeduplicator:
    """Suppresses the notes and remedies that were already printed for another host."""

    def __init__(self) -> None:
        self._sentences: set[str] = set()
        self._hosts: set[TargetHost] = set()

    def error_line(self, name: str, error: UserError) -> str:
        return f"weavemesh: {name}: {error if self._is_new(error.remedy) else error.sentence}"

    def notes(self, host: TargetHost, result: Result, *, is_one: bool) -> list[str]:
        """Return the notes and hints of `result` that should be printed.

        The notes in a host's first result usually describe settings that many hosts share, so they are dropped if
        another host has already reported them. The notes in its later results are always printed.
        """
        if is_one:
            notes = list(result.notes)
        elif host in self._hosts:
            notes = [f"{host.name}: {note}" for note in result.notes]
        else:
            notes = [f"{host.name} and perhaps others: {note}" for note in result.notes if self._is_new(note)]
        self._hosts.add(host)
        return [*notes, *filter(self._is_new, result.hints)]

    def _is_new(self, sentence: str) -> bool:
        is_new = sentence not in self._sentences
        if len(self._sentences) < _REMEMBERED_MAX:
            self._sentences.add(sentence)
        return is_new


def _tables(result: Result) -> list[Table]:
    return [part for part in result.text if isinstance(part, Table)]


def _strings(result: Result) -> str:
    return "".join(part for part in result.text if isinstance(part, str))


def _events(result: Result) -> list[object]:
    assert isinstance(result.value, list)
    return result.value


def _if_empty(results: Iterable[Result], *, as_json: bool) -> list[str]:
    if as_json or any(table.rows for result in results for table in _tables(result)):
        return []
    return [result.if_empty for result in results if result.if_empty][:1]


def _with_host(name: str, table: Table, *, expected: int = 0) -> Table:
    host = host_column(table.host_header, order=1, expected=expected)
    return Table([host, *table.columns], [(name, *row) for row in table.rows])


def _print_labelled(name: str, text: str) -> None:
    """Print `text` labelled with its host's name. Lines are indented so they cannot pass for another host's output."""
    lines = _escaped(text).strip("\n").splitlines()
    if not lines:
        return
    line, window = f"{printable(name)}: {lines[0]}", terminal.width()
    if len(lines) == 1 and (window is None or terminal.length(line) <= window):
        _write(f"{line}\n")
    else:
        _write(f"{printable(name)}:\n" + "".join(f"{_INDENT}{line}".rstrip() + "\n" for line in lines))


def _escaped(text: str) -> str:
    """Escape control characters other than newlines and colour codes, because other hosts supply parts of the text."""
    parts = _COLOUR.split(text)
    parts[::2] = ("\n".join(map(printable, part.split("\n"))) for part in parts[::2])
    return "".join(parts)


def _json_line(value: object) -> str:
    return msgspec.json.encode(value).decode() + "\n"


def _write(text: str) -> None:
    print(text, end="", flush=True)
