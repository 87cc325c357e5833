"""Programs that attack from machines and pods of the lab. Each ends by itself after a minute or two."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager
from subprocess import PIPE, Popen

from tests.toolkit.lab import Machine, Pod, running


@contextmanager
def at_work(place: Machine | Pod, program: str, *arguments: str) -> Iterator[Popen[str]]:
    """Run one of these programs during the block, which begins after its first line of output."""
    with running(place.start(sys.executable, "-c", program, *arguments, stdout=PIPE)) as process:
        assert process.stdout is not None
        with process.stdout as output:
            assert output.readline(), "the program ended at once"
            yield process


SILENT_CALLS = """
import collections, contextlib, ipaddress, random, socket, sys, time
# Opens so many connections a second and sends nothing. Each has another source address of the network.
# It waits for a slow host to close them: otherwise that host's kernel would drop the connections of all clients.
host, port, network, per_second = sys.argv[1], int(sys.argv[2]), sys.argv[3], int(sys.argv[4])
first, begun, made = int(ipaddress.IPv6Network(network).network_address), time.monotonic(), 0
held = collections.deque()
while True:
    time.sleep(max(0, begun + made / per_second - time.monotonic()))
    if len(held) == 256:
        with held.popleft() as oldest, contextlib.suppress(OSError):
            oldest.setblocking(True)
            oldest.recv(1)
    call = socket.socket(socket.AF_INET6, socket.SOCK_STREAM)
    call.setblocking(False)
    call.setsockopt(socket.IPPROTO_IPV6, 78, 1)  # IPV6_FREEBIND
    call.bind((str(ipaddress.IPv6Address(first + random.getrandbits(64))), 0))
    call.connect_ex((host, port))
    held.append(call)
    made += 1
    if made == per_second:
        print("at work", flush=True)
"""

DISTANT = """
import asyncio, sys
# Forwards connections to a host with a delay of 0.3 s in each direction: no attack, but a distant host.
async def carry(reader, writer):
    loop = asyncio.get_running_loop()
    while content := await reader.read(65536):
        loop.call_later(0.3, writer.write, content)
    loop.call_later(0.3, writer.close)
async def meet(reader, writer):
    there = await asyncio.open_connection(sys.argv[2], 6783)
    await asyncio.gather(carry(reader, there[1]), carry(there[0], writer), return_exceptions=True)
async def serve():
    async with await asyncio.start_server(meet, port=int(sys.argv[1])) as server:
        print("listening", flush=True)
        await server.serve_forever()
asyncio.run(serve())
"""

SILENT_CROWD = """
import resource, socket, sys, time
# Keeps 200 connections open, and replaces each one that is closed.
resource.setrlimit(resource.RLIMIT_NOFILE, (4096, 4096))
until, held = time.monotonic() + 60, []
while time.monotonic() < until:
    for call in held:
        try:
            if call.recv(1, socket.MSG_DONTWAIT) == b"":
                call.close()
        except BlockingIOError:
            pass
        except OSError:
            call.close()
    held = [call for call in held if call.fileno() >= 0]
    while len(held) < 200:
        held.append(socket.create_connection((sys.argv[1], int(sys.argv[2]))))
    print("at work", flush=True)
    time.sleep(0.02)
"""

MANY_FLOWS = """
import socket, sys, time
# Sends one datagram to each port of a host, again and again from new ports.
until, begun = time.monotonic() + 100, False
while time.monotonic() < until:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender:
        for port in range(1, 65536):
            try:
                sender.sendto(b"x", (sys.argv[1], port))
            except OSError:
                pass
            if port % 256 == 0:
                time.sleep(0.001)
    if not begun:
        print("at work", flush=True)
    begun = True
"""

LISTEN = """
import socket
# Prints the connectivity checks that arrive at the relay ports of this host: the port, and the datagram.
print("listening", flush=True)
with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_UDP) as line:
    while True:
        packet = line.recv(2048)
        datagram = packet[(packet[0] & 15) * 4 :]
        port = int.from_bytes(datagram[2:4], "big")
        if port > 26782 and datagram[8:12] == b"WMK1":
            print(port, datagram[8:].hex(), flush=True)
"""

PLAY_BACK = """
import socket, sys, time
# Replays recorded datagrams from this host, and prints the number of answers.
answers = 0
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as player:
    player.settimeout(0.02)
    for line in sys.stdin:
        port, datagram = line.split()
        player.sendto(bytes.fromhex(datagram), (sys.argv[1], int(port)))
        try:
            player.recv(2048)
            answers += 1
        except TimeoutError:
            pass
    player.settimeout(2)
    try:
        while player.recv(2048):
            answers += 1
    except TimeoutError:
        pass
print(answers)
"""
