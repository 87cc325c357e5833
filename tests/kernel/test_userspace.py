"""wireguard-go outlives the agent, is used again by the next one, and is started again after it was killed."""

import os
import shutil
import signal
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.toolkit.lab import wait_until
from tests.toolkit.pings import every_ping_answered
from weavemesh.agent.cleanup import remove_everything
from weavemesh.base.errors import UserError
from weavemesh.linux.wireguard.device import DeviceError
from weavemesh.linux.wireguard.userspace import SOCKET_DIR, Userspace
from weavemesh.mesh.tunnel.apply import Kernel

pytestmark = [pytest.mark.root, pytest.mark.parametrize("datapath", ["userspace"], indirect=True)]


def processes(host):
    """The running wireguard-go processes of the host's interface."""
    found = []
    for folder in Path("/proc").iterdir():
        try:
            if folder.name.isdigit() and (folder / "cmdline").read_bytes().split(b"\0")[1:2] == [
                host.interface.encode()
            ]:
                found.append(int(folder.name))
        except OSError:
            continue  # it ended meanwhile
    return found


def is_stopped(pid):
    """After SIGSTOP, the other threads continue until one of them has handled it."""
    return all("State:\tT" in status.read_text() for status in Path(f"/proc/{pid}/task").glob("*/status"))


def socket_path(host):
    return SOCKET_DIR / f"{host.interface}.sock"


def test_the_process_has_its_own_session_and_no_secrets_or_pipes(ends):
    one, two = ends
    os.environ["WEAVEMESH_SECRET"] = "not for others"
    try:
        one.join(two)
    finally:
        del os.environ["WEAVEMESH_SECRET"]
    (pid,) = processes(one)
    assert os.getsid(pid) != os.getsid(0)
    assert b"WEAVEMESH_SECRET" not in Path(f"/proc/{pid}/environ").read_bytes()
    assert one.private_key.text().encode() not in Path(f"/proc/{pid}/cmdline").read_bytes()
    assert {os.readlink(f"/proc/{pid}/fd/{number}") for number in range(3)} == {"/dev/null"}


def test_the_process_outlives_a_killed_agent_and_is_used_again(ends):
    one, two = ends
    two.join(one)
    program = (
        "import asyncio, signal, os, sys\n"
        "from weavemesh.linux.wireguard.userspace import Userspace\n"
        "async def main():\n"
        "    await Userspace(sys.argv[1]).create()\n"
        "    os.kill(os.getpid(), signal.SIGKILL)\n"
        "asyncio.run(main())\n"
    )
    agent = subprocess.run(["nsenter", f"--net={one.netns}", sys.executable, "-c", program, one.interface], check=False)
    assert agent.returncode == -signal.SIGKILL
    before = processes(one)
    assert len(before) == 1
    one.join(two)
    assert processes(one) == before
    assert one.answers("10.34.0.1")


def test_a_killed_process_is_started_again_by_the_next_apply(ends):
    one, two = ends
    desired = one.join(two)
    two.join(one)
    assert one.answers("10.34.0.1")
    (pid,) = processes(one)
    os.kill(pid, signal.SIGKILL)
    wait_until(
        lambda: one.run("ip", "link", "show", one.interface, check=False).returncode != 0, what="the device to go"
    )
    assert socket_path(one).is_socket()  # the killed process has left it
    report = one.apply(desired)
    assert not report.problems
    assert processes(one) != [pid]
    assert one.answers("10.34.0.1")


def test_a_device_without_its_socket_is_created_again(ends):
    one, two = ends
    desired = one.join(two)
    two.join(one)
    socket_path(one).unlink()
    assert not one.apply(desired).problems
    wait_until(lambda: len(processes(one)) == 1, what="the former process to end")
    assert one.answers("10.34.0.1")


