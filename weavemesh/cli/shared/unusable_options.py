"""Finds options that are well-formed but cannot work: ports that weavemesh uses itself, and unreachable addresses.

A host that has stored such a value must still be able to start. `weavemesh up` therefore rejects only new values, and
warns about stored ones.
"""

import socket
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Address
from typing import Final

from msgspec.structs import replace

from weavemesh.base.errors import UserError
from weavemesh.base.host_port import DEVICES_PORT, RELAY_PORTS
from weavemesh.base.types import Endpoint
from weavemesh.cli.shared.targets import unreachable
from weavemesh.config import first_join
from weavemesh.config.agent_config import AgentConfig
from weavemesh.config.last_start import LastStart, last_options
from weavemesh.config.options import Options
from weavemesh.config.resolution import Source, Sources
from weavemesh.config.start_checks import MeshRanges, PlannedStart
from weavemesh.linux.firewalls.iptables import MULTICAST_PORT
from weavemesh.operations.mirror.devices import VXLAN_PORT

_OWN_PORTS: Final = {MULTICAST_PORT: "multicast", DEVICES_PORT: "devices", VXLAN_PORT: "mirrors"}


def unusable(config: AgentConfig, *, knows_ranges: bool = True) -> Iterator[UserError]:
    """Yield an error for each option that names a port that weavemesh needs itself, or an unreachable address.

    Set `knows_ranges` to False if the mesh's address ranges may still change.
    """
    user = "relaying" if config.relay and config.port in RELAY_PORTS else _OWN_PORTS.get(config.port)
    if user is not None:
        sentence = f"--port: weavemesh needs UDP port {config.port} for {user}"
        yield UserError(sentence, remedy="choose another port", exit_status=2)
    if config.metrics_addr is not None and config.metrics_addr.port == config.port:
        sentence = f"--metrics-addr: weavemesh needs TCP port {config.port} for control links"
        yield UserError(sentence, remedy="choose another port, such as 6782", exit_status=2)
    ranges = config.ranges if knows_ranges else ()
    for target in (*config.targets, *(endpoint.text() for endpoint in config.advertise)):
        if error := unreachable(target, ranges=ranges, domain=config.dns_domain):
            yield error


def is_range_certain(start: PlannedStart) -> bool:
    """Return False if a new host has only the default range, and shares a network in that range with a target.

    That target's mesh probably has another range, which the agent learns from it.
    """
    if start.resolved.source("ipalloc_range") is not Source.DEFAULT or MeshRanges.stored(start.state_dir):
        return True
    default = start.partial_config.ipalloc_range
    for target in start.partial_config.targets:
        with suppress(OSError, ValueError), socket.socket(type=socket.SOCK_DGRAM) as probe:
            if (endpoint := Endpoint.parse(target)).address in default:
                # Connecting a UDP socket only chooses the source address, and sends no packet.
                probe.connect((str(endpoint.address), endpoint.port))
                if IPv4Address(probe.getsockname()[0]) in default:
                    return False
    return True


def refuse_new(start: PlannedStart, *, before: Sources, knows_ranges: bool) -> None:
    """Raise UserError if a newly given option names a port that weavemesh needs itself, or an unreachable address.

    Values that the host has `before` this command, or with which a member last ran, are tolerated.
    """

    def errors(sources: Sources) -> list[UserError]:
        return list(unusable(start.with_sources(sources).partial_config, knows_ranges=knows_ranges))

    last = Options() if first_join.is_pending(start.state_dir) else last_options(start.state_dir)
    stored = replace(before, last=LastStart(is_new=False).keeping(last))
    tolerated = {error.problem for error in (*errors(Sources(arguments=last)), *errors(stored))}
    for error in errors(start.sources):
        if error.problem not in tolerated:
            raise error
