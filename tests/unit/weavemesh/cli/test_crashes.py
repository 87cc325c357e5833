"""Threads can decode a new type at the same time, and a crash in native code leaves a traceback."""

import signal
import subprocess
import sys

RACE = """
import msgspec, threading

def decode():
    print(msgspec.json.decode(b'{"inner": {"number": 1}}', type=Outer).inner.number)

def interrupt():
    # msgspec evaluates this annotation when it has analysed only a part of Outer.
    if threading.current_thread() is threading.main_thread():
        thread = threading.Thread(target=decode)
        thread.start()
        thread.join(60)
    return int

class Inner(msgspec.Struct):
    number: "interrupt()"

class Outer(msgspec.Struct):
    inner: Inner

decode()
"""
CRASH = """
import resource, signal
from weavemesh.cli.main import main

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
main(["--version"])
signal.raise_signal(signal.SIGSEGV)
"""


def python(program):
    return subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)


def test_a_thread_decodes_a_type_that_another_thread_is_still_analysing():
    done = python(RACE)
    assert (done.returncode, done.stdout.split()) == (0, ["1", "1"])


def test_a_segmentation_fault_prints_a_traceback():
    done = python(CRASH)
    assert done.returncode == -signal.SIGSEGV
    assert "most recent call first" in done.stderr
