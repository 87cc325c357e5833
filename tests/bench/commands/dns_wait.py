"""Measures how long a container's DNS queries wait while the agent works on something else."""

import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from itertools import cycle

import dns.message

from tests.toolkit.lab import Pod
from weavemesh.containers.pods.model import GATEWAY_IPV4

PAUSE_S = 0.005
"""Between a response and the next query."""
TIMEOUT_S = 10


def longest_wait_s(mesh, action):
    """Call `action` while a container looks up the names of the others, and return the longest time to a response."""
    is_over = threading.Event()
    with Pod(mesh.host, "container-0").call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as client:
        client.settimeout(TIMEOUT_S)
        client.connect((str(GATEWAY_IPV4), 53))
        with ThreadPoolExecutor(1) as pool:
            waits_s = pool.submit(_ask_until, client, mesh.size.containers, is_over)
            try:
                action()
            finally:
                is_over.set()
            return max(waits_s.result())


def _ask_until(client, containers, is_over):
    names = (f"container-{number}.mesh.internal" for number in range(containers))
    waits_s = []
    for query in cycle(dns.message.make_query(name, "A").to_wire() for name in names):
        began = time.monotonic()
        client.send(query)
        response = client.recv(512)
        waits_s.append(time.monotonic() - began)
        assert dns.message.from_wire(response).answer, "the name was not found"
        if is_over.wait(PAUSE_S):
            break
    return waits_s
