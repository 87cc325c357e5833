"""The parser of one command, with the arguments that several commands have."""

import argparse
import re
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any, Literal, NamedTuple, NoReturn

from weavemesh.base.errors import UserError

if TYPE_CHECKING:
    from weavemesh.remote.hosts import Hosts

EXIT_STATUSES = (
    "0 all is well",
    "1 there is a problem",
    "2 the command was used wrongly",
    "3 no agent runs on this host",
)

Run = Callable[[argparse.Namespace], int]
"""Does what a command is for, and returns the exit status. It may raise UserError."""


class Reach(NamedTuple):
    """What `--on` does with a command."""

    hosts: Literal["one", "several", "all"] = "one"
    """For how many it can run. The plugin for kubectl takes "all" by itself; for the others, the user names them."""
    runs_there: bool = True
    """It needs more of the host than its agent, so it runs there as a program."""
    run: Callable[[argparse.Namespace, "Hosts"], int] | None = None
    """Called once, in place of the command's function for each host."""


class UsageError(UserError):
    """The command line is wrong."""

    def __init__(self, command: argparse.ArgumentParser, sentence: str, *, meant: Sequence[str] = ()) -> None:
        if meant:
            sentence += f" (did you mean {' or '.join(f'`{word}`' for word in meant)}?)"
        super().__init__(sentence, remedy=f"see `{command.prog} --help`", exit_status=2)
        self.usage = command.format_usage()


class Command(argparse.ArgumentParser):
    """Its declaration begins with `runs` or `has_commands`. It raises UsageError instead of ending the process."""

    def __init__(self, **settings: Any) -> None:
        super().__init__(**settings, formatter_class=_Formatter, allow_abbrev=False, add_help=False)
        self.commands: dict[str, Command] = {}
        """Those below this one."""
        self.gets_stray_words: str | None = None
        """The name of a positional argument whose words may also stand between the options."""

    def runs(self, run: Run, *, example: str, more: str = "", help_flags: Sequence[str] = ("-h", "--help")) -> None:
        """Name the function of the command. `more` follows the summary in its help."""
        statuses = "".join(f"\n  {status}" for status in EXIT_STATUSES)
        self._describe(more, f"example: {example}\n\nexit status:{statuses}", help_flags)
        self.set_defaults(run=run, reach=Reach(), json=False, is_about_program=False)
        self.add_argument("--run-dir", metavar="DIR", help="sockets and log of the agent (default: /run/weavemesh)")

    def reaches(
        self,
        hosts: Literal["one", "several", "all"],
        run: Callable[[argparse.Namespace, "Hosts"], int] | None = None,
        *,
        runs_there: bool = False,
    ) -> None:
        """Say what `--on` does with it: see `Reach`. Without this, it runs as a program on one host."""
        self.set_defaults(reach=Reach(hosts, runs_there, run))
        if hosts == "one":
            self.add_argument("--on", metavar="HOST", help="do this on another host")
        elif hosts == "all" and self.prog.startswith("kubectl "):
            self.add_argument("--on", metavar="NODES", help="ask only these nodes, with commas between them")
        else:
            self.add_argument("--on", metavar="HOSTS", help="do this on other hosts: names with commas, or all")

    def has_commands(self, *, example: str, more: str = "") -> None:
        """Make it a command that only has others below it."""
        self._describe(more, f"example: {example}", ("-h", "--help"))
        self._below = self.add_subparsers(title="commands", metavar="COMMAND", required=True, parser_class=Command)

    def _describe(self, more: str, epilog: str, help_flags: Sequence[str]) -> None:
        if self.prog.startswith("kubectl "):
            # The plugin asks all nodes by default.
            epilog = epilog.replace("example: ", "example: kubectl ").replace(" --on all", "")
        self.description, self.epilog = f"{self.description} {more}".strip(), epilog
        self.add_argument(*help_flags, action="help", help="show this help message and exit")

    def add_command(self, name: str, summary: str) -> "Command":
        """Add a command below this one. The summary begins in lower case, and has no full stop."""
        description = f"{summary[0].upper()}{summary[1:]}."
        self.commands[name] = self._below.add_parser(name, help=summary, description=description)
        return self.commands[name]

    def walk(self) -> list["Command"]:
        """This command and all below it."""
        return [self, *(command for below in self.commands.values() for command in below.walk())]

    def add_json(self) -> None:
        self.add_argument("--json", action="store_true", help="print JSON")

    def add_state_dir(self) -> None:
        self.add_argument(
            "--state-dir",
            metavar="DIR",
            help="identity and addresses; kept for later commands (default: /var/lib/weavemesh)",
        )

    def add_cni_folders(self) -> None:
        self.add_argument(
            "--bin-dir", default="/opt/cni/bin", metavar="DIR", help="folder of CNI executables (default: /opt/cni/bin)"
        )
        self.add_argument(
            "--conf-dir",
            default="/etc/cni/net.d",
            metavar="DIR",
            help="folder of CNI configurations (default: /etc/cni/net.d)",
        )

    def parse_known_args(self, args: Any = None, namespace: Any = None) -> Any:
        # argparse would report unknown arguments with the usage of the whole program, not with that of the command.
        arguments, unknown = super().parse_known_args(args, namespace)
        if self.gets_stray_words:
            words = [word for word in unknown if word == "-" or not word.startswith("-")]
            setattr(arguments, self.gets_stray_words, [*getattr(arguments, self.gets_stray_words), *words])
            unknown = [word for word in unknown if word not in words]
        if unknown:
            flags = [
                flag for action in self._actions if action.help != argparse.SUPPRESS for flag in action.option_strings
            ]
            meant = similar(unknown[0].partition("=")[0], flags) if unknown[0].startswith("-") else ()
            raise UsageError(self, f"unrecognized arguments: {' '.join(unknown)}", meant=meant)
        return arguments, unknown

    def _check_value(self, action: argparse.Action, value: Any) -> None:
        if action.choices is not None and value not in action.choices:
            raise self.unknown_word(str(value), [str(choice) for choice in action.choices])

    def unknown_word(self, word: str, choices: Sequence[str]) -> UsageError:
        """The error for a word in place of one of these."""
        meant = similar(word, choices)
        return UsageError(
            self, f"{word!r} is unknown" if meant else f"{word!r} is none of {', '.join(choices)}", meant=meant
        )

    def error(self, message: str) -> NoReturn:
        raise UsageError(self, message)


