"""Finds the ports of other engines' containers that Docker's policy for the chain FORWARD closes to outsiders."""

import re
from collections.abc import Iterable, Iterator, Sequence
from ipaddress import ip_address
from typing import Final

from weavemesh.base.formatting import abridged
from weavemesh.linux.firewalls import checks, iptables
from weavemesh.mesh.directory.model import Entry, PublishedPort

_ACCEPTS: Final = re.compile(r"-A (FORWARD|DOCKER-USER) .*(--dport|--ctorigdstport|--ctstate \S*DNAT).* -j ACCEPT")
_PROTOCOL: Final = re.compile(r" -p (\w+)")
_PORTS: Final = re.compile(r" --(dports?|ctorigdstport) (\S+)")


def notes(pods: Iterable[Entry]) -> list[str]:
    """Return a note for each address family with such ports. This blocks, and raises UserError or OSError."""
    ports = [
        port
        for pod in pods
        if pod.description and not pod.description.engine_forwards_ports
        for port in pod.description.published
        if not (port.passes_firewall or ip_address(port.host_address).is_loopback)
    ]
    tables = checks.iptables_rules() if ports else {}
    return [note for (version, _), rules in tables.items() for note in notes_for(ports, version, rules)]


def notes_for(ports: Iterable[PublishedPort], version: iptables.Version, rules: Sequence[str]) -> Iterator[str]:
    """Yield the note for one table `filter`, given the output of `iptables -S`."""
    # Whoever runs ufw expects closed ports, and opens them there.
    if not {"-P FORWARD DROP", "-N DOCKER-USER"} <= {*rules} or any(map(_is_ufws, rules)):
        return
    accepting = list(filter(_ACCEPTS.match, rules))
    own = (port for port in ports if ip_address(port.host_address).version == version)
    if closed := [port for port in own if not any(_opens(rule, port) for rule in accepting)]:
        names = [f"{_range(port.host_port, port.count, '-')}/{port.protocol}" for port in closed]
        program = "iptables" if version == 4 else "ip6tables"
        first = closed[0]
        match = f"-m conntrack --ctstate DNAT --ctorigdstport {_range(first.host_port, first.count, ':')}"
        yield (
            f"Docker's firewall keeps outsiders from the published port{'s' * (len(names) > 1)} "
            f"{abridged(names, at_most=5)}; to open {names[0]}, run "
            f"`{program} -I DOCKER-USER -p {first.protocol} {match} -j ACCEPT`, also at each boot"
        )


def _is_ufws(rule: str) -> bool:
    """ufw leaves its jumps in place when it is disabled, but empties its chains."""
    return rule.startswith(("-A ufw-before-forward ", "-A ufw6-before-forward "))


def _opens(rule: str, port: PublishedPort) -> bool:
    protocol, ports = _PROTOCOL.search(rule), _PORTS.search(rule)
    if protocol and protocol[1] != port.protocol:
        return False
    if not ports:
        return True
    number = port.host_port if ports[1] == "ctorigdstport" else port.port
    bounds = (part.split(":") for part in ports[2].split(","))
    return any(int(ends[0]) <= number <= int(ends[-1]) for ends in bounds)


def _range(first: int, count: int, separator: str) -> str:
    return f"{first}{separator}{first + count - 1}" if count > 1 else str(first)
