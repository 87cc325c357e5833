"""Subclasses of click's commands and groups. They add the common options, and show an example in each help text."""

import gc
import importlib
import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import closing, contextmanager
from functools import cache
from itertools import pairwise, takewhile
from types import ModuleType
from typing import Any, Final

import click
from click.shell_completion import CompletionItem

from weavemesh.base.errors import UserError
from weavemesh.base.terminal import Styled
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.invocation import HostScope, Invocation
from weavemesh.cli.shared.remote_program import command_words, pass_through, run_on_each
from weavemesh.cli.shared.render import render
from weavemesh.cli.shared.result import Output

EXIT_STATUSES: Final = {
    "0": "all is well",
    "1": "there is a problem",
    "2": "usage error",
    "3": "no agent is running on this host",
}
_OPTION: Final = re.compile(r"-(?![\d.]*$)[^ =]*(=|$)")
"""Matches a word that looks like an option: it begins with a dash, is not a negative number, and has no space before
the first `=`.
"""
_BOOLEANS: Final = ("true", "false", "yes", "no")

_UNDECODED: Final = re.compile("[\udc80-\udcff]")
_PATH_METAVAR: Final = re.compile("FILE|DIR|PATH|NETNS")
"""Matches the parameters that take a path, which can have any encoding."""


class ExtraArguments(click.UsageError):
    """Raised for more arguments than a command takes. The message omits them, because one could be a password."""

    def __init__(self, words: Sequence[str], context: click.Context) -> None:
        takes_any = any(isinstance(parameter, click.Argument) for parameter in context.command.params)
        fault = "got too many arguments" if takes_any else "takes only options"
        super().__init__(f"`{context.command_path}` {fault}", context)
        self.words = words


def options_of(context: click.Context) -> dict[str, click.Option]:
    """Return the options of a context's command, by each of their spellings."""
    parameters = context.command.get_params(context)
    return {flag: option for option in parameters if isinstance(option, click.Option) for flag in option.opts}


def not_utf8(what: str) -> UserError:
    return UserError(f"{what} is not valid UTF-8", remedy="convert it, or switch the terminal to UTF-8", exit_status=2)


def hosts_option(metavar: str, text: str, *, hidden: bool = False) -> click.Option:
    """Return an `--on` option, which accumulates the hosts of all its occurrences in `Invocation.on`."""

    def store(context: click.Context, _: click.Parameter, values: Sequence[str]) -> None:
        for value in values:
            names = [name.strip() for name in value.split(",") if name.strip()]
            if not names or value.startswith("-"):
                raise click.UsageError("--on needs a value")
            context.obj.on += names

    return click.Option(
        ["--on"],
        metavar=metavar,
        help=text,
        multiple=True,
        hidden=hidden,
        callback=store,
        expose_value=False,
        shell_complete=completion.host_list,
    )


def _store_json(context: click.Context, _: click.Parameter, is_given: bool) -> None:  # noqa: FBT001
    context.obj.as_json |= is_given


def _store_run_dir(context: click.Context, _: click.Parameter, directory: str | None) -> None:
    context.obj.given_run_dir = directory


JSON_OPTION: Final = click.Option(["--json"], is_flag=True, help="print JSON", callback=_store_json, expose_value=False)
_RUN_DIR_OPTION: Final = click.Option(
    ["--run-dir"],
    metavar="DIR",
    help="sockets and log of the agent (default: /run/weavemesh)",
    callback=_store_run_dir,
    expose_value=False,
    shell_complete=completion.DIRECTORIES,
)
_HIDDEN_ON_OPTION: Final = hosts_option("HOST", "", hidden=True)


class SectionOption(click.Option):
    """An option that `--help` lists under the heading `section` instead of under "Options"."""

    def __init__(self, *declarations: Any, section: str, **settings: Any) -> None:
        super().__init__(*declarations, **settings)
        self.section = section


