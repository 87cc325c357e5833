"""The agent finds the host's listening ports and the other ends of its connections, with or without tcp_diag."""

import errno
import os
import socket
from contextlib import ExitStack
from ipaddress import ip_address, ip_network

import pytest

from weavemesh.linux import tcp_sockets
from weavemesh.linux.netlink.sockets import KernelError, NetlinkSocket

RANGE = ip_network("10.32.0.0/12")
INSIDE, MAPPED, CLOSED = "10.32.0.1", "10.47.255.254", "10.32.0.3"
OUTSIDE, OUTSIDE6 = "10.48.0.1", "fd00::1"


@pytest.fixture
def listeners(machine):
    """Open sockets of all kinds on the loopback interface, and yield the listeners that other machines could reach."""
    for address in (INSIDE, MAPPED, CLOSED, OUTSIDE):
        machine.ip("address", "add", address, "dev", "lo")
    machine.ip("address", "add", OUTSIDE6, "dev", "lo", "nodad")

    def open_sockets():
        def listen(address, port, **options):
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            return stack.enter_context(socket.create_server((address, port), family=family, **options))

        reachable = listen("0.0.0.0", 2201), listen("::", 2202, dualstack_ipv6=True), listen(OUTSIDE6, 2203)
        listen("127.0.0.1", 2204)
        listen("::1", 2205)
        stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)).connect((CLOSED, 2206))
        with socket.create_connection((CLOSED, 2201)):
            reachable[0].accept()[0].close()
        for server in ((INSIDE, 2201), (OUTSIDE, 2201), (f"::ffff:{MAPPED}", 2202), (OUTSIDE6, 2203)):
            stack.enter_context(socket.create_connection(server))
        return {str(os.fstat(server.fileno()).st_ino): server.getsockname()[1] for server in reachable}

    with ExitStack() as stack:
        yield machine.call(open_sockets)


def refuse(*_):
    raise KernelError(errno.ENOENT, "no such protocol")


@pytest.mark.parametrize("kernel", ["with tcp_diag", "reports no sockets", "reports an error"])
def test_listeners_and_established_connections_are_found(machine, listeners, monkeypatch, kernel):
    if kernel == "with tcp_diag":
        monkeypatch.setattr(tcp_sockets, "_from_proc", lambda _: pytest.fail("/proc is slow on a busy host"))
    else:
        monkeypatch.setattr(NetlinkSocket, "dump_raw", refuse if kernel == "reports an error" else lambda *_: [])

    in_range = machine.call(lambda: tcp_sockets.read(remote_in=RANGE))
    assert in_range.listeners == listeners
    assert in_range.remote_addresses == set(map(ip_address, (INSIDE, MAPPED)))
    assert machine.call(tcp_sockets.read).remote_addresses == set(map(ip_address, (INSIDE, MAPPED, OUTSIDE, OUTSIDE6)))


@pytest.mark.usefixtures("listeners")
def test_the_kernel_leaves_out_the_connections_outside_the_range(machine, monkeypatch):
    counts = []
    dump_raw = NetlinkSocket.dump_raw

    def counting(*arguments):
        counts.append(len(messages := dump_raw(*arguments)))
        return messages

    monkeypatch.setattr(NetlinkSocket, "dump_raw", counting)
    machine.call(lambda: tcp_sockets.read(remote_in=RANGE))
    # There are five listeners, and both ends of two connections.
    assert sum(counts) == 5 + 4
