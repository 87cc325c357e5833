"""Formats multicast information for `weavemesh status multicast` and `weavemesh why`."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import and_more, printable
from weavemesh.base.problem import by_severity
from weavemesh.base.table import Column, Cut
from weavemesh.base.terminal import wrap
from weavemesh.base.types import IPAddress
from weavemesh.containers.multicast import requests
from weavemesh.containers.multicast.addresses import is_forwarded
from weavemesh.mesh.directory.requests import ask_names
from weavemesh.policy.requests import EVALUATE, ConnectionRequest, Decision

NAMED_MAX: Final = 8
"""Maximum number of members listed per group in the table. `--json` lists all members."""
EXPLAINED_MAX: Final = 30
"""Maximum number of pods in a multicast group for which `weavemesh why` evaluates policies."""
COLUMNS: Final = (
    Column("GROUP"),
    Column("SENT", right=True),
    Column("RECEIVED", right=True),
    Column("MEMBERS", Cut(1), is_prose=True),
)


def rows(answer: requests.Groups) -> Iterator[Sequence[str]]:
    """Yield the rows of the table of multicast groups, one per member shown.

    Each group's first row also holds the group's address and packet counts.
    """
    for group in answer.groups:
        names = [f"{member.name or member.address} on {member.host}" for member in group.members[:NAMED_MAX]]
        if more := and_more(len(group.members) - len(names)):
            names.append(more.lstrip())
        yield group.group, f"{group.sent:,}", f"{group.received:,}", names[0]
        yield from (("", "", "", name) for name in names[1:])


def dropped(answer: requests.Groups) -> str:
    """Return a summary of the multicast packets that this host has dropped, or "" if it has dropped none."""
    reasons = {
        "to groups without members": answer.dropped.no_members,
        "from an address that is not the sender's in the mesh": answer.dropped.foreign_source,
        "too large for a member": answer.dropped.too_large,
        "above the rate of their host": answer.dropped.too_fast,
    }
    counts = [f"{packets:,} {reason}" for reason, packets in reasons.items() if packets]
    return f"\n{wrap('; '.join(counts), first='Dropped packets: ', indent=2)}\n" if counts else ""


def asked_group(source: str, destination: str | None) -> IPAddress | None:
    """Return the multicast group that is the destination of a `weavemesh why` command, or None if there is none.

    Raises UserError if a group is given as the source, or if a port is appended to the group's address.
    """
    if group := _group_of(source):
        example = f"weavemesh why {destination or 'POD'} {group} udp/5000"
        raise UserError(
            f"{group} is a multicast group, which cannot be the source",
            remedy=printable(f"name the sender first: `{example}`"),
        )
    address, _, port = (destination or "").rpartition(":")
    if port.isdigit() and not _group_of(destination) and (group := _group_of(address.strip("[]"))):
        example = f"weavemesh why {source} {group} udp/{port}"
        raise UserError("the port must be a separate argument", remedy=printable(f"write `{example}`"))
    return _group_of(destination)


def _group_of(text: str | None) -> IPAddress | None:
    with suppress(ValueError):
        if (address := ip_address((text or "").partition("%")[0])).is_multicast:
            return address
    return None


def explain(client: ApiClient, sender: str, group: IPAddress, port: tuple[str, int | None] | None) -> list[str]:
    """Return the lines that `weavemesh why` prints for packets from `sender` to a group. Raises UserError if the sender
    is unknown.
    """
    if not is_forwarded(group.packed):
        return [f"packets to {group} reach no other member, because this group is link-local; use another one"]
    protocol, number = port or ("udp", None)
    if protocol in ("tcp", "sctp"):
        return [f"{protocol.upper()} cannot send to a multicast group; ask about udp/{number}"]
    # Ask the agent about the sender only for the error that it returns if no such pod exists. The result is not used.
    client.ask(EVALUATE, ConnectionRequest(client=sender, server=sender, protocol=protocol, port=number))
    names = [name for name in ask_names(client, sender) if name.kind != "custom"]
    if all(name.kind == "host" for name in names):
        what = "is a host" if names else "is not a pod or container of the mesh"
        return [printable(f"{sender} {what}, and only pods and containers take part in multicast")]
    own = [address for name in names for address in name.addresses if ip_address(address).version == group.version]
    if not own:
        return [printable(f"{sender} has no IPv6 address, so it cannot send to {group}; use an IPv4 group")]
    answer = client.ask(requests.GROUPS)
    joined = (member for status in answer.groups if status.group == str(group) for member in status.members)
    members = [member for member in joined if member.address not in own]
    sentences = [] if members else [f"no other pod or container has joined {group}, so its packets go nowhere"]
    for member in members[:EXPLAINED_MAX]:
        display_name = f"{member.name or member.address} on {member.host}"
        if port is None:
            sentences.append(f"{display_name} has joined {group}")
            continue
        request = ConnectionRequest(client=own[0], server=member.address, protocol=protocol, port=number)
        decisions = client.ask(EVALUATE, request)
        sentences.append(f"{display_name} has joined {group}, and {_outcome(decisions.egress, decisions.ingress)}")
        sentences += [f"  {decisions.egress.line('egress')}", f"  {decisions.ingress.line('ingress')}"]
    if more := members[EXPLAINED_MAX:]:
        sentences.append(f"{len(more)} more have joined it; ask about one by its name, as the same policies apply")
    if members and port is None:
        sentences.append("add the port, such as udp/5000, to see what network policies allow")
    return list(map(printable, (*sentences, *map(str, by_severity(answer.problems)))))


def _outcome(*decisions: Decision) -> str:
    """Return a phrase that says whether a group member receives the packet.

    For a denial, the phrase says "policies deny it" rather than that the packet is dropped, because with `--policy
    observe` a denied packet is still delivered.
    """
    verdicts = {decision.allowed for decision in decisions}
    return "policies deny it" if False in verdicts else "may get it" if None in verdicts else "gets it"
