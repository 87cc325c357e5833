"""click options and argument types that are shared by several commands."""

import re
import shlex
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final, NamedTuple

import click
import msgspec

from weavemesh.cli.shared.command import SectionOption
from weavemesh.cli.shared.completion import DIRECTORIES, FILES, HOSTS
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.config.options import FLAGS, TYPES, Options, flag_of

state_dir_option: Final = click.option(
    "--state-dir",
    metavar="DIR",
    help="identity and addresses; kept for later commands (default: /var/lib/weavemesh)",
    shell_complete=DIRECTORIES,
)
interface_option: Final = click.option(
    "--interface", metavar="NAME", help="name of the WireGuard device (default: that of the last start)"
)
bin_dir_option: Final = click.option(
    "--bin-dir",
    default="/opt/cni/bin",
    metavar="DIR",
    help="directory of CNI executables (default: /opt/cni/bin)",
    shell_complete=DIRECTORIES,
)
conf_dir_option: Final = click.option(
    "--conf-dir",
    default="/etc/cni/net.d",
    metavar="DIR",
    help="directory of CNI configurations (default: /etc/cni/net.d)",
    shell_complete=DIRECTORIES,
)
netns_argument: Final = click.argument(
    "netns", metavar="NETNS|PID|CONTAINER", help="a path, a name of `ip netns`, a process id or a container"
)
ifname_option: Final = click.option(
    "--ifname", default="mesh0", metavar="NAME", help="name of the interface in the container (default: mesh0)"
)


def agent_options(*, only_common: bool = False) -> list[click.Parameter]:
    """Return the agent's options as click parameters, or with `only_common` just those that all nodes share."""
    completers: Mapping[str | None, Callable[..., Any]] = {"FILE": FILES, "HOST": HOSTS}
    return [
        SectionOption(
            [flag_of(name)],
            section=flag.group.capitalize(),
            # With is_flag=False, click would make the option's value optional.
            is_flag=True if TYPES[name] is bool else None,
            multiple=TYPES[name] not in (bool, str),
            metavar=flag.metavar or name.upper(),
            help=flag.help,
            hidden=flag.is_hidden,
            shell_complete=completers.get(flag.metavar),
        )
        for name, flag in FLAGS.items()
        if flag.is_common or not only_common
    ]


def given_options(values: Mapping[str, Any]) -> Options:
    """Extract the agent's options from the parsed parameters of a command."""
    return msgspec.convert({name: values.get(name) or None for name in Options.__struct_fields__}, Options)


def service_arguments(command: Sequence[str]) -> Options:
    """Return the options on the command line of a systemd service that runs `weavemesh up --foreground`."""
    context = click.get_current_context().find_root()
    assert isinstance(context.command, click.Group)
    with suppress(click.UsageError, ValueError):
        if "--foreground" in command and (up := context.command.get_command(context, "up")):
            # systemd reports the command line with its variables unexpanded, so skip the words that contain one.
            words = [word for word in command[command.index("up") + 1 :] if "$" not in word]
            return given_options(up.make_context("up", words, obj=Invocation(context.obj.program)).params)
    return Options()


def option_name(text: str) -> str:
    """Parse the name of one of the agent's options, as `--unset` takes it."""
    name = text.removeprefix("--").replace("-", "_")
    if name not in TYPES:
        raise click.BadParameter("name an option of the agent, such as mtu")
    return name


_LABEL: Final = r"[\w./-]+=[^\s,;()=!]*"


class Port(NamedTuple):
    protocol: str
    number: int | None

    def __str__(self) -> str:
        return self.protocol if self.number is None else f"{self.protocol}/{self.number}"


def port(text: str) -> Port:
    """Parse a port argument such as tcp/80 or icmp. Docker's forms 80 and 80/tcp are also accepted."""
    if docker := re.fullmatch(r"(\d+)(?:/(\w+))?", text):
        text = f"{docker[2] or 'tcp'}/{docker[1]}"
    match = re.fullmatch(r"(tcp|udp|sctp)/(\d{1,5})|icmp|icmpv6", text)
    if match is None or int(match[2] or 0) > 65535:
        raise click.BadParameter("write it like tcp/80, udp/53 or icmp")
    return Port(match[1] or text, int(match[2]) if match[2] else None)


def address(text: str) -> str:
    """Parse an address argument. A prefix length, which Weave Net requires, is accepted and discarded."""
    if not (host := text.partition("/")[0]):
        raise click.BadParameter("write it like 10.32.0.7")
    return host


def label(text: str) -> str:
    """Validate a label argument of the form KEY=VALUE. A policy would silently miss one that is really a list."""
    if re.fullmatch(_LABEL, text):
        return text
    parts = re.split(r"[\s,;]+", re.sub(r"\s*=+\s*", "=", text).strip(" \t\r\n,;"))
    if all(re.fullmatch(_LABEL, part) for part in parts):
        raise click.BadParameter(f"write `{' '.join(f'--label {shlex.quote(part)}' for part in parts)}`")
    if "=" in text[1:]:
        raise click.BadParameter("write one key and one value, like app=web, without spaces or any of , ; ( ) = !")
    raise click.BadParameter("write a label like app=web")
