"""`weavemesh mirror` copies the packets of a local pod or container to a collector, or lists this host's mirrors."""

from functools import partial

import click

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.table import Column, Cut, Drop, Table, host_column
from weavemesh.base.terminal import Styled
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.find_pod import not_local_error, pod_of_this_host
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.parameters import (
    Port,
    port,
)
from weavemesh.cli.shared.result import Output, Result, sentences
from weavemesh.mesh.directory.requests import ask_names, names_called
from weavemesh.operations.mirror.requests import LIST, START, STOP, MirrorRequest, UnmirrorRequest
from weavemesh.operations.status.explain import domain_of
from weavemesh.operations.status.requests import BRIEF, LOCAL, LOCAL_STATUS, STATUS

_COLUMNS = (
    Column("SOURCE", Cut(8, to=16, tail=5)),
    Column("PORT"),
    Column("COLLECTOR", Cut(8, to=16, tail=5)),
    Column("HOST", *host_column("HOST", order=1).steps, Drop(3)),
    Column("ADDRESS"),
    Column("VNI", Drop(2), right=True),
)


@click.command(cls=Command, example="mirror shop/web --to monitoring/suricata", on="all")
@click.argument(
    "name",
    required=False,
    metavar="[POD]",
    help="name or address of a pod or container",
    shell_complete=completion.PODS,
)
@click.option(
    "--to",
    metavar="COLLECTOR",
    help="name or address of a host, pod or container in the mesh",
    shell_complete=completion.ALL_NAMES,
)
@click.option("--stop", is_flag=True, help="stop mirroring it")
@click.option(
    "--port", type=port, metavar="PROTOCOL/PORT", help="copy only packets from or to this port, such as tcp/80"
)
@click.pass_obj
def mirror(cli: Invocation, *, name: str | None, to: str | None, stop: bool, port: Port | None) -> Output:
    """Mirror the traffic of a pod or container on this host to a collector, or list its mirrors.

    Copies travel through the mesh in VXLAN, to the collector's UDP port 4789. A mirror survives restarts, and ends with
    --stop or when either end has been gone for 10 minutes.
    """
    if name is None:
        if to or stop or port:
            raise UserError("no container or pod was given", remedy="write its name after `mirror`", exit_status=2)
        return cli.ask(partial(_list, has_many_hosts=cli.has_many_hosts))
    if stop and (port or to is not None):
        raise UserError("--stop always stops the whole mirror", remedy="leave out --port and --to", exit_status=2)
    if not stop and to is None:
        raise UserError("no collector was given", remedy="name it with --to", exit_status=2)
    if cli.hosts is not None:
        cli.hosts = cli.hosts.only(cli.hosts.running(name))
    return cli.ask(lambda agent: _stop(agent, name) if to is None else _start(agent, name, collector=to, port=port))


def _start(agent: ApiClient, name: str, *, collector: str, port: Port | None) -> Result:
    command = ("mirror", name, "--to", collector, *(("--port", str(port)) if port else ()))
    pod = pod_of_this_host(agent, name, command)
    changed = agent.ask(START, MirrorRequest(ident=pod.ident, collector=collector, port=port))
    return sentences(map(printable, changed.sentences))


def _stop(agent: ApiClient, name: str) -> Result:
    local = agent.ask(LOCAL_STATUS, LOCAL)
    mirrored = [mirror.pod for mirror in agent.ask(LIST).mirrors]
    named = names_called(ask_names(agent, name), name, domain=domain_of(local))
    addresses = {entry.addresses[0] for entry in named}
    pods = [pod for pod in mirrored if name in (pod, pod.rpartition("/")[2])] or [
        pod.pod for pod in local.pods if pod.pod and pod.addresses[0] in addresses
    ]
    if named and not pods and all(entry.peer != local.agent.name for entry in named):
        raise not_local_error(agent.ask(STATUS), named, name, ("mirror", name, "--stop"))
    changed = agent.ask(STOP, UnmirrorRequest(pod=pods[0] if len(pods) == 1 else name))
    return sentences(map(printable, changed.sentences))


def _list(agent: ApiClient, *, has_many_hosts: bool) -> Result:
    mirrors = agent.ask(LIST).mirrors
    names = {peer.name: peer.nickname or peer.name for peer in agent.ask(STATUS, BRIEF).peers} if mirrors else {}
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
    empty_note = "nothing is being mirrored" + ("" if has_many_hosts else " on this host; `--on all` asks the others")
    return Result(mirrors, [Table(_COLUMNS, rows, host_header="FROM")], if_empty=empty_note)
