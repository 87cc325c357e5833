"""Generates docs/reference and the manual page from the code (`make docs`). A test checks that they are current."""

import inspect
import re
import textwrap
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path

import click
import msgspec

from scripts.adjacent_reference import RELEASING_PAGE, releasing_page
from scripts.claims_reference import PACKETS_PAGE, packets_page
from scripts.json_reference import json_page
from scripts.state_reference import STATE_PAGE, state_page
from tests.unit.weavemesh.sample import ailing_report
from weavemesh.access.routes.requests import RouteStatus
from weavemesh.base.problem import SEVERITIES, all_codes
from weavemesh.cli.main import ROOT, WEAVEMESH
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.config.options import FLAGS, TYPES, flag_of, variable
from weavemesh.containers.dns.requests import DnsStatus
from weavemesh.linux.nftables.counters import COUNTERS_MAX, UNUSED_S, Labels
from weavemesh.linux.nftables.rules import Count
from weavemesh.mesh.directory.places import LABELS_MAX
from weavemesh.operations.metrics.counts import Counts
from weavemesh.operations.metrics.families import families
from weavemesh.operations.status.report import StatusReport

FOLDER = Path(__file__).resolve().parents[1] / "docs" / "reference"
MANUAL = FOLDER.parents[1] / "deploy" / "weavemesh.8"