def test_the_socket_of_another_namespace_is_left_alone(ends):
    one, two = ends
    one.join(two)
    two.interface = one.interface
    before = one.run("ip", "address", "show", one.interface).stdout
    with pytest.raises(UserError, match="in another network namespace; choose another name with `weavemesh set"):
        two.join(one)
    assert two.call_async(lambda: remove_everything(two.interface)) == []
    assert one.run("ip", "address", "show", one.interface).stdout == before
    two.run("ip", "tuntap", "add", two.interface, "mode", "tun")
    with pytest.raises(UserError, match="in another network namespace"):
        two.join(one)


def test_a_process_that_hangs_is_reported_and_not_replaced(ends, monkeypatch):
    one, two = ends
    desired = one.join(two)
    (pid,) = processes(one)
    monkeypatch.setattr("weavemesh.linux.wireguard.userspace._ANSWER_TIMEOUT_S", 0.2)
    os.kill(pid, signal.SIGSTOP)
    try:
        wait_until(lambda: is_stopped(pid), what="all threads to stop")
        report = one.apply(desired)
    finally:
        os.kill(pid, signal.SIGCONT)
    assert report.actions == ()
    (problem,) = report.problems
    assert problem.code == "tunnel-device-failed" and f"does not answer on {socket_path(one)}" in problem.sentence
    assert processes(one) == [pid]


def test_a_failed_start_is_reported_with_the_reason(ends, tmp_path):
    one, two = ends
    program = tmp_path / "wireguard-go"
    program.write_text("#!/bin/sh\necho 'no tun for you' >&2\nexit 1\n")
    program.chmod(0o755)
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
        report = one.apply(one.plan({two: "10.34.0.0/24"}))
    (problem,) = report.problems
    assert problem.code == "tunnel-device-failed" and "no tun for you" in problem.sentence


def test_a_process_that_always_starts_too_slowly_gets_more_time(ends, tmp_path, monkeypatch):
    one, two = ends
    two.join(one)
    program = tmp_path / "wireguard-go"
    program.write_text(f'#!/bin/sh\nsleep 0.5 >/dev/null 2>&1\nexec {shutil.which("wireguard-go")} "$@"\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr("weavemesh.linux.wireguard.userspace._START_TIMEOUT_S", 0.1)
    desired = one.plan({two: "10.34.0.0/24"})

    async def apply_until_it_works():
        kernel = await Kernel.open(interface=one.interface, datapath="userspace")
        codes = []
        while len(codes) < 12 and (problems := (await kernel.apply(desired)).problems):
            codes.append(problems[0].code)
        await kernel.close()
        return codes

    codes = one.call_async(apply_until_it_works)
    assert set(codes) == {"tunnel-device-failed"} and len(codes) < 12
    assert one.answers("10.34.0.1")


def test_without_any_wireguard_the_remedy_is_reported(ends, tmp_path):
    one, _ = ends
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PATH", str(tmp_path))
        with pytest.raises(UserError, match=r"wireguard-go is not in PATH; .* install wireguard-go"):
            one.call_async(lambda: _open(one))


async def _open(one):
    kernel = await Kernel.open(interface=one.interface, datapath="userspace")
    await kernel.close()


def test_without_a_process_there_is_no_wait(ends):
    one, _ = ends

    async def wait():
        return await Userspace(one.interface).wait_until_gone()

    assert one.call_async(wait) is False


def test_a_restart_of_the_agent_loses_no_packet(ends):
    one, two = ends
    one.join(two)
    two.join(one)
    assert one.answers("10.34.0.1")
    before = processes(one)
    with every_ping_answered(one, "10.34.0.1"):
        for _ in range(10):
            one.join(two)
    assert processes(one) == before


def test_the_reason_of_a_refusal_is_reported(ends):
    one, two = ends
    one.join(two)
    with one.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as other_program:
        other_program.bind(("0.0.0.0", 7000))
        with pytest.raises(DeviceError, match="port is taken by another process"):
            one.call_async(lambda: Userspace(one.interface).configure(private_key=None, listen_port=7000))
