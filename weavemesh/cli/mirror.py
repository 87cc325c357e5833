"""`weavemesh mirror`: copies the packets of a pod or container of this host to a collector."""

import argparse

from tabulate import tabulate

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.cli.capture import pod_of_this_host
from weavemesh.cli.output import agent_of, print_json, print_note, print_sentences
from weavemesh.directory.requests import ask_names, names_called
from weavemesh.mirror.requests import LIST, START, STOP, MirrorRequest, UnmirrorRequest
from weavemesh.status.explain import domain_of
from weavemesh.status.requests import BRIEF, STATUS


def mirror(arguments: argparse.Namespace) -> int:
    """Start or stop a mirror, or list all mirrors of this host."""
    client = agent_of(arguments)
    if arguments.name is None:
        if arguments.to or arguments.stop or arguments.port:
            raise UserError("the pod is missing", remedy="write its name after `weavemesh mirror`", exit_status=2)
        return _list(client, as_json=arguments.json)
    if arguments.stop:
        report = client.ask(STATUS)
        mirrors = [one.pod for one in client.ask(LIST).mirrors]
        found = names_called(ask_names(client, arguments.name), arguments.name, domain=domain_of(report))
        addresses = {one.addresses[0] for one in found}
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


def _list(client: ApiClient, *, as_json: bool) -> int:
    mirrors = client.ask(LIST).mirrors
    if as_json:
        print_json(mirrors)
    elif mirrors:
        names = {peer.name: peer.nickname or peer.name for peer in client.ask(STATUS, BRIEF).peers}
        rows = [
            (
                one.pod,
                one.port or "all",
                one.collector,
                names.get(one.host, one.host),
                one.address or "gone",
                one.vni or "",
            )
            for one in mirrors
        ]
        table = [[printable(str(cell)) for cell in row] for row in rows]
        print(tabulate(table, headers=["POD", "PORT", "COLLECTOR", "HOST", "ADDRESS", "VNI"], tablefmt="plain"))
    else:
        print_note("no packets are copied")
    return 0
