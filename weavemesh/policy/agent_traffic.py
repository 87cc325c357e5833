"""Defines the traffic of the agents themselves, which no policy for hosts restricts. This module does no I/O.

The evaluator and the compiler both read `RULES`. They also let DNS queries and the pings of other hosts pass, which a
rule cannot express.
"""

from typing import Final

from weavemesh.base.host_port import CONTROL_PORT, DEVICES_PORT, MIRROR_PORT, PROBE_PORT, RELAY_PORTS
from weavemesh.linux.firewalls.iptables import MULTICAST_PORT
from weavemesh.policy.model import Hosts, PortRange, Rule

RULES: Final = (
    # A new host sends probes before it has published its address. The services behind these ports check each sender.
    Rule(
        ports=(
            PortRange("tcp", CONTROL_PORT, CONTROL_PORT),
            *(PortRange("udp", port, port) for port in (CONTROL_PORT, PROBE_PORT, MULTICAST_PORT, DEVICES_PORT)),
            PortRange("udp", RELAY_PORTS[0], RELAY_PORTS[-1]),
        )
    ),
    Rule(peers=(Hosts(),), ports=(PortRange("udp", MIRROR_PORT, MIRROR_PORT),)),
)
