"""`weavemesh ps` lists the pods and containers of this host or of the whole mesh."""

from collections.abc import Mapping, Sequence
from typing import Final

import click

from weavemesh.api.client import ApiClient
from weavemesh.base.table import Cell, Column, Cut, Drop, Table, host_column
from weavemesh.base.terminal import width, wrap
from weavemesh.base.types import DEVICE_IDENT
from weavemesh.cli.shared import completion
from weavemesh.cli.shared.command import Command
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.cli.shared.result import Output, Result
from weavemesh.containers.pods.model import short_container_id
from weavemesh.containers.pods.requests import PodStatus
from weavemesh.mesh.directory.names import is_id_of
from weavemesh.mesh.directory.requests import NameStatus, ask_names, names_called
from weavemesh.operations.status.explain import domain_of
from weavemesh.operations.status.requests import BRIEF, LOCAL, LOCAL_STATUS, STATUS
from weavemesh.operations.status.text import DISCONNECTED, disconnected_legend
from weavemesh.policy.stable_labels import selectable_labels

_NAME: Final = Column("NAME", Cut(9, to=24, tail=5))
COLUMNS: Final = (_NAME, Column("IPV4"), Column("IPV6", Drop(1)), Column("CONTAINER", Cut(2, to=16), Drop(3)))
"""Table columns, in the order of the cells that `row` returns."""
_ALL_COLUMNS: Final = (
    _NAME,
    Column("KIND", Drop(6)),
    host_column("HOST", order=3),
    Column("IPV4"),
    Column("IPV6", Drop(2)),
    Column("LABELS", Cut(1, to=44), Cut(4, to=24), Cut(5), is_prose=True),
)
_SHORT_LABELS_CHARACTERS: Final = 40


@click.command(cls=Command, example="ps shop/", on="all")
@click.argument(
    "words",
    nargs=-1,
    metavar="[WORD]...",
    help="only those with this in their container, pod or address",
    shell_complete=completion.ALL_NAMES,
)
@click.option("--all", "whole_mesh", is_flag=True, help="list what runs on all hosts of the mesh, with its labels")
@click.pass_obj
def ps(cli: Invocation, *, words: Sequence[str], whole_mesh: bool) -> Output:
    """List the pods and containers on this host."""
    if whole_mesh:
        empty_note = _empty_message("no host, pod or container", words)
        empty_note += f"; `{cli.program.name} status` shows whether hosts are missing"
        return cli.ask_any(lambda agent: _whole_mesh(agent, words)._replace(if_empty=empty_note))
    empty_note = _empty_message("no pod or container of this host", words)
    empty_note += f"; `{cli.program.name} ps --all` lists the whole mesh"
    if cli.has_many_hosts:
        empty_note = _empty_message("no pod or container of these hosts", words)
    return cli.ask(lambda agent: _pods(agent, words)._replace(if_empty=empty_note))


def _pods(agent: ApiClient, words: Sequence[str]) -> Result:
    named = _addresses(agent, words)
    pods = [
        pod
        for pod in agent.ask(LOCAL_STATUS, LOCAL).pods
        if not words
        or (pod.addresses[0] in named and not pod.is_disconnected)
        or any(_matches(pod, word) for word in words)
    ]
    legend = disconnected_legend(agent.ask(STATUS, BRIEF), pods) if any(pod.is_disconnected for pod in pods) else []
    return Result(pods, [Table(COLUMNS, [row(pod) for pod in pods]), *legend])


def _whole_mesh(agent: ApiClient, words: Sequence[str]) -> Result:
    named = _addresses(agent, words)
    names = [name for name in ask_names(agent) if not words or name.addresses[0] in named or _has_any(name, words)]
    is_terminal, legend = width() is not None, ""
    shown = [_shown_labels(name, is_terminal=is_terminal) for name in names]
    if any(labels != name.labels for name, labels in zip(names, shown, strict=True)):
        legend = wrap("(+N) counts further labels, such as versions; a pipe or --json has all.", style="quiet") + "\n"
    # In a terminal, separate the labels with ", " so that the line can wrap. The text is still a valid label selector.
    separator = ", " if is_terminal else ","
    rows = [_all_row(name, labels, separator=separator) for name, labels in zip(names, shown, strict=True)]
    return Result(names, [Table(_ALL_COLUMNS, rows), legend])


def row(pod: PodStatus) -> tuple[Cell, ...]:
    """Return the table cells for a local pod or container."""
    container = "(device)" if pod.ident.startswith(DEVICE_IDENT) else short_container_id(pod.container_id or pod.ident)
    addresses = (DISCONNECTED,) if pod.is_disconnected else pod.addresses
    if pod.ident.startswith(DEVICE_IDENT) and pod.pod is None:
        return pod.ident.removeprefix(DEVICE_IDENT), *(*addresses, "")[:2], "(expired device)"
    return pod.pod or "-", *(*addresses, "")[:2], container


def _all_row(name: NameStatus, shown: Mapping[str, str], *, separator: str) -> tuple[Cell, ...]:
    labels = separator.join(f"{key}={value}" for key, value in shown.items())
    if more := len(name.labels) - len(shown):
        labels = f"{labels} (+{more})".lstrip()
    return *name.cells(), *(*name.addresses, "")[:2], labels


def _shown_labels(name: NameStatus, *, is_terminal: bool) -> Mapping[str, str]:
    """Return the labels to display, starting with the labels that are stable enough to use in a policy selector.

    In a terminal, the remaining labels are omitted unless all labels together are short.
    """
    selector_labels = selectable_labels(name.labels)
    if is_terminal and sum(len(key) + len(value) for key, value in name.labels.items()) > _SHORT_LABELS_CHARACTERS:
        return selector_labels
    return {**selector_labels, **name.labels}


def _has_any(name: NameStatus, words: Sequence[str]) -> bool:
    text = name.searched_text()
    return any(word in text for word in words)


def _addresses(client: ApiClient, words: Sequence[str]) -> set[str]:
    """Look up each search term in `words` as a name in the mesh, and return the IPv4 addresses that are found."""
    if not words:
        return set()
    names, domain = ask_names(client, *words), domain_of(client.ask(LOCAL_STATUS, LOCAL))
    return {name.addresses[0] for word in words for name in names_called(names, word, domain=domain)}


def _empty_message(subject: str, words: Sequence[str]) -> str:
    return f"{subject} {'matches ' + ' or '.join(map(repr, words)) if words else 'is in the mesh'}"


def _matches(pod: PodStatus, word: str) -> bool:
    is_id = is_id_of(word, pod.container_id or "")
    return is_id or word in pod.ident or word in (pod.pod or "") or word in pod.addresses
