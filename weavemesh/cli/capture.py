"""`weavemesh capture`: writes the packets of a pod or container of this host to standard output, in pcap format."""

import argparse
import os
import shlex
import shutil
import sys
from typing import Final, NoReturn

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.cli.output import agent_of
from weavemesh.cli.reader import end_program_with_reader
from weavemesh.directory.requests import NameStatus, ask_names, names_called
from weavemesh.pods.model import short_container_id
from weavemesh.pods.requests import PodStatus
from weavemesh.status.explain import domain_of
from weavemesh.status.report import StatusReport
from weavemesh.status.requests import STATUS

PODS_MAX: Final = 3
"""As many are named if several have the same name."""
_EVERY_PACKET_AT_ONCE: Final = ("--immediate-mode", "-U")
_AS_ROOT: Final = ("-Z", "root")
"""Otherwise, tcpdump changes to another user, which needs capabilities that the agent's container lacks."""


def capture(arguments: argparse.Namespace) -> NoReturn:
    """Become tcpdump on the host's end of the pod's interface. UserError."""
    if sys.stdout.isatty():
        raise UserError(
            "packets are binary data, which a terminal cannot show",
            remedy="append `| wireshark -k -i -`, or `>FILE`, or `| tcpdump -nr -` for text",
        )
    if shutil.which("tcpdump") is None:
        raise UserError("the program tcpdump is missing on this host", remedy="install the package tcpdump")
    client = agent_of(arguments)
    pod = pod_of_this_host(client, arguments.name, ("capture", arguments.name, *arguments.filter))
    end_program_with_reader()
    os.execvp(
        "tcpdump",
        ["tcpdump", *_EVERY_PACKET_AT_ONCE, *_AS_ROOT, "-i", pod.host_interface, "-w", "-", "--", *arguments.filter],
    )


def pod_of_this_host(client: ApiClient, text: str, command: tuple[str, ...]) -> PodStatus:
    """The pod or container of this host with this name, address or id.

    UserError if there is none. If it runs on another host, the remedy says how to run `weavemesh COMMAND` there.
    """
    report = client.ask(STATUS)
    named = names_called(ask_names(client, text), text, domain=domain_of(report))
    addresses = {one.addresses[0] for one in named if one.peer == report.agent.name}
    found = [pod for pod in report.pods if text in _names(pod)] or [
        pod for pod in report.pods if pod.addresses[0] in addresses
    ]
    if len(found) > 1:
        both = " and ".join(pod.addresses[0] for pod in found)
        raise UserError(f"{both} are both called {text!r}", remedy="use the address")
    if not found:
        raise _elsewhere(report, named, text, command)
    if found[0].host_interface == "none":
        raise UserError(f"{text!r} has no network interface now", remedy="start it, and try again")
    return found[0]


def _names(pod: PodStatus) -> tuple[str, ...]:
    title = pod.pod or ""
    return (title, title.rpartition("/")[2], *pod.addresses, pod.ident, short_container_id(pod.ident))


def _elsewhere(report: StatusReport, found: list[NameStatus], text: str, command: tuple[str, ...]) -> UserError:
    pods = [one for one in found if one.kind in ("pod", "container")]
    if not pods:
        reason = "is not a pod or container" if found else "is unknown in the mesh"
        return UserError(f"{text!r} {reason}", remedy="`weavemesh ps --all` lists all names and addresses")
    if len(pods) > 1:
        ends = " and ".join(f"{one.addresses[0]} on {printable(one.nickname or one.peer)}" for one in pods[:PODS_MAX])
        return UserError(f"{len(pods)} pods are called {text!r}: {ends}", remedy="use the address")
    there = next((peer for peer in report.peers if peer.name == pods[0].peer), None)
    host = printable(pods[0].nickname or pods[0].peer)
    again = shlex.join(("weavemesh", *command))
    if there is None or there.node is None:
        return UserError(f"{text!r} runs on {host}", remedy=f"run this there: {again}")
    return UserError(f"{text!r} runs on {host}", remedy=f"run this: {_on_node(there.node.rpartition('/')[2], again)}")


def _on_node(node: str, command: str) -> str:
    """The command line that runs a command in the agent's pod on another node of Kubernetes."""
    namespace = shlex.quote(os.environ.get("WEAVEMESH_POD_NAMESPACE", "weavemesh"))
    chosen = f"-l app.kubernetes.io/component=agent --field-selector spec.nodeName={shlex.quote(printable(node))}"
    pod = f"$(kubectl get pod -n {namespace} {chosen} -o name)"
    return f"kubectl exec -i -n {namespace} {pod} -c agent -- {command}"
