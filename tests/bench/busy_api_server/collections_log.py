"""Runs a `weavemesh` command, and logs how long each of Python's garbage collections stops it.

    python -P collections_log.py LOG ARGUMENT...

Each line has a collection's generation and its CPU time in seconds. SIGUSR2 forces a full collection. This file runs
as a script, so that the product can come from any checkout.
"""

import gc
import os
import signal
import sys
import time


def log_collections(path):
    log, began = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o600), 0.0

    def note(phase, details):
        nonlocal began
        if phase == "start":
            began = time.thread_time()
        else:
            os.write(log, f"{details['generation']} {time.thread_time() - began}\n".encode())

    gc.callbacks.append(note)
    signal.signal(signal.SIGUSR2, lambda *_: gc.collect())


if __name__ == "__main__":
    log_collections(sys.argv.pop(1))
    from weavemesh.cli.main import main

    sys.exit(main())
