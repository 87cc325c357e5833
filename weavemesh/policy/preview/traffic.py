"""Cuts all protocols and ports into the ranges that some rules can tell apart. This module does no I/O.

*Traffic* is a set of these ranges, as in `bits`.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Final

from weavemesh.base.host_port import DNS_PORT
from weavemesh.mesh.directory.model import Ports
from weavemesh.policy import agent_traffic
from weavemesh.policy.model import PROTOCOLS, PortRange, Rule
from weavemesh.policy.preview import bits

OTHER: Final = "other"
"""Stands for all protocols without ports."""
_END: Final = 65536
_DNS: Final = (PortRange("tcp", DNS_PORT, DNS_PORT), PortRange("udp", DNS_PORT, DNS_PORT))
_OF_AGENTS: Final = (
    *_DNS,
    *(port for rule in agent_traffic.RULES for port in rule.ports or () if isinstance(port, PortRange)),
)


class PortRanges:
    """The ranges of ports that no rule and no named port divides, and one more item for all other protocols."""

    def __init__(self, rules: Iterable[Rule], named: Iterable[Ports]) -> None:
        written = {port for rule in rules for port in rule.ports or () if isinstance(port, PortRange)}
        spans = {(str(port.protocol), port.first, port.last) for port in (*written, *_OF_AGENTS)}
        spans |= {(port.protocol.lower(), port.number, port.number) for ports in named for port in ports}
        starts = {(str(protocol), 0) for protocol in PROTOCOLS}
        starts |= {(protocol, port) for protocol, first, last in spans for port in (first, last + 1) if port < _END}
        self._starts = sorted(start for start in starts if start[0] in PROTOCOLS)
        self.other = 1 << len(self._starts)
        self.all = 2 * self.other - 1
        self.dns = bits.union(map(self._of_range, _DNS))
        self.of_agents = bits.union(map(self._of_range, _OF_AGENTS))
        """The ports that the evaluator treats specially for hosts and devices."""

    def at(self, protocol: str, port: int) -> int:
        """Return the traffic that includes this port."""
        return 1 << bisect_right(self._starts, (protocol, port)) - 1

    def _of_range(self, ports: PortRange) -> int:
        return 2 * self.at(ports.protocol, ports.last) - self.at(ports.protocol, ports.first)

    def of_rule(self, rule: Rule, named: Ports) -> int:
        """Return the traffic that a rule matches at a server with these named ports."""
        if rule.ports is None:
            return self.all
        traffic = 0
        for port in rule.ports:
            if isinstance(port, PortRange):
                traffic |= self._of_range(port)
                continue
            for protocol, number in ((own.protocol.lower(), own.number) for own in named if own.name == port.name):
                if protocol in PROTOCOLS and port.protocol in (None, protocol):
                    traffic |= self.at(protocol, number)
        return traffic

    def sample(self, traffic: int) -> tuple[str, int | None]:
        """Return one protocol and port of the traffic."""
        return (OTHER, None) if traffic == self.other else self._starts[bits.lowest(traffic)]

    def across_agent_ports(self, traffic: int) -> int:
        """Close the gaps that the agents' own ports leave in a host's traffic. No policy for hosts changes those."""
        return traffic | bits.union(run for run, around in self._agent_runs if traffic & around == around)

    @cached_property
    def _agent_runs(self) -> list[tuple[int, int]]:
        return [(run, (run << 1 | run >> 1) & ~run) for run in _runs(self.of_agents)]

    def texts(self, traffic: int) -> list[str]:
        """Return the traffic in the syntax of `ports`."""
        texts = []
        for protocol in PROTOCOLS:
            whole = self._of_range(PortRange(protocol))
            for run in _runs(traffic & whole):
                first = self._starts[bits.lowest(run)][1]
                last = self._starts[run.bit_length()][1] - 1 if run << 1 & ~run & whole else _END - 1
                texts.append(protocol if run == whole else f"{protocol}/{first}" + f"-{last}" * (last > first))
        return texts + [OTHER] * bool(traffic & self.other)


def _runs(numbers: int) -> Iterator[int]:
    """Yield the longest subsets of consecutive numbers."""
    while numbers:
        rest = numbers & (numbers + (numbers & -numbers))
        yield numbers ^ rest
        numbers = rest