def similar(word: str, choices: Sequence[str]) -> list[str]:
    """The choices that somebody who has typed this word may have meant.

    >>> similar("stauts", ["status", "stop"]), similar("--drop", ["--dropped", "--pod"]), similar("x", ["ps"])
    (['status'], ['--dropped'], [])
    """
    import difflib  # not at the top: only errors need it

    def bare(text: str) -> str:
        return text.lstrip("-").lower()

    by_bare = {bare(choice): choice for choice in choices}
    begun = [choice for choice in choices if len(bare(word)) > 1 and bare(choice).startswith(bare(word))]
    close = difflib.get_close_matches(bare(word), by_bare, n=2, cutoff=0.7)
    return (begun or [by_bare[choice] for choice in close])[:3]


class _Formatter(argparse.HelpFormatter):
    """Wraps text, but leaves text that already has several lines as it is."""

    def _fill_text(self, text: str, width: int, indent: str) -> str:
        return text if "\n" in text else super()._fill_text(text, width, indent)


def port(text: str) -> tuple[str, int | None]:
    """The type of an argument such as tcp/80."""
    match = re.fullmatch(r"(tcp|udp|sctp)/(\d{1,5})|icmp|icmpv6", text)
    if match is None or int(match[2] or 0) > 65535:
        raise argparse.ArgumentTypeError("write it like tcp/80, udp/53 or icmp")
    return match[1] or text, int(match[2]) if match[2] else None


def address(text: str) -> str:
    """The type of an address. It drops the prefix length, which Weave Net requires and weavemesh knows."""
    if not (host := text.partition("/")[0]):
        raise argparse.ArgumentTypeError("write it like 10.32.0.7")
    return host