COMMANDS = """\
# Commands

`weavemesh help COMMAND` shows the same text. Most commands need root. All take `--run-dir` to choose the agent and
[`--on`](../guides/other-hosts.md#which-commands-run-where) to run on one or several other hosts, and
[most](json.md) take `--json`.

The exit status is 0 if all is well, 1 if there is a problem, 2 for a usage error, and 3 if no agent is running.
"""
OPTIONS = """\
# Options

**An argument or a variable wins for this start. Otherwise what is stored applies.** An argument wins over a variable.
If an option takes no value, set its variable to `yes` or `no`. The tables of all options begin at [Network](#network).

On Kubernetes nothing is stored, so set the variables in the DaemonSet.

## What is stored

`weavemesh set` lists the stored options. They are in two places, of which the first wins:

1. **The options file, `/etc/weavemesh/options`.** [`weavemesh set`](../guides/install.md#change-an-option) and
   `weavemesh up --enable` write it, and so may you. It applies to every agent on the machine, and survives
   `weavemesh reset`. Only the service takes secrets and `WEAVEMESH_STATE_DIR` from it.
2. **The state directory.** There `weavemesh up` keeps the following, so you can overwrite the options file or mount it
   read-only without losing any of it:
   - the hosts to connect to, with the changes of `weavemesh connect` and `weavemesh forget`. If the file lists hosts
     too, these changes apply to its list, and `weavemesh up HOST` adds to it. `weavemesh set --targets` replaces both.
   - `--ipalloc-range`, `--ipalloc-range6` and `--ipalloc-default-subnet`
   - `--port`, `--interface`, `--secret-file`, `--proxy`, `--proxy-password-file` and `--ephemeral`
   - `--state-dir`. If you use a run directory of your own, this option is kept as long as that directory exists.
     `--run-dir` itself selects the agent, so you must give it to each command.
   - the options that were given with an invitation, until `set` or `up --enable` stores another value

`weavemesh set --unset` removes an option from both places. `weavemesh up --no-resume` discards the first three items of
the list. The key of `--admin` and the `--route` of an invitation are not stored as options, but as if you had run
[`weavemesh admin trust`](mesh-file.md#which-revision-a-host-accepts) and `weavemesh route add`.

The agent keeps these options once it is ready, so a start that fails changes none of them. But a new host remembers
whom it was told to join. If its first start fails or is stopped, `weavemesh up` without hosts continues to join them.

With the systemd service, `up` refuses an option that the next boot would lose. systemd itself lets the options file
override the `Environment=` lines of the unit.

## Changing an option

To apply a change, run `weavemesh stop` and `weavemesh up`. Containers stay connected and keep their MTU, but a new
port, interface or data path interrupts their traffic for some seconds. Tunnels over TCP and relaying between IPv4 and
IPv6 pause during any restart.

`set` warns about changes that can cut hosts off. These are
[changing the port](../guides/nat-and-firewalls.md#change-the-port-of-a-host), removing `--advertise` or `--proxy`, and
adding `--no-relay` or `--no-discovery`. It does not test whether a port is free, or whether a secret is that of the
mesh. If an option can be repeated, `set` replaces its whole list.

## What would stop the next start

While the agent runs, `weavemesh status` reports a problem if the next start would fail, and says where the offending
value comes from. It detects these causes:

- an invalid value, an address range other than the mesh's, or an unusable secret or proxy password. `set` and `stop`
  also warn about these.
- a new port that is already in use, or a new interface or data path that cannot work

If you change the variables or the sandbox of the systemd unit, `status` notices that within 30 s. It does not notice a
change of `ExecStart=`. Without the service, it assumes that the next start gets its secret in the same way as the last
one.

The service cannot read `/home`, `/root`, `/run/user`, `/tmp` and `/var/tmp`, not even through a symbolic link. `set`
and `up` therefore refuse a `--secret-file` or `--proxy-password-file` in these directories. If you have changed the
unit's sandbox, they check the file against your settings instead.

## Editing the file by hand

Each line is `NAME=VALUE`, as in `EnvironmentFile=` of systemd. After an edit, run `weavemesh set`, which lists the
file's mistakes on standard error. The agent treats unusual content as follows:

| in the file | effect | problem in `status` |
|---|---|---|
| an invalid value | The next start fails. | yes |
| an unknown or misspelt variable, or a line that is not `NAME=VALUE` | It is ignored. | yes |
| a variable that is set twice | The last line applies. | if the values differ |
| an unclosed quote, or typographic quotes | The quote becomes part of the value, and so may the next lines. | yes |
| a comment after a value | It is ignored, except after a secret or password, of which it is a part. | no |
| `export`, CRLF, a byte order mark, UTF-16 | They are accepted. | no |
| `$NAME` or `$(command)` | It is not expanded. | no |
| a relative path | It depends on the working directory, which is `/` for the service. | if the file is not found |

`set` replaces a value in place, keeps all comments and other lines, and writes UTF-8. While the file has invalid
values, `set` accepts only changes that repair one of them. A missing file is like an empty one, but the agent does not
start with one that it cannot read.
"""
METRICS = """\
# Metrics

After `weavemesh set --metrics-addr 0.0.0.0:6782`, the agent serves these metrics for Prometheus at `/metrics`.
On Kubernetes they are on by default.

Metrics named `weave_…` have the same meaning as in Weave Net.

| name | type | labels | meaning |
|---|---|---|---|
"""
BY_NAMESPACE = f"""
## Counters by namespace

The kernel keeps `weavemesh_traffic_bytes_total` and `weavemesh_denied_packets_total`, so they count on while the agent
restarts. They need the module `nft_objref`. A series ends {UNUSED_S / 60:.0f} minutes after its last pod, place or
policy has left the host. Each metric has at most {COUNTERS_MAX:,} series on a host. Whatever comes later is counted
with `(other)` in both labels. A flush of nftables loses what was counted since the last scrape.

`pod_namespace` is `(containers)` for containers and devices outside Kubernetes. It is `(host)` for the host itself, its
pods with `hostNetwork`, and what it forwards for other machines, such as the clients of a node port.

**Traffic** is the size of the IP packets inside the tunnels. `direction` is `sent` or `received`, so both hosts count
each packet. Behind a Service, `place` is that of the chosen endpoint, and for a routed network that of the gateway.
The {LABELS_MAX} places with the most hosts have their names. The rest are `other places`, and so is a new host until
its tunnel has answered. Traffic within a host or outside the tunnels is not counted. Neither is what a host relays, nor
the 60 bytes or more that a tunnel adds to each packet.

**Denied packets** have the `direction` `ingress` or `egress`. They name the same policies as `flows` and `why`:

| a packet is denied because | `policy` |
|---|---|
| a rule of a cluster-wide policy denies it | that policy |
| policies isolate the pod, and none allows it | all of them, as in `shop/db,shop/default-deny`; a long list is cut |
| the pod's labels are not known yet | `(labels unknown)` |

Denied multicast packets appear only in `weavemesh_policy_denied_packets_total`.
"""
FULL_COUNTS = Counts(
    own_place="eu-west-1a",
    traffic=[(Labels(direction, "shop", "eu-west-1a"), Count(1, 100)) for direction in ("sent", "received")],
    denied=[(Labels(direction, "shop", "shop/db"), Count(1, 100)) for direction in ("ingress", "egress")],
)
PROBLEMS = """\
# Problems

Each problem has a code. `weavemesh status`, `weavemesh check`, their `--json`, the log and the metric
`weavemesh_problem` show it. `weavemesh help CODE` prints its meaning, cause and remedy. The message itself
also names your hosts, files and errors. On Kubernetes, read "pod" for "container".

Problems are listed by **severity**, in this order. A code that covers several cases has the severity of the worst.
While an agent starts, its faults come before overloads. Any severity makes the exit status of `weavemesh status` 1.

| severity | meaning |
|---|---|
{severities}

A **grace period** is how long a condition is normal, for example while a host starts. The problem appears after that
time. A definite failure, such as a refused connection, appears at once.

A problem is **hidden by** the problems that can cause it, while one of them is reported. If both name a subject, such
as a setting or a network, it must be the same.
"""
MANUAL_HEAD = r""".\" Generated by `make docs`.
.TH WEAVEMESH 8 "" weavemesh "System administration"
.SH NAME
weavemesh \- encrypted network for containers on many hosts
.SH SYNOPSIS
.B weavemesh
[\fB\-\-on\fR HOSTS] COMMAND [ARGUMENT...]
.SH COMMANDS
"""
MANUAL_TAIL = r""".SH EXIT STATUS
0 all is well, 1 there is a problem, 2 usage error, 3 no agent is running on this host.
.SH FILES
.TP
.B /etc/weavemesh/secret
The cluster secret. Only root can read it.
.TP
.B /etc/weavemesh/options
The options that weavemesh set has stored.
.TP
.B /var/lib/weavemesh
Identity and addresses of this host, and what it knows of the mesh.
.TP
.B /run/weavemesh
Sockets of the agent, and its log if systemd does not run it.
.SH EXAMPLES
The first two hosts of a mesh:
.PP
.in +4n
.EX
host1# weavemesh up \-\-init
host1# weavemesh invite
host2# weavemesh up \-\-invitation ...
.EE
.in
.SH SEE ALSO
.BR wg (8),
.BR ip\-link (8),
.BR systemd.service (5)
"""


