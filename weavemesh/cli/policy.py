"""Restrict which containers can connect to each other, and to which networks and domains.

Group: traffic
"""

import argparse
import glob
import os
import time
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Final

from weavemesh.api.client import ApiClient
from weavemesh.base import user_text
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable, protocol_and_port
from weavemesh.base.table import Below, Cell, Column, Shorten, host_column, table
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.following import end, json_line, news
from weavemesh.cli.shared.output import Listing, agent_of, print_json, print_note, print_sentences
from weavemesh.cli.shared.reader import ending_with_reader
from weavemesh.policy import requests

if TYPE_CHECKING:
    from weavemesh.remote.hosts import Hosts

_SUFFIXES = (".json", ".yaml", ".yml")
_FILE_BYTES_MAX = 64 << 20
"""All objects of a large Helm chart have some MiB."""
_SOURCES = {"local": "this host", "kubernetes": "Kubernetes"}
COLUMNS: Final = (
    Column("NAME", Shorten(8, to=24, tail=10)),
    Column("PODS HERE", right=True),
    host_column("APPLIED ON"),
    Column("SELECTS", Below(1, to=24), Below(7)),
)
"""For the cells of `row`."""
PAUSE_S: Final = 1.0
"""Packets of the same connection within this time are one line."""
_POLICY_EXAMPLE = """\
weavemesh policy apply database.yaml

  policies:                  # the short form, in database.yaml
    database:
      for: app=db            # labels, as `kubectl -l` reads them; `any` is every container
      in:                    # or `any`, or `none`; `out` with `to` is for the other direction
        - from: app=web      # or `any`, or networks: [10.0.0.0/8, "!10.1.0.0/16"]
          ports: tcp/5432    # or several: [tcp/5000-5999, udp/53]
    payment:
      for: app=payment
      out:                   # with a domain, DNS needs no rule
        - to: [domain:api.example.com, "domain:*.example.org"]
          ports: tcp/443
"""


def declare(command: Command) -> None:
    command.has_commands(example="weavemesh policy apply database.yaml", more="On Kubernetes, use kubectl.")
    apply = command.add_command("apply", "add network policies to this host, or replace those of the same name")
    apply.runs(
        _apply,
        example=_POLICY_EXAMPLE,
        more="A file can contain NetworkPolicies, ClusterNetworkPolicies, and policies in a short form, also in lists "
        "as `kubectl get -o yaml` prints them. Other objects of Kubernetes are skipped. The policies count for "
        "the containers of this host, and of hosts that run with `--policy-from` and the name of this host.",
    )
    apply.add_argument("-f", action="store_true", help=argparse.SUPPRESS)
    apply.add_argument("--filename", action="append", help=argparse.SUPPRESS)
    apply.add_argument("-R", "--recursive", action="store_true", help="also read the folders in a folder")
    apply.add_argument(
        "files", nargs="*", metavar="FILE", help="YAML or JSON: a file, a folder, or - for standard input"
    )
    apply.gets_stray_words = "files"  # `-f one -f other`, as for kubectl
    delete = command.add_command("delete", "delete network policies that were applied on this host")
    delete.runs(_delete, example="weavemesh policy delete database")
    delete.add_argument("names", nargs="+", metavar="POLICY")
    show = command.add_command("list", "list the network policies that count on this host")
    show.runs(
        _list_policies,
        example="weavemesh policy list",
        more="After the table, it names each rule that this release cannot put into force, and what it does instead.",
    )
    watch = command.add_command("watch", "print connections that network policies deny, until interrupted")
    watch.runs(
        _watch,
        example="weavemesh policy watch",
        more="It begins with the last ones. A connection is denied on the host of the pod whose policies forbid it, so "
        "run this there or with --on. The number at the end of a line counts the packets.",
    )
    apply.reaches("several", _apply_on_hosts)
    delete.reaches("several")
    show.reaches("all", _list_on_hosts)
    watch.reaches("all", _watch_on_hosts)
    for action in (apply, delete, show, watch):
        action.add_json()


def _apply(arguments: argparse.Namespace) -> int:
    """Add or replace the policies of some files, all or none."""
    return _send(arguments, request=_read(arguments))


def _apply_on_hosts(arguments: argparse.Namespace, hosts: "Hosts") -> int:
    """The files are those of this machine, and are read once."""
    from weavemesh.cli.shared.on_hosts import on_each

    return on_each(arguments, hosts, run=partial(_send, request=_read(arguments)))


def _list_on_hosts(arguments: argparse.Namespace, hosts: "Hosts") -> int:
    from weavemesh.cli.shared.on_hosts import one_table

    none = "no network policy counts on these hosts"
    return one_table(arguments, hosts, lambda client: [_listing(client)], columns=COLUMNS, row=row, none=none)


def _watch_on_hosts(arguments: argparse.Namespace, hosts: "Hosts") -> int:
    from weavemesh.cli.shared.on_hosts import follow_each

    return follow_each(arguments, hosts)


