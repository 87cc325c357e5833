"""A host with a policy, and datagrams that show whether it ever lets a packet through or loses one."""

import socket
import threading
from contextlib import ExitStack, contextmanager, suppress

from tests.toolkit.lab import wait_until

PORT = 5432
POLICY = "policies: {db: {for: app=db, in: [{from: app=web}]}}"
_SO_RCVBUFFORCE = 33  # asm-generic/socket.h


class PolicyStream:
    """Attaches `db`, `web` and `guest` to a host with a running agent. Only `web` may reach `db`."""

    def __init__(self, host):
        host.apply_policy(POLICY)
        self.db, self.addresses = host.add_container("db")
        self.web, self.guest = (host.add_container(name)[0] for name in ("web", "guest"))

    @contextmanager
    def checked(self, *, may_lose=False):
        """Both clients send during the block. No datagram of `guest` may arrive, and those of `web` must."""
        is_over, arrived, sent = threading.Event(), [], []

        def receive():
            for server in servers:
                with suppress(BlockingIOError):
                    while True:
                        arrived.append(server.recv(100))
            return arrived.count(b"web") >= len(sent) or may_lose

        def send():
            while not is_over.wait(0.002):
                for pod, address, client in clients:
                    with suppress(OSError):
                        client.sendto(pod.name.encode(), (address, PORT))
                    if pod is self.web:
                        sent.append(address)

        with ExitStack() as stack:
            servers = [stack.enter_context(_socket(self.db, address)) for address in self.addresses]
            for server, address in zip(servers, self.addresses, strict=True):
                server.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 1 << 27)
                server.bind((address, PORT))
            pairs = [(pod, address) for pod in (self.web, self.guest) for address in self.addresses]
            clients = [(pod, address, stack.enter_context(_socket(pod, address))) for pod, address in pairs]
            thread = threading.Thread(target=send)
            thread.start()
            try:
                wait_until(lambda: sent, what="the first datagram")
                yield
            finally:
                is_over.set()
                thread.join()
            wait_until(receive, what=f"all {len(sent)} allowed datagrams", seconds=30)
        assert not arrived.count(b"guest"), f"{arrived.count(b'guest')} denied datagrams have arrived"


def _socket(pod, address):
    kind = socket.SOCK_DGRAM | socket.SOCK_NONBLOCK
    return pod.call(lambda: socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, kind))
