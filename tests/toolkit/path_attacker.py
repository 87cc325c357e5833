"""An inventor whose hosts also send UDP datagrams to the agent: valid connectivity checks, and floods.

    python -m tests.toolkit.path_attacker ADDRESS

Commands besides those of `tests.toolkit.inventor`:

    fill                request allocations until the relay refuses one, and keep refreshing them
    forge SOURCE        request an allocation at each relay port with this source address, and keep refreshing them
    checks SECONDS      send valid checks as fast as possible
"""

import asyncio
import socket
import sys
import time
from contextlib import suppress
from itertools import cycle, product

from gossip import PeerName
from tests.toolkit.inventor import PORT, Host, Inventor
from weavemesh.base.host_port import RELAY_PORTS
from weavemesh.credentials.identity import wireguard_key_of
from weavemesh.mesh.connectivity.datagrams.check_packet import CheckKey, CheckMessage, decode, sender_of
from weavemesh.mesh.connectivity.relay_server.relay import PAIRS_MAX
from weavemesh.mesh.peers.summary import summary_in

PAUSE_S = 0.006
"""Between two requests. The agent takes that for no flood."""


class PathAttacker(Inventor):
    def __init__(self, address: str) -> None:
        super().__init__()
        self._address = address
        self._answered, self._refused = asyncio.Event(), asyncio.Event()
        self._tasks = asyncio.TaskGroup()

    async def run(self, address: str) -> None:
        async with self._tasks:
            await super().run(address)
            sys.exit()

    async def fill(self) -> None:
        sockets = [self._socket("0.0.0.0", 0) for _ in range(2 * PAIRS_MAX // len(RELAY_PORTS) + 1)]
        self._tasks.create_task(self._request(sockets))
        await self._refused.wait()

    async def forge(self, source: str) -> None:
        plain = self._socket("0.0.0.0", 0)
        while not self._answered.is_set():  # then the agent knows the hosts
            plain.sendto(self._check(self._hosts[-1], None), (self._address, PORT))
            await asyncio.sleep(0.1)
        forged = [self._socket(source, PORT)]
        await self._request(forged, rounds=2)
        self._tasks.create_task(self._request(forged))

    async def checks(self, seconds: str) -> None:
        plain, until = self._socket("0.0.0.0", 0), time.monotonic() + float(seconds)
        checks = [self._check(host, None) for host in self._hosts[:200]]
        while time.monotonic() < until:
            for check in checks * (200 // len(checks)):
                with suppress(OSError):
                    plain.sendto(check, (self._address, PORT))
            await asyncio.sleep(0)

    async def _request(self, sockets: list[socket.socket], *, rounds: int = sys.maxsize) -> None:
        for _ in range(rounds):
            for number, (host, (plain, port)) in enumerate(zip(cycle(self._hosts), product(sockets, RELAY_PORTS))):
                plain.sendto(self._check(host, PeerName(f"nobody{number}")), (self._address, port))
                await asyncio.sleep(PAUSE_S)

    def _socket(self, address: str, port: int) -> socket.socket:
        plain = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        plain.setsockopt(socket.SOL_IP, socket.IP_TRANSPARENT, 1)
        plain.setblocking(False)
        plain.bind((address, port))
        asyncio.get_running_loop().add_reader(plain, self._read, plain)
        return plain

    def _read(self, plain: socket.socket) -> None:
        content = plain.recv(2048)
        if sender_of(content) is not None and not self._refused.is_set():
            self._answered.set()
            if any((answer := decode(content, self._key(host))) and answer.refused for host in self._hosts[:5]):
                self._refused.set()

    def _check(self, host: Host, allocate_for: PeerName | None) -> bytes:
        nonce = next(self._versions)
        check = CheckMessage(sender=host.name, receiver=self._link.peer, nonce=nonce, allocate_for=allocate_for)
        return check.encode(self._key(host))

    def _key(self, host: Host) -> CheckKey:
        summary = None if self._agent is None else summary_in(self._agent.summary)
        assert summary is not None
        theirs = wireguard_key_of(self._link.peer, summary.wireguard_proof)
        assert theirs is not None
        return CheckKey.of(self._secret.preshared_key(host.identity.wireguard_public_key, theirs))


if __name__ == "__main__":
    asyncio.run(PathAttacker(sys.argv[1]).run(sys.argv[1]))
