"""Finds out when all pairs of hosts have exchanged a ping through the mesh, at little cost to the hosts."""

import fcntl
import socket
import struct
import time
from contextlib import suppress
from itertools import combinations, product

_SIOCGIFADDR = 0x8915
_ECHO_REQUEST = bytes([8, 0, 0xF7, 0xFF, 0, 0, 0, 0])
ROUND_S = 0.25
PINGS_PER_SECOND = 1000
"""Rounds take longer in a large mesh, so that the pings themselves do not slow it down."""


class PairPings:
    """Has a raw socket on each host. A pair is pinged again and again until it has answered once."""

    def __init__(self, machines, interface="wm0"):
        self._interface = interface
        self._sockets = {machine: machine.call(_open) for machine in machines}
        self._addresses = {}
        self._machines = {}
        self.missing = set()

    def close(self):
        for opened in self._sockets.values():
            opened.close()

    def address_of(self, machine):
        """Return the machine's address in the mesh. Raises OSError if it has none yet."""
        request = struct.pack("40s", self._interface.encode())
        return socket.inet_ntoa(fcntl.ioctl(self._sockets[machine], _SIOCGIFADDR, request)[20:24])

    def expect_all(self, machines, *, and_with=()):
        """Wait for all pairs of these machines, and for each of them with each machine of `and_with`."""
        self.missing = {*combinations(machines, 2), *product(machines, and_with)}

    def send_round(self):
        """Ping the missing pairs whose hosts have addresses, wait for the answers, and return whether none is left."""
        for machine in {machine for pair in self.missing for machine in pair} - self._addresses.keys():
            with suppress(OSError):
                self._addresses[machine] = self.address_of(machine)
                self._machines[self._addresses[machine]] = machine
        sent = 0
        for one, other in self.missing:
            if one in self._addresses and other in self._addresses:
                with suppress(OSError):  # there is no route yet
                    self._sockets[one].sendto(_ECHO_REQUEST, (self._addresses[other], 0))
                    sent += 1
        time.sleep(max(ROUND_S, sent / PINGS_PER_SECOND))
        for machine in {one for one, _ in self.missing}:
            with suppress(BlockingIOError):
                while True:
                    packet, (source, _) = self._sockets[machine].recvfrom(128)
                    if packet[20] == 0:  # an echo reply
                        self.missing.discard((machine, self._machines.get(source)))
        return not self.missing


def _open():
    opened = socket.socket(socket.AF_INET, socket.SOCK_RAW | socket.SOCK_NONBLOCK, socket.IPPROTO_ICMP)
    opened.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 20)
    return opened
