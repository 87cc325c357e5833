"""`weavemesh mirror`: copies the packets of a pod or container of this host to a collector."""

import argparse

from tabulate import tabulate

from weavemesh.api.client import ApiClient
from weavemesh.api.messages import SOCKET_NAME, MirrorRequest, UnmirrorRequest, names_called
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.cli.capture import pod_of_this_host
from weavemesh.cli.output import print_json, print_note, print_sentences, run_dir
from weavemesh.status.explain import domain_of


def mirror(arguments: argparse.Namespace) -> int:
    """Start or stop a mirror, or list all mirrors of this host."""
    client = ApiClient(run_dir(arguments) / SOCKET_NAME)
    if arguments.name is None:
        if arguments.to or arguments.stop or arguments.port:
            raise UserError("the pod is missing", remedy="write its name after `weavemesh mirror`", exit_status=2)
        return _list(client, as_json=arguments.json)
    if arguments.stop:
        report = client.status()
        mirrors = [one.pod for one in report.mirrors]
        found = names_called(client.names(arguments.name), arguments.name, domain=domain_of(report))
        addresses = {one.addresses[0] for one in found}
        named = [pod for pod in mirrors if arguments.name in (pod, pod.rpartition("/")[2])] or [
            pod.pod for pod in report.pods if pod.pod and pod.addresses[0] in addresses
        ]
        changed = client.stop_mirror(UnmirrorRequest(pod=named[0] if len(named) == 1 else arguments.name))
    elif arguments.to is None:
        raise UserError("the collector is missing", remedy="name it with --to", exit_status=2)
    else:
        command = ["mirror", arguments.name, "--to", arguments.to]
        if arguments.port:
            command += ["--port", "/".join(str(part) for part in arguments.port if part is not None)]
        pod = pod_of_this_host(client, arguments.name, tuple(command))
        request = MirrorRequest(ident=pod.ident, collector=arguments.to, port=arguments.port)
        changed = client.start_mirror(request)
    print_sentences([printable(sentence) for sentence in changed.sentences], as_json=arguments.json)
    return 0


def _list(client: ApiClient, *, as_json: bool) -> int:
    report = client.status()
    if as_json:
        print_json(report.mirrors)
    elif report.mirrors:
        names = {peer.name: peer.nickname or peer.name for peer in report.peers}
        rows = [
            (
                one.pod,
                one.port or "all",
                one.collector,
                names.get(one.host, one.host),
                one.address or "gone",
                one.vni or "",
            )
            for one in report.mirrors
        ]
        table = [[printable(str(cell)) for cell in row] for row in rows]
        print(tabulate(table, headers=["POD", "PORT", "COLLECTOR", "HOST", "ADDRESS", "VNI"], tablefmt="plain"))
    else:
        print_note("no packets are copied")
    return 0
