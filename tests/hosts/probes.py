"""Tries the checks of a row with real sockets and clients."""

import os
import re
import select
import socket
import subprocess
import threading
import uuid
from contextlib import ExitStack, suppress

from tests.hosts.model import MEMBERS, Flow, Login, Lookup, Multicast, Relayed, Session
from tests.hosts.site import MARKER, PEER_NAME
from tests.toolkit import multicast
from tests.toolkit.lab import end
from weavemesh.operations.status.requests import ALL_FIELDS

_KINDS = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}
_SSH = "ssh -F none -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o ConnectTimeout=5"
_SEND_INTERVAL_S = 0.02


def _socket(place, address, protocol):
    return place.call(lambda: socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, _KINDS[protocol]))


class Shell:
    """An ssh session that runs a shell on the host."""

    def __init__(self, site, client):
        target = f"root@{site.address('host', seen_from=client)}"
        command = site.place(client).command(*_SSH.split(), "-i", str(site.shared / "key"), target, "sh")
        self._process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, bufsize=0
        )
        self._received, self.has_answered = b"", False

    @property
    def has_ended(self):
        return self._process.poll() is not None

    def type(self, line):
        with suppress(BrokenPipeError):
            self._process.stdin.write(f"{line}\n".encode())

    def answers(self, seconds):
        word = uuid.uuid4().hex
        self.type(f"echo {word}")
        while word.encode() not in self._received:
            is_readable = select.select([self._process.stdout], [], [], seconds)[0]
            if not is_readable or not (data := os.read(self._process.stdout.fileno(), 4096)):
                return False
            self._received += data
        self.has_answered = True
        return True

    def close(self):
        end(self._process)
        self._process.stdin.close()
        self._process.stdout.close()


class Probes:
    """Each attempt is short. The caller repeats those that should succeed."""

    def __init__(self, site):
        self._site = site
        self.shells, self._members = {}, {}

    def address(self, flow):
        return flow.at or self._site.address(flow.server, seen_from=flow.client)

    def passes(self, check, *, seconds=1.0):
        match check:
            case Flow():
                with suppress(OSError):
                    return self._exchange(check, seconds)
                return False
            case Login(client):
                shell = Shell(self._site, client)
                try:
                    return shell.answers(5 * seconds)
                finally:
                    shell.close()
            case Session(client):
                return self._session(client).answers(2 * seconds)
            case Lookup(client):
                found = self._site.place(client).run("getent", "ahostsv4", PEER_NAME, check=False).stdout
                return str(self._site.boxes["peer"].ip) in found
            case Multicast():
                return self._is_delivered(check, seconds)
            case Relayed(sender, receiver):
                peers = {peer["nickname"]: peer for peer in self._site.place(sender).agent.ask(ALL_FIELDS)["peers"]}
                path = peers.get(receiver, {})
                return path.get("via") == peers["host"]["name"] and path["transport"] == "udp"
        raise AssertionError(check)

    def close(self):
        while self.shells:
            self.shells.popitem()[1].close()
        while self._members:
            self._members.popitem()[1].leave()

    def _is_delivered(self, check, seconds):
        # The member stays in its group, because a join takes a while to reach the other hosts.
        if check not in self._members:
            self._members[check] = multicast.Member(self._site.place(check.member), check.group)
        datagram = multicast.send(self._site.place(check.sender), check.group)
        return self._members[check].gets(datagram, seconds=seconds)

    def _session(self, client):
        shell = self.shells.get(client)
        # A session that has worked is never replaced.
        if shell and shell.has_ended and not shell.has_answered:
            self.shells.pop(client).close()
        if client not in self.shells:
            self.shells[client] = Shell(self._site, client)
        return self.shells[client]

    def _exchange(self, flow, seconds):
        address = self.address(flow)
        with ExitStack() as stack:
            client, server = (
                stack.enter_context(_socket(self._site.place(name), address, flow.protocol))
                for name in (flow.client, flow.server)
            )
            client.settimeout(seconds)
            server.settimeout(seconds)
            server.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            server.bind(("", flow.port))
            if flow.protocol == "tcp":
                server.listen()
            client.connect((address, server.getsockname()[1]))
            client.send(b"request")
            if flow.protocol == "tcp":
                server = stack.enter_context(server.accept()[0])
                server.settimeout(seconds)
                server.send(server.recv(64))
            else:
                server.sendto(*server.recvfrom(64))
            return client.recv(64) == b"request"


class Watch:
    """Keeps sending datagrams that must not arrive, so that a gap in the middle of a step shows too."""

    def __init__(self, site):
        self._site, self._stack = site, ExitStack()
        self._senders, self._receivers = [], {}
        self._leaked = {}
        self._done, self._thread = threading.Event(), threading.Thread(target=self._keep_sending)
        self._thread.start()

    def add_closed(self, flow, address):
        sender, receiver = (self._open(name, address) for name in (flow.client, flow.server))
        receiver.bind(("", 0))
        self._receivers[flow] = receiver
        self._senders.append((sender, b"closed", (address, receiver.getsockname()[1])))

    def add_secret(self, client, address):
        """Send datagrams that must stay in the tunnel. Some go to port 53, where the host has an exception."""
        self._leaked = self._leaked or self._count_leaks()
        sender = self._open(client, address)
        self._senders += [(sender, MARKER, (address, port)) for port in (53, 4009)]

    def arrived(self):
        """Return the closed flows of which a datagram has arrived since the last call."""
        self._send()
        flows = set()
        for flow, receiver in self._receivers.items():
            with suppress(BlockingIOError):
                while receiver.recv(64):
                    flows.add(flow)
        return flows

    def leaked(self):
        """Return the machines that have seen a secret datagram since the last call."""
        if not self._leaked:
            return []
        self._send()
        before, self._leaked = self._leaked, self._count_leaks()
        return [name for name, count in self._leaked.items() if count > before[name]]

    def close(self):
        self._done.set()
        self._thread.join()
        self._stack.close()

    def _open(self, name, address):
        opened = self._stack.enter_context(_socket(self._site.place(name), address, "udp"))
        opened.setblocking(False)
        return opened

    def _count_leaks(self):
        names = ["router", *(name for name in self._site.boxes if name not in MEMBERS)]
        listed = {name: self._site.machines[name].nft("list table inet wm_leaks") for name in names}
        return {name: int(re.search(r"packets (\d+)", text)[1]) for name, text in listed.items()}

    def _send(self):
        for sender, data, destination in tuple(self._senders):
            with suppress(OSError):
                sender.sendto(data, destination)

    def _keep_sending(self):
        while not self._done.wait(_SEND_INTERVAL_S):
            self._send()
