"""Tests that the agent stops waiting for the wireguard-go pod once that pod has exited."""

import asyncio
import fcntl
import os

import pytest

from weavemesh.linux.wireguard import userspace
from weavemesh.linux.wireguard.device import DeviceError


async def test_the_agent_starts_the_program_when_the_pod_ends(tmp_path, monkeypatch):
    monkeypatch.setattr(userspace, "SOCKET_DIR", tmp_path)
    monkeypatch.setattr(userspace, "PROGRAM", "false")
    lock = os.open(tmp_path, os.O_RDONLY)
    fcntl.flock(lock, fcntl.LOCK_EX)
    asyncio.get_running_loop().call_soon(os.close, lock)
    with pytest.raises(DeviceError, match="false did not start"):
        await userspace.Userspace("wm0", held=True).create()