def pages() -> dict[str, str]:
    """The text of each page, by file name."""
    return {
        "commands.md": commands_page(),
        "options.md": options_page(),
        "json.md": json_page(),
        "metrics.md": metrics_page(),
        "problems.md": problems_page(),
    }


def user_docs() -> str:
    """The text of the README and of the manual without its internals."""
    others = (page for page in FOLDER.parent.glob("*/*.md") if page.parent.name != "internals")
    return "\n".join(page.read_text() for page in (FOLDER.parents[1] / "README.md", *others))


def contexts(
    command: click.Command = ROOT, parent: click.Context | None = None, name: str = "weavemesh"
) -> Iterator[click.Context]:
    """A context for this command and for each one below it."""
    obj = parent.obj if parent else Invocation(WEAVEMESH)
    context = click.Context(command, parent, name, obj=obj, terminal_width=100, **command.context_settings)
    yield context
    if isinstance(command, click.Group):
        for below in command.list_commands(context):
            yield from contexts(command.get_command(context, below), context, below)


def leaves() -> list[click.Context]:
    """The commands that have no others below them."""
    return [context for context in contexts() if not isinstance(context.command, click.Group)]


def commands_page() -> str:
    """The help of each command."""
    helps = {context.command_path: _own_help(context) for context in leaves()}
    return COMMANDS + "".join(f"\n## {name}\n\n```text\n{text}```\n" for name, text in helps.items())


def _own_help(context: click.Context) -> str:
    """The help of a command, without what the introduction and the page of options already say."""
    text = context.get_help().partition("\nExit status:")[0]
    text = re.sub(r"(?m)^  (--json|--run-dir DIR|--on HOSTS?|(-h, )?--help)  .*\n( {5}.*\n)*", "", text)
    if context.info_name in ("up", "set"):
        text = re.sub(r"(?ms)^Network:.*(?=^Example:)", "options.md lists the agent's options.\n\n", text)
    if context.info_name == "manifest":
        flags = ", ".join(flag_of(name) for name, flag in FLAGS.items() if flag.is_common)
        listed = textwrap.fill(f"It also takes these options of the agent: {flags}.", 100, break_on_hyphens=False)
        text = re.sub(r"(?ms)^Network:.*(?=^Example:)", f"{listed}\n\n", text)
    text = text.removeprefix(f"Usage: {context.command_path} [OPTIONS]\n\n")
    return text.replace("Options:\n\n", "").removesuffix(f"\nExample:\n  {context.command_path}\n")


