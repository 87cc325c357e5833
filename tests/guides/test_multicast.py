"""The guide about multicast, with real programs."""

import re
import select
import socket
import subprocess
from contextlib import ExitStack

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import connect, wait_for_name
from tests.guides.terminal import Terminal
from tests.toolkit.lab import PROJECT, running, wait_until
from tests.toolkit.login import HOME
from tests.toolkit.multicast import Member, wait_until_served
from tests.toolkit.pages import blocks
from tests.toolkit.skips import require

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

PAGE = "docs/guides/multicast.md"
SYSTEM_PYTHON = "/usr/bin/python3"


def add(guide, host, name):
    pod, _ = host.add_container(name)
    guide.others.append(pod)
    return pod


def frames(host, file):
    """The checksum of each picture."""
    listed = host.run("ffmpeg", "-i", f"{HOME}/{file}", "-f", "framemd5", "-").stdout
    return [line.split()[-1] for line in listed.splitlines() if not line.startswith("#")]


@follows("docs/guides/multicast.md", "A video feed")
def test_a_video_arrives_whole_on_three_hosts(guide, hosts):
    require("ffmpeg")
    first, *others = hosts.values()
    connect(first, *others)
    first.run("ffmpeg", "-f", "lavfi", "-i", "testsrc=duration=1", "-c:v", "mpeg2video", f"{HOME}/film.mp4")
    film = frames(first, "film.mp4")
    assert len(set(film)) == 25
    add(guide, first, "camera")
    screens = [add(guide, others[0], "screen"), *(host.add_container("more")[0] for host in others[1:])]
    receive = blocks(PAGE, "A video feed")[0].commands()[1].line
    with guide.running("film.mp4"), ExitStack() as stack:
        terminals = [stack.enter_context(Terminal(screen, receive)) for screen in screens[1:]]
        guide.run("clip.ts")
        assert [terminal.wait() for terminal in terminals] == [0, 0]
    for host in others:
        assert " ".join(film) in " ".join(frames(host, "clip.ts")), host.name


@follows("docs/guides/multicast.md", "ROS 2")
def test_participants_of_dds_find_each_other(guide, mesh):
    require("ddsperf")
    host1, host2 = mesh
    add(guide, host1, "robot")
    add(guide, host2, "desk")
    two = host2.add_netns("two")
    two.run("ip", "link", "add", "eth0", "up", "type", "veth", "peer", "name", "eth1")
    two.run("sh", "-ec", "ip link set eth1 up; ip address add 172.31.0.2/24 dev eth0")
    host2.weavemesh("attach", "two")
    (setting,) = re.findall("`(<General>.*)`", (PROJECT / PAGE).read_text())
    with guide.running("pong"):
        wait_until(lambda: "robot" in host2.weavemesh("status", "multicast", check=False).stdout, what="the join")
        with guide.running("ping") as terminal:
            terminal.wait_for(" mean ")
        with Terminal(two, f"CYCLONEDDS_URI='{setting}' ddsperf ping 1Hz") as terminal:
            terminal.wait_for(" mean ")


@follows("docs/guides/multicast.md", "mDNS")
def test_zeroconf_finds_a_service_on_another_host(guide, mesh):
    if subprocess.run([SYSTEM_PYTHON, "-c", "import zeroconf"], capture_output=True, check=False).returncode:
        pytest.skip("needs the package python3-zeroconf: see CONTRIBUTING.md")
    host1, host2 = mesh
    (printer, (address, _)), (desk, _) = host1.add_container("printer"), host2.add_container("desk")
    offer = guide.file()
    host2.write_file(f"{HOME}/find.py", guide.file())
    with (
        running(printer.start(SYSTEM_PYTHON, "-c", offer, address)),
        Terminal(desk, f"{SYSTEM_PYTHON} find.py") as found,
    ):
        found.wait_for(f"office._ipp._tcp.local. ['{address}']")


@follows("docs/guides/multicast.md", "Network policies")
def test_the_rule_allows_answers_to_a_search(guide, mesh):
    host1, host2 = mesh
    (player, _), (speaker, _) = host1.add_container("player"), host2.add_container("speaker")
    wait_for_name(host1, "speaker")
    host1.write_file("/run/closed.yaml", "policies: {closed: {for: any, in: none}}")
    host1.write_file("/run/answers.yaml", guide.file())
    host1.weavemesh("policy", "apply", "/run/closed.yaml")
    asker = player.call(lambda: socket.socket(socket.AF_INET, socket.SOCK_DGRAM))
    with asker, Member(speaker, "239.255.255.250", 1900) as device:

        def is_answered():
            asker.sendto(b"M-SEARCH", (device.group, device.port))
            if select.select([device.socket], [], [], 0.2)[0]:
                device.socket.sendto(b"200 OK", device.socket.recvfrom(99)[1])
            return bool(select.select([asker], [], [], 0.2)[0])

        with Terminal(host1, "weavemesh policy watch") as denials:
            wait_until(lambda: is_answered() or "denied:" in denials.printed, what="the fate of an answer")
        assert not is_answered()
        host1.weavemesh("policy", "apply", "/run/answers.yaml")
        wait_until(is_answered, what="an answer")


@follows("docs/guides/multicast.md", "If packets do not arrive")
def test_status_and_why(guide, mesh):
    host1, host2 = mesh
    with Member(add(guide, host2, "screen"), "239.1.1.1") as member:
        wait_until_served(add(guide, host1, "camera"), member)
        wait_for_name(host1, "screen")
        guide.repeat("status", varying=[r"(?<= )\d+(?= 0 )"])
        guide.repeat("why")
