"""Follows sections of a page by the letter."""

import re
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

import pytest

from tests.guides.terminal import Terminal
from tests.toolkit.lab import PROJECT, Lab, Machine, Pod
from tests.toolkit.pages import Block, Clipboard, Command
from tests.toolkit.waiting import DEADLINE_S


def follows(page: str, *headings: str) -> pytest.MarkDecorator:
    """Gives a test the fixture `guide`. It must use all blocks under these headings that elsewhere.py does not list."""
    return pytest.mark.parametrize("guide", [pytest.param((page, headings), id=page)], indirect=True)


class Guide:
    """The commands and files of some blocks of one page that a test has not used yet.

    A command runs on the machine in its prompt. If it has none, it runs on `host`.
    """

    def __init__(self, blocks: Sequence[Block], lab: Lab, *, host: str = "host1") -> None:
        self._page, self._lab, self._host = blocks[0].page, lab, host
        self._clipboard = Clipboard()
        self.others: list[Machine | Pod] = []
        """What has a prompt, but is no machine of the lab."""
        self.edit: Callable[[str], str] = str
        """Changes each command line, for a variant that the page describes in words."""
        self._commands = [command for block in blocks if not block.language for command in block.commands()]
        self._files = [block.text for block in blocks if block.language]

    def run(self, until: str = "", *, status: int = 0, varying: Sequence[str] = ()) -> str:
        """Run the commands up to the first that contains `until`, or all. Returns the output of the last one.

        Each must print what the page shows, and succeed. Only the last one ends with `status`.
        """
        *earlier, last = self._take(until)
        for command in earlier:
            self._run(command, 0, varying)
        return self._run(last, status, varying)

    def repeat(self, text: str, *, status: int = 0, varying: Sequence[str] = ()) -> str:
        """Run the next command until it prints what the page shows: news from other hosts needs some time."""
        (command,) = self._take(text)
        deadline = time.monotonic() + DEADLINE_S
        while True:
            try:
                return self._run(command, status, varying)
            except AssertionError:
                if time.monotonic() > deadline:
                    raise

    def confirm(self, text: str) -> None:
        """Run the next command, which must ask a question, and answer yes."""
        (command,) = self._take(text)
        with self._start(command) as terminal:
            terminal.wait_for("[yes/no]")
            terminal.type("yes\n")
            assert terminal.wait() == 0, str(terminal)

    @contextmanager
    def running(self, text: str, *, varying: Sequence[str] = ()) -> Iterator[Terminal]:
        """The next command runs during the block. Then Ctrl-C ends it."""
        (command,) = self._take(text)
        with self._start(command) as terminal:
            yield terminal
            printed = terminal.printed
            terminal.press_ctrl_c()
            assert command.shows(printed, *varying), _difference(command, terminal)
            assert "Traceback" not in terminal.printed, str(terminal)

    def file(self) -> str:
        """The next block that names a language."""
        return self._files.pop(0)

    def run_inline(self, start: str) -> str:
        """Run the first command in a sentence or table of the page that starts like this. Returns its output."""
        spans = re.findall(r"(?<!`)`([^`]+)`(?!`)", (PROJECT / self._page).read_text())
        lines = [span.replace("\n", " ") for span in spans if span.startswith(start)]
        assert lines, f"{self._page} has no `{start}`"
        return self._run(Command(None, lines[0], ""), 0, ())

    def assert_finished(self) -> None:
        assert [*self._commands, *self._files] == [], "the test has not used these"

    def _take(self, until: str) -> list[Command]:
        ends = [number for number, command in enumerate(self._commands, start=1) if until in command.line]
        assert ends, f"{self._page} has no further command with {until!r}"
        end = ends[0] if until else ends[-1]
        taken, self._commands = self._commands[:end], self._commands[end:]
        return taken

    def _start(self, command: Command) -> Terminal:
        hosts = {host.name: host for host in (*self._lab.machines, *self.others)}
        return Terminal(hosts[command.host or self._host], self.edit(self._clipboard.paste(command.line)))

    def _run(self, command: Command, status: int, varying: Sequence[str]) -> str:
        with self._start(command) as terminal:
            assert terminal.wait() == status, f"exit status {terminal.wait()}: {terminal}"
            # Commands name the hosts that answer slowly, which depends on the machine.
            printed = re.sub(r"(?m)^waiting for .* …\r?\n", "", terminal.printed)
            assert command.shows(printed, *varying), _difference(command, terminal)
            self._clipboard.copy(terminal.printed)
            return terminal.printed


def _difference(command: Command, terminal: Terminal) -> str:
    return f"{terminal}\nbut the page shows:\n{command.output}"
