"""A function called in another network namespace leaves the caller in its own."""

import os
import socket

import pytest

from weavemesh.linux.netns import call_in

pytestmark = pytest.mark.root


def current_netns():
    return os.readlink("/proc/thread-self/ns/net")


def test_the_function_runs_inside_and_the_caller_stays_outside(host):
    before = current_netns()
    inside = host.call(current_netns)
    assert inside == os.readlink(host.netns)
    assert current_netns() == before != inside
    with host.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as sock:
        sock.bind(("192.0.2.1", 0))


def test_an_exception_of_the_function_is_raised(host):
    with pytest.raises(ZeroDivisionError):
        host.call(lambda: 1 // 0)


def test_a_file_that_is_not_a_namespace_is_an_os_error():
    with open("/dev/null") as file, pytest.raises(OSError, match="Invalid argument"):
        call_in(file.fileno(), current_netns)