def _read(arguments: argparse.Namespace) -> requests.ApplyRequest:
    """UserError."""
    from weavemesh.policy.formats.files import PolicyFiles  # not at the top: YAML takes 20 ms to load

    names = [*arguments.files, *(arguments.filename or ())]
    if not names:
        raise UserError("no file is given", remedy="name one, or - for standard input", exit_status=2)
    files = PolicyFiles()
    for name in dict.fromkeys(file for given in names for file in _files(given, is_recursive=arguments.recursive)):
        files.add(_text(name), name=_shown(name))
    for note in files.notes():
        print_note(note)
    if not files.documents:
        has_folder = not arguments.recursive and any(map(os.path.isdir, names))
        raise UserError(
            f"no network policy is in {', '.join(map(_shown, names))}",
            remedy=f"only files that end in {', '.join(_SUFFIXES)} are read, and inner folders only with -R"
            if has_folder
            else "see `weavemesh policy apply --help`",
        )
    return requests.ApplyRequest(documents=tuple(files.documents))


def _send(arguments: argparse.Namespace, *, request: requests.ApplyRequest) -> int:
    applied = agent_of(arguments).ask(requests.APPLY, request)
    if arguments.json:
        print_json(applied)
    else:
        print_sentences([f"policy/{name} {outcome}" for name, outcome in applied.policies.items()], as_json=False)
        for problem in applied.problems:
            print_note(f"warning: {problem}")
    return 0


def _delete(arguments: argparse.Namespace) -> int:
    """Delete policies that were applied on this host."""
    request = requests.DeleteRequest(names=tuple(arguments.names))
    changed = agent_of(arguments).ask(requests.DELETE, request)
    print_sentences(changed.sentences, as_json=arguments.json)
    return 0


def _list_policies(arguments: argparse.Namespace) -> int:
    """List the policies that count on this host."""
    policies, unsupported, _ = _listing(agent_of(arguments))
    if arguments.json:
        print_json(policies)
    elif policies:
        print(table(COLUMNS, map(row, policies)), end="")
        print_sentences(unsupported, as_json=False)
    else:
        print_note("no network policy counts on this host; `weavemesh policy apply FILE` adds one")
    return 0


def _listing(client: ApiClient) -> Listing[requests.PolicySummary]:
    policies = client.ask(requests.POLICIES)
    notes = [f"not supported in {policy.name}: {text}" for policy in policies for text in policy.unsupported]
    return Listing(policies, notes)


def row(policy: requests.PolicySummary) -> tuple[Cell, ...]:
    """The cells for a policy."""
    return policy.name, policy.pods, _SOURCES.get(policy.source, policy.source), policy.selects


@ending_with_reader()
def _watch(arguments: argparse.Namespace) -> int:
    """Print the last denied connections, and then new ones until interrupted."""
    for number, recent in enumerate(news(agent_of(arguments), requests.DENIALS)):
        for denial in recent.denials:
            print(json_line(denial) if arguments.json else denial_line(denial), flush=True)
        if number or recent.denials:
            time.sleep(PAUSE_S)
        elif not arguments.json:
            print_note("no connection was denied on this host lately; waiting for the next one")
    return 0


def denial_line(denial: requests.Denial) -> str:
    """A denied connection for people."""
    at = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(denial.last_at))
    what = protocol_and_port(denial.protocol, denial.port)
    verb = "denied" if denial.dropped else "would be denied"
    why = f"{denial.direction} rules of {', '.join(denial.policies)}" if denial.policies else denial.reason
    count = f"  \N{MULTIPLICATION SIGN}{denial.count}" if denial.count > 1 else ""
    client = end(denial.client.address, denial.client.name or None)
    server = end(denial.server.address, denial.server.name or denial.domain)
    server = server if denial.group in (None, denial.server.address) else f"{denial.group} → {server}"
    return printable(f"{at}  {client} → {server}  {what}  {verb}: {why}{count}")


def _files(name: str, *, is_recursive: bool) -> list[str]:
    """The files that kubectl reads for this argument of `-f`. UserError."""
    if "://" in name:
        raise UserError(f"{name} is not a file", remedy="run `curl -fsSL URL | weavemesh policy apply -`")
    if name == "-" or os.path.isfile(name):
        return [name]
    if os.path.isdir(name):
        folder = Path(name)
        if (folder / "Chart.yaml").exists():
            raise UserError(f"{name} is a Helm chart", remedy=f"run `helm template {name} | weavemesh policy apply -`")
        try:
            entries = sorted(folder.iterdir())
        except OSError as error:
            raise _unreadable(name, error) from error
        files = [str(path) for path in entries if path.suffix.lower() in _SUFFIXES and not path.is_dir()]
        inner = [str(path) for path in entries if is_recursive and path.is_dir() and not path.is_symlink()]
        return files + [file for path in inner for file in _files(path, is_recursive=True)]
    if not os.path.exists(name) and (parts := name.split(",") if "," in name else sorted(glob.glob(name))):
        return [file for part in parts for file in _files(part, is_recursive=is_recursive)]
    return [name]


def _text(name: str) -> str:
    """UserError."""
    try:
        if name == "-":
            content = user_text.standard_input(_FILE_BYTES_MAX + 1)
        else:
            with open(name, "rb") as file:
                content = file.read(_FILE_BYTES_MAX + 1)
    except OSError as error:
        raise _unreadable(name, error) from error
    if len(content) > _FILE_BYTES_MAX:
        raise UserError(
            f"{_shown(name)} is larger than {_FILE_BYTES_MAX >> 20} MiB", remedy="check that this is the right file"
        )
    return user_text.decode(content, what=_shown(name))


def _shown(name: str) -> str:
    return "standard input" if name == "-" else name


def _unreadable(name: str, error: OSError) -> UserError:
    remedy = "run this as a user who may read it" if isinstance(error, PermissionError) else "check its name"
    return UserError(f"{_shown(name)} cannot be read: {error.strerror}", remedy=remedy)
