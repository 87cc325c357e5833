"""Compares for `weavemesh why` what happens to a connection within the mesh over IPv4 and over IPv6."""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from ipaddress import ip_address

from weavemesh.api.client import ApiClient
from weavemesh.base.errors import UserError
from weavemesh.containers.ipam.requests import LOOKUP, LookupRequest
from weavemesh.mesh.directory.requests import ask_names
from weavemesh.policy.model import DIRECTIONS
from weavemesh.policy.requests import Evaluation

Ends = Mapping[int, tuple[str, str]]
"""The addresses of the client and the server, by address family."""


def dual_stack_ends(agent: ApiClient, client: str, server: str) -> Ends:
    """Return the addresses of two ends in the mesh. The result is empty unless both have both families."""
    pairs = []
    for text in (client, server):
        try:
            address = _address_of(agent, text)
            ipv4 = str(ip_address(ip_address(address).packed[-4:]))
        except (UserError, ValueError):
            return {}
        users = (name.addresses for name in ask_names(agent, ipv4) if name.kind != "custom")
        pairs += [addresses for addresses in users if address in addresses and len(addresses) == 2][:1]
    return {4: (pairs[0][0], pairs[1][0]), 6: (pairs[0][1], pairs[1][1])} if len(pairs) == 2 else {}


def _address_of(agent: ApiClient, text: str) -> str:
    with suppress(ValueError):
        return str(ip_address(text))
    return agent.ask(LOOKUP, LookupRequest(subject=text)).address


def compare_policies(
    evaluations: Mapping[int, Evaluation], ends: Ends, *, asked: int | None
) -> tuple[Evaluation, list[str]]:
    """Return the evaluation to print, and sentences about the other family if its verdicts differ.

    `asked` is the family of the address that the user typed. A name leads to both addresses, so it gets the answer of
    the family that is more open: "denied" must mean that the client has no way in.
    """
    shown = asked or max((4, 6), key=lambda version: _openness(evaluations[version]))
    other = 6 if shown == 4 else 4
    sentences = []
    for direction in DIRECTIONS:
        decisions = {
            version: evaluation.egress if direction == "egress" else evaluation.ingress
            for version, evaluation in evaluations.items()
        }
        if decisions[4].allowed == decisions[6].allowed:
            continue
        reason = "; ".join(filter(None, (decisions[other].sentence, decisions[other].remedy if other == 6 else "")))
        sentences.append(f"{direction} differs over IPv{other}: {reason}")
    if sentences:
        sentences.insert(0, f"this answer holds only for IPv{shown}, from {ends[shown][0]} to {ends[shown][1]}")
    return evaluations[shown], sentences


def compare_obstacles(ipv4: Sequence[str], ipv6: Sequence[str]) -> list[str]:
    """Return the sentences about the firewalls of both families. Those that hold for only one family name it."""
    sentences = [sentence if sentence in ipv6 else f"over IPv4, {sentence}" for sentence in ipv4]
    sentences += [f"over IPv6, {sentence}" for sentence in ipv6 if sentence not in ipv4]
    if set(ipv4) > set(ipv6) or set(ipv4) < set(ipv6):
        sentences.append(f"that does not stop connections over IPv{6 if set(ipv4) > set(ipv6) else 4}")
    return sentences


def _openness(evaluation: Evaluation) -> int:
    return min((False, None, True).index(decision.allowed) for decision in (evaluation.egress, evaluation.ingress))