def manual_page() -> str:
    """The same in the format of man(7)."""
    lines = []
    for context in leaves():
        command = context.command
        lines += [f".SS {_roff(context.command_path)}", _roff(" ".join(command.collect_usage_pieces(context)))]
        for paragraph in inspect.cleandoc(command.help).split("\n\n"):
            is_verbatim = paragraph.startswith("\b\n")
            lines += [".PP", *((".EX", _roff(paragraph[2:]), ".EE") if is_verbatim else [_roff(paragraph)])]
        for parameter in command.get_params(context):
            if (record := parameter.get_help_record(context)) and record[1] and "--help" not in parameter.opts:
                lines += [".TP", f".B {_roff(record[0])}", _roff(record[1])]
        lines += [".PP", "Example:", ".EX", _roff(f"weavemesh {command.example}".strip()), ".EE"]
    return MANUAL_HEAD + "\n".join(lines) + "\n" + MANUAL_TAIL


def _roff(text: str) -> str:
    """A line that begins with a dot or an apostrophe would be a request."""
    return re.sub(r"(?m)^(?=[.'])", r"\\&", text.replace("\\", r"\e").replace("-", r"\-"))


def options_page() -> str:
    """A table for each group of options of `weavemesh up`."""
    rows = defaultdict(str)
    for name, flag in FLAGS.items():
        if flag.is_hidden:
            continue
        value = "" if TYPES[name] is bool else f" {flag.metavar or name.upper()}"
        rows[flag.group] += f"| `{flag_of(name)}{value}` | `{variable(name)}` | {flag.help} |\n"
    head = "| option | variable | meaning |\n|---|---|---|\n"
    return OPTIONS + "".join(f"\n## {group.capitalize()}\n\n{head}{text}" for group, text in rows.items())


def metrics_page() -> str:
    """A table of all metrics."""
    rows = ""
    for family in families(full_report(), FULL_COUNTS):
        name = f"{family.name}_total" if family.type == "counter" else family.name
        labels = ", ".join(f"`{label}`" for label in family.samples[0].labels)
        rows += f"| `{name}` | {family.type} | {labels} | {family.documentation} |\n"
    return METRICS + rows + BY_NAMESPACE


def problems_page() -> str:
    """The help for each code, and the rest of its declaration."""
    rows = (f"| {severity} | {meaning} |" for severity, meaning in SEVERITIES.items())
    text = PROBLEMS.format(severities="\n".join(rows))
    for code in all_codes():
        text += f"\n## {code.name}\n\n{code.meaning}\n\n- **Cause:** {code.cause}\n- **Remedy:** {code.remedy}\n"
        text += f"- **Severity:** {code.severity}\n"
        if code.grace_s:
            text += f"- **Grace period:** {code.grace_s:.0f} s\n"
        if code.follows:
            links = (f"[{cause.name}](#{cause.name})" for cause in code.follows)
            text += f"- **Hidden by:** {', '.join(links)}\n"
    return text


def full_report() -> StatusReport:
    """A status with all optional values, so that no metric is missing."""
    report = ailing_report()
    return msgspec.structs.replace(
        report,
        agent=msgspec.structs.replace(report.agent, conntrack_count=1, conntrack_max=2),
        router=msgspec.structs.replace(report.router, counters={"any": 1}),
        peers=[msgspec.structs.replace(peer, loss=0.0, place=peer.nickname) for peer in report.peers],
        routes=[RouteStatus(network="172.20.0.0/24", gateways=(), peers=(), state="serving")],
        dns=DnsStatus(domain="mesh.internal", upstream=(), entries=1, answered=1, dropped=1),
        unknown_nodes=("n2",),
    )


if __name__ == "__main__":
    for name, text in pages().items():
        (FOLDER / name).write_text(text)
    STATE_PAGE.write_text(state_page())
    PACKETS_PAGE.write_text(packets_page())
    RELEASING_PAGE.write_text(releasing_page())
    MANUAL.write_text(manual_page())
