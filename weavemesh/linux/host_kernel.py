"""The interface through which the agent's services reach the kernel, so that a test can pass a fake instead.

A method belongs here if a service calls it in the tests of `tests.unit.weavemesh.sample_agent`. The WireGuard devices
have their own interface, `mesh.tunnel.apply.Kernel`. Methods that are not coroutines block.
"""

import socket
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import AbstractContextManager
from ipaddress import IPv4Address

from weavemesh.linux import host
from weavemesh.linux.claims import Family
from weavemesh.linux.firewalls import checks
from weavemesh.linux.firewalls.needed_packets import Traffic
from weavemesh.linux.host_view import NetworkReader
from weavemesh.linux.netlink import conntrack, xfrm
from weavemesh.linux.netlink.nflog import PacketLog
from weavemesh.linux.netlink.rtnetlink import RouteSocket
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.nftables.rules import Count, Table
from weavemesh.linux.sysctl import Settings


class HostKernel(NetworkReader):
    """The real kernel, in the calling thread's network namespace. The functions that it calls have the details."""

    # Interfaces, routes and sockets

    def interface_names(self) -> Sequence[tuple[int, str]]:
        return socket.if_nameindex()

    def route_socket(self) -> RouteSocket:
        return RouteSocket()

    def sysctl(self, name: str) -> str | None:
        return Settings().read(name)

    def udp_port_is_taken(self, port: int) -> bool:
        return host.udp_port_is_taken(port)

    # nftables

    def has_nftables(self) -> bool:
        return ruleset.is_available()

    def table_names(self, family: Family = "inet") -> Sequence[str]:
        return ruleset.tables(family)

    async def create_table(self, table: Table) -> None:
        await ruleset.create(table)

    async def apply_table(self, table: Table, before: Table | None = None) -> None:
        await ruleset.apply(table, before)

    async def take_over_table(self, table: Table) -> None:
        await ruleset.take_over(table)

    async def remove_tables(self, *names: str, family: Family = "inet") -> None:
        await ruleset.remove(*names, family=family)

    def named_counters(self, table: str, family: Family) -> Mapping[str, Count]:
        return ruleset.named_counters(table, family)

    def watch_tables(self, name: str | None, changed: Callable[[], None]) -> AbstractContextManager[None]:
        return ruleset.watch(name, changed)

    def check_firewalls(self, traffic: Traffic) -> checks.Findings:
        return checks.find(traffic)

    def send_to_self(self, packet: bytes, destination: IPv4Address) -> None:
        """Send a packet that has its IPv4 header through the loopback interface, without blocking. Raises OSError."""
        with socket.socket(socket.AF_INET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_RAW) as raw:
            raw.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
            raw.sendto(packet, (str(destination), 0))

    def open_packet_log(self, group: int) -> PacketLog:
        return PacketLog(group)

    # Connection tracking

    def clear_marks(self, mask: int, flag: int) -> None:
        conntrack.clear_marks(mask, flag)

    def delete_connections(self, wanted: Callable[[conntrack.Connection], bool]) -> int:
        return conntrack.delete(wanted)

    # The IPsec policy database

    def lacks_xfrm(self) -> bool:
        return xfrm.is_unsupported()

    def xfrm_blocks(self) -> set[xfrm.Block]:
        return xfrm.blocks()

    def change_xfrm_blocks(self, *, add: Collection[xfrm.Block], remove: Collection[xfrm.Block]) -> None:
        xfrm.change(add=add, remove=remove)
