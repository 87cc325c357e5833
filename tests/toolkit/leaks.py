"""Counts the packets that leave a machine in clear text."""

import re
import select
import socket
import threading
from contextlib import ExitStack, contextmanager, suppress

PORT = 4009
COUNTING = (
    "table inet wm_leaks { chain out { type filter hook postrouting priority 500; "
    f'oifname "eth0" udp dport {PORT} counter; }}; }}'
)


def leaked(machine):
    """Return how many test datagrams have left through eth0 since the machine got the rules `COUNTING`."""
    return int(re.search(r"packets (\d+)", machine.nft("list table inet wm_leaks"))[1])


def _socket(place, address):
    kind = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK
    return place.call(lambda: socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind))


def leaves(machine, address):
    """Return whether a datagram to the address leaves in clear text."""
    before = leaked(machine)
    with _socket(machine, address) as sender, suppress(OSError):
        sender.sendto(b"secret", (address, PORT))
    return leaked(machine) > before


@contextmanager
def no_leak(machine, senders, *addresses):
    """The machine or its pods send to the addresses throughout the block, and nothing leaves in clear text."""

    def send():
        while not done.wait(0.002):
            for sender, address in flows:
                with suppress(OSError):
                    sender.sendto(b"secret", (address, PORT))

    before, done, thread = leaked(machine), threading.Event(), threading.Thread(target=send)
    with ExitStack() as stack:
        flows = [(stack.enter_context(_socket(place, address)), address) for place in senders for address in addresses]
        thread.start()
        stack.callback(thread.join)
        stack.callback(done.set)
        yield
    assert not any(leaves(machine, address) for address in addresses)
    assert leaked(machine) == before, f"{leaked(machine) - before} packets have leaked"


def arrives(sender, receiver, address, *, port=7001, via=None):
    """Return whether a datagram reaches the receiver at this address. `via` is another (address, port) to send it to.

    Unlike a ping, this shows a packet whose answer is dropped.
    """
    with _socket(sender, via[0] if via else address) as client, _socket(receiver, address) as server:
        server.bind((address, port))
        for _ in range(3):
            # The sender learns at once that its own rules have dropped the packet.
            with suppress(PermissionError):
                client.sendto(b"wm", via or (address, port))
            if select.select([server], [], [], 0.1)[0]:
                return True
    return False
