"""Resolves names with the C library until it is stopped: python lookups.py NAME…

It prints the start, the end and any error of each lookup. A lookup does not wait for the previous one, so a stall
cannot hide wrong responses.
"""

import json
import os
import socket
import sys
import time
from itertools import cycle
from threading import Thread

INTERVAL_S = 0.05


def look_up(name):
    began, failure = time.monotonic(), None
    try:
        socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except OSError as error:
        failure = f"{name}: {error.strerror}"
    os.write(sys.stdout.fileno(), f"{json.dumps([began, time.monotonic(), failure])}\n".encode())


if __name__ == "__main__":
    for name in cycle(sys.argv[1:]):
        Thread(target=look_up, args=[name]).start()
        time.sleep(INTERVAL_S)
