"""Points to the host that has what a command has named, because most commands change only the host that they ask."""

import os
import re
import shlex
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Final

from weavemesh.api.client import ApiClient
from weavemesh.base import codes
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.own_pod import is_in_pod
from weavemesh.base.request import Changed
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.result import Output, Result, sentences
from weavemesh.operations.remote.hosts import ALL
from weavemesh.operations.status.explain import own_cluster, peers_called
from weavemesh.operations.status.report import PeerStatus, StatusReport
from weavemesh.operations.status.requests import BRIEF, STATUS

HOSTS_MAX: Final = 3
"""Maximum number of other hosts for which a command line is printed."""


def change_here(
    cli: Invocation,
    change: Callable[[ApiClient], Changed],
    *,
    what: str,
    holders: Callable[[ApiClient], Collection[str]],
    command: Sequence[str],
) -> Output:
    """Make a change on the asked hosts. If that is one host, also say which others have `what`, such as "a device bob".

    `holders` returns the peers that have it, and `command` has the words that make the change there.
    """

    def elsewhere(agent: ApiClient, *, also: bool) -> list[tuple[str, str]]:
        # A failed search must not hide the outcome of the change.
        with suppress(UserError):
            if not cli.has_many_hosts and (peers := holders(agent)):
                report = agent.ask(STATUS, BRIEF)
                if also or report.agent.name not in peers:
                    return _advice(report, peers, f"also has {what}" if also else "has one", command)
        return []

    def ask(agent: ApiClient) -> Result:
        try:
            changed = change(agent)
        except UserError as error:
            if error.problem.code != codes.REFUSED.name or not (advice := elsewhere(agent, also=False)):
                raise
            (sentence, remedy), *more = advice
            remedy = "; ".join((remedy, *map("; ".join, more)))
            raise UserError(f"{error.sentence}, but {sentence}", remedy=remedy) from None
        return sentences(map(printable, changed.sentences), notes=[*map("; ".join, elsewhere(agent, also=True))])

    return cli.ask(ask)


def _advice(report: StatusReport, peers: Collection[str], has: str, command: Sequence[str]) -> list[tuple[str, str]]:
    others = [peer for peer in report.peers if peer.name in peers and not peer.ourselves]
    advice = [(printable(f"{peer.host} {has}"), how_to_run(report, peer, command)) for peer in others[:HOSTS_MAX]]
    if len(others) > HOSTS_MAX:
        advice.append((f"the same holds for {len(others) - HOSTS_MAX} more", "`--on all` reaches all hosts"))
    return advice


def how_to_run(report: StatusReport, peer: PeerStatus, command: Sequence[str]) -> str:
    """Return a remedy that says how to run the words of `command` on another host."""
    if peer.node is None:
        # `--on` would take other names for an address, a user, a list or an option.
        is_usable = re.fullmatch(r"[A-Za-z][A-Za-z0-9_.-]*", peer.nickname) and peer.nickname != ALL
        host = peer.nickname if is_usable and peers_called(report, peer.nickname) == [peer] else peer.name
        return printable(f"run this there, or over ssh: `{shlex.join(('weavemesh', '--on', host, *command))}`")
    node = printable(peer.node.rpartition("/")[2])
    remedy = printable(f"run `{shlex.join(('kubectl', 'weavemesh', '--on', node, *command))}`")
    if peer not in own_cluster(report):
        return f"{remedy} with that cluster's context"
    if is_in_pod():
        remedy += f"; without that plugin, run this: {_in_agent_pod(node, shlex.join(('weavemesh', *command)))}"
    return remedy


def _in_agent_pod(node: str, command: str) -> str:
    """Return a kubectl command line that runs `command` in the agent's pod on the given node."""
    namespace = shlex.quote(os.environ.get("WEAVEMESH_POD_NAMESPACE", "weavemesh"))
    chosen = f"-l app.kubernetes.io/component=agent --field-selector spec.nodeName={shlex.quote(node)}"
    pod = f"$(kubectl get pod -n {namespace} {chosen} -o name)"
    return f"kubectl exec -i -n {namespace} {pod} -c agent -- {command}"
