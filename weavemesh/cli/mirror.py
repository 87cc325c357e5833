"""Copy the packets of a pod or container of this host to a collector, or list all mirrors.

Group: traffic
"""

import argparse
from typing import TYPE_CHECKING

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.table import Column, Drop, Shorten, host_column, table
from weavemesh.base.terminal import Styled
from weavemesh.cli.shared.command import Command, port
from weavemesh.cli.shared.find_pod import pod_of_this_host
from weavemesh.cli.shared.output import agent_of, print_json, print_note, print_sentences
from weavemesh.directory.requests import ask_names, names_called
from weavemesh.mirror.requests import LIST, START, STOP, MirrorRequest, UnmirrorRequest
from weavemesh.status.explain import domain_of
from weavemesh.status.requests import BRIEF, STATUS

if TYPE_CHECKING:
    from weavemesh.remote.hosts import Hosts
_COLUMNS = (
    Column("POD", Shorten(8, to=16, tail=5)),
    Column("PORT"),
    Column("COLLECTOR", Shorten(8, to=16, tail=5)),
    Column("HOST", *host_column("HOST", order=1).ways, Drop(3)),
    Column("ADDRESS"),
    Column("VNI", Drop(2), right=True),
)


def declare(command: Command) -> None:
    command.runs(
        run,
        example="weavemesh mirror shop/web --to monitoring/suricata",
        more="The collector gets all packets from and to the pod in VXLAN packets, at UDP port 4789, through the "
        "encrypted mesh. This continues after a restart. It ends with --stop, or if the pod or the collector is gone "
        "for 10 minutes.",
    )
    command.add_argument("name", nargs="?", metavar="POD", help="name or address of a pod or container")
    action = command.add_mutually_exclusive_group()
    action.add_argument("--to", metavar="COLLECTOR", help="name or address of a host, pod or container in the mesh")
    action.add_argument("--stop", action="store_true", help="no longer copy the packets of this pod")
    command.add_argument(
        "--port", type=port, metavar="PROTOCOL/PORT", help="copy only packets from or to this port, such as tcp/80"
    )
    command.reaches("all", _on_hosts)
    command.add_json()


def run(arguments: argparse.Namespace) -> int:
    client = agent_of(arguments)
    if arguments.name is None:
        if arguments.to or arguments.stop or arguments.port:
            raise UserError("the pod is missing", remedy="write its name after `weavemesh mirror`", exit_status=2)
        return _list(client, as_json=arguments.json)
    if arguments.stop and arguments.port:
        raise UserError("--stop ends the whole mirror of a pod", remedy="leave out --port", exit_status=2)
    if arguments.stop:
        report = client.ask(STATUS)
        mirrors = [mirror.pod for mirror in client.ask(LIST).mirrors]
        names = names_called(ask_names(client, arguments.name), arguments.name, domain=domain_of(report))
        addresses = {name.addresses[0] for name in names}
        named = [pod for pod in mirrors if arguments.name in (pod, pod.rpartition("/")[2])] or [
            pod.pod for pod in report.pods if pod.pod and pod.addresses[0] in addresses
        ]
        changed = client.ask(STOP, UnmirrorRequest(pod=named[0] if len(named) == 1 else arguments.name))
    elif arguments.to is None:
        raise UserError("the collector is missing", remedy="name it with --to", exit_status=2)
    else:
        command = ["mirror", arguments.name, "--to", arguments.to]
        if arguments.port:
            command += ["--port", "/".join(str(part) for part in arguments.port if part is not None)]
        pod = pod_of_this_host(client, arguments.name, tuple(command))
        request = MirrorRequest(ident=pod.ident, collector=arguments.to, port=arguments.port)
        changed = client.ask(START, request)
    print_sentences([printable(sentence) for sentence in changed.sentences], as_json=arguments.json)
    return 0


def _on_hosts(arguments: argparse.Namespace, hosts: "Hosts") -> int:
    """A pod is mirrored on its own host."""
    from weavemesh.cli.shared.on_hosts import on_each

    return on_each(arguments, hosts if arguments.name is None else hosts.only(hosts.running(arguments.name)))


def _list(client: ApiClient, *, as_json: bool) -> int:
    mirrors = client.ask(LIST).mirrors
    if as_json:
        print_json(mirrors)
    elif mirrors:
        names = {peer.name: peer.nickname or peer.name for peer in client.ask(STATUS, BRIEF).peers}
        rows = [
            (
                mirror.pod,
                mirror.port or "all",
                mirror.collector,
                names.get(mirror.host, mirror.host),
                mirror.address or Styled("gone", "bad"),
                mirror.vni or "",
            )
            for mirror in mirrors
        ]
        print(table(_COLUMNS, rows), end="")
    else:
        print_note("no packets are copied")
    return 0