class Command(click.Command):
    """A command whose callback returns an `Output` to be printed, or None."""

    # click's own error would quote the extra arguments, so `parse_args` reports them.
    allow_extra_args = True

    def __init__(
        self,
        *arguments: Any,
        example: str,
        on: HostScope | None = None,
        has_json: bool = True,
        needs_node: bool = True,
        **settings: Any,
    ) -> None:
        """Create a command. `example` is the sample command line for its help, without the program name.

        If `on` is set, the callback handles `Invocation.hosts` itself. Otherwise, `--on` runs the whole command on a
        single remote host. If `needs_node` is False, the kubectl plugin runs the command locally by default.
        """
        super().__init__(*arguments, **settings)
        self.example, self.on, self.has_json, self.needs_node = example, on, has_json, needs_node
        self.params += [JSON_OPTION, _RUN_DIR_OPTION] if has_json else [_RUN_DIR_OPTION]

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        program = ctx.obj.program
        on = program.on_options[self.on] if self.on else _HIDDEN_ON_OPTION
        parameters = super().get_params(ctx)
        # click puts --help last, and it should stay there.
        return [*parameters[:-1], on, *program.options, parameters[-1]]

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the arguments.

        Unlike click, this accepts positional arguments such as -1. It reports a missing value if an option that needs
        one is followed by another option, and it does not take the `false` after a flag for an argument.
        """
        if ctx.resilient_parsing:
            return super().parse_args(ctx, args)
        options = options_of(ctx)
        with_value = {flag for flag, option in options.items() if not option.is_flag}
        words = list(takewhile(lambda word: word != "--", args))
        for flag, value in pairwise([*words, "--"]):
            if flag in with_value and options[flag].flag_value != "" and value.partition("=")[0] in (*options, "--"):
                ctx.fail(f"{flag} needs a value")
            name, has_value, _ = flag.partition("=")
            if has_value and name in options and name not in with_value:
                ctx.fail(f"{name} takes no value")
            # After --json, the word is more likely the name of a host.
            if value in _BOOLEANS and flag in options and flag not in (*with_value, "--json"):
                ctx.fail(f"{flag} takes no value")
        option_words: list[str] = []
        arguments: list[str] = []
        for previous, word in pairwise(["", *words]):
            is_option = previous in with_value or word[:2] in options or _OPTION.match(word)
            (option_words if is_option else arguments).append(word)
        if extra := super().parse_args(ctx, [*option_words, "--", *arguments, *args[len(words) + 1 :]]):
            raise ExtraArguments(extra, ctx)
        return []

    def invoke(self, ctx: click.Context) -> int:
        """Resolve the hosts of `--on`, run the callback, print its output, and return the exit status."""
        cli: Invocation = ctx.obj
        for parameter in self.params:
            value = ctx.params.get(str(parameter.name))
            text = " ".join(map(str, value)) if isinstance(value, tuple) else str(value)
            if _UNDECODED.search(text) and not _PATH_METAVAR.search(parameter.make_metavar(ctx)):
                raise not_utf8(f"the value of {parameter.get_error_hint(ctx)}")
        if cli.as_json and not self.has_json:
            raise click.NoSuchOption("--json", ctx=ctx)
        if not cli.on and cli.program.is_plugin and self.needs_node and self.on != "all":
            more = ", or use `--on all`" if self.on == "several" else ""
            raise UserError("this command needs a node", remedy=f"name it with --on{more}", exit_status=2)
        if cli.on or (cli.program.is_plugin and self.needs_node):
            cli.hosts = ctx.with_resource(closing(cli.program.find_hosts(cli)))
        if cli.has_many_hosts and self.on in (None, "one"):
            raise UserError("this command runs on one host at a time", remedy="name one with --on", exit_status=2)

        output: Output | None
        if cli.hosts is None or self.on is not None:
            output = super().invoke(ctx)
        elif cli.as_json:
            output = run_on_each(cli.hosts, command_words(with_json=True), prints_json=True)
        else:
            output = pass_through(cli.hosts.listed[0], command_words())
        return 0 if output is None else render(output, as_json=cli.as_json)

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        sections = defaultdict(list)
        for option in self.get_params(ctx):
            if isinstance(option, click.Option) and (record := option.get_help_record(ctx)):
                sections[option.section if isinstance(option, SectionOption) else "Options"].append(record)
        for heading in sorted(sections, key=lambda heading: heading != "Options"):
            with formatter.section(heading):
                formatter.write_dl(sections[heading])

    def format_epilog(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        write_epilog(formatter, example=f"{ctx.obj.program.name} {self.example}")


def write_epilog(formatter: click.HelpFormatter, *, example: str, with_statuses: bool = True) -> None:
    with formatter.section("Example"):
        # click does not rewrap a paragraph that begins with \b.
        formatter.write_text("\b\n" + example.replace("\n\n", "\n\n\b\n"))
    if with_statuses:
        with formatter.section("Exit status"):
            formatter.write_dl(list(EXIT_STATUSES.items()))


class Group(click.Group):
    """A command group that accepts the common options, such as `--on`, before the subcommand."""

    command_class = Command

    def __init__(self, *arguments: Any, **settings: Any) -> None:
        super().__init__(*arguments, **settings)
        self.no_args_is_help = False

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        program = ctx.obj.program
        return [program.on_options["all"], *program.options, *super().get_params(ctx)]


class LazyGroup(Group):
    """A group that imports a subcommand only when it is used.

    The subcommand `a-b` is the function `a_b` in the module `a_b` of `package`.
    """

    def __init__(
        self,
        *arguments: Any,
        package: str,
        sections: Mapping[str, Mapping[str, str]],
        modules: Mapping[str, str] | None = None,
        **settings: Any,
    ) -> None:
        """Create a click command group. `sections` maps each help heading to its commands and their summaries.

        `modules` maps a command to the module that defines it, if that module is not named after the command.
        """
        super().__init__(*arguments, **settings)
        self._package, self._sections, self._modules = package, sections, modules or {}
        self._summaries = {name: summary for section in sections.values() for name, summary in section.items()}

    def list_commands(self, ctx: click.Context) -> list[str]:  # noqa: ARG002
        return list(self._summaries)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self._summaries:
            if ctx.resilient_parsing:
                # An empty command makes shell completion offer nothing after an unknown name.
                return click.Command(cmd_name)
            raise click.NoSuchCommand(cmd_name, possibilities=self._summaries, ctx=ctx)
        name = cmd_name.replace("-", "_")
        module = _import_command(f"{self._package}.{self._modules.get(cmd_name, name)}")
        command: click.Command = getattr(module, name)
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:  # noqa: ARG002
        width = max(map(len, self._summaries))
        for heading, section in self._sections.items():
            if section:
                with formatter.section(str(Styled(heading, "strong"))):
                    formatter.write_dl([(name.ljust(width), summary) for name, summary in section.items()])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem[str]]:
        names = [name for name in self._summaries if name.startswith(incomplete)]
        options = click.Command.shell_complete(self, ctx, incomplete)
        return [*(CompletionItem(name, help=self._summaries[name]) for name in names), *options]


@cache
def _import_command(name: str) -> ModuleType:
    with importing():
        return importlib.import_module(name)


@contextmanager
def importing() -> Iterator[None]:
    """Pause garbage collection during imports, and then exempt all that is loaded from it.

    Modules live as long as the process. Scanning them during the import and at exit takes a quarter of the CPU time
    that `weavemesh up` needs to start.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()
