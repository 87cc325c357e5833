"""Finds out whether this machine is a device of the mesh. A device has no agent, so only its network can tell."""

import socket
from contextlib import suppress
from ipaddress import ip_address, ip_network

from weavemesh.base.host_port import DEFAULT_DNS_DOMAIN, DNS_PORT
from weavemesh.linux import resolv_conf
from weavemesh.operations.status.report import StatusReport


def own_host() -> str | None:
    """Return the full name of the host through which this device joins, which its file has made its resolver."""
    if DEFAULT_DNS_DOMAIN not in resolv_conf.read().search:
        return None
    for server in resolv_conf.upstream_servers():
        with suppress(OSError, UnicodeError):
            if (name := socket.gethostbyaddr(str(server))[0]).endswith(f".{DEFAULT_DNS_DOMAIN}"):
                return name
    return None


def own_address(report: StatusReport) -> str | None:
    """Return this machine's address in the mesh of `report`, or None if it has none. No packet is sent."""
    addresses = [peer.addresses[0] for peer in report.peers if peer.ourselves and peer.addresses]
    with suppress(OSError, ValueError, IndexError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as unused:
        unused.connect((str(ip_address(addresses[0])), DNS_PORT))
        source = ip_address(unused.getsockname()[0])
        return str(source) if source in ip_network(report.ipam.range) else None
    return None
