"""`weavemesh capture` and `weavemesh mirror`: operators see the packets of pods."""

import signal
import subprocess
import time
from contextlib import ExitStack, contextmanager

import dpkt
import pytest

from deploy.demo.capture import Capture, frames_of
from tests.toolkit.agent import bring_up, file_of, kill_agent
from tests.toolkit.lab import BIN, end, running, wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

BODY = "found whole " * 400
"""Larger than a packet."""
_SERVER = """
import socket
with socket.create_server(("::", 80), family=socket.AF_INET6, dualstack_ipv6=True) as server:
    while True:
        with server.accept()[0] as client:
            got = b""
            while not got.endswith(b"whole "):
                got += client.recv(65536)
            client.sendall(b"HTTP/1.1 200 OK\\r\\nContent-Length: 2\\r\\nConnection: close\\r\\n\\r\\nok")
"""


@contextmanager
def http_server(pod):
    """A server in the pod that answers POST requests."""
    with running(pod.start("python3", "-c", _SERVER)):
        wait_until(lambda: ":80 " in pod.run("ss", "-ltn").stdout, what="the server to listen")
        yield


def post(client, address):
    host = f"[{address}]" if ":" in address else address
    answer = client.run("curl", "-sS", "--max-time", "20", "-H", "Expect:", "--data", BODY, f"http://{host}/")
    assert answer.stdout == "ok"


def wait_for_name(machine, name):
    """Wait until a host knows what runs on the other one."""
    wait_until(lambda: name in machine.weavemesh("ps", "--all").stdout, what=f"the name {name}")


def requests_in(file):
    """The HTTP requests to port 80 in a capture, each once, even if segments were captured twice."""
    streams = {}
    for frame in frames_of(file):
        packet = dpkt.ethernet.Ethernet(frame).data
        segment = getattr(packet, "data", None)
        if isinstance(segment, dpkt.tcp.TCP) and segment.dport == 80 and segment.data:
            streams.setdefault((packet.src, segment.sport), {})[segment.seq] = segment.data
    found = []
    for segments in streams.values():
        try:
            found.append(dpkt.http.Request(b"".join(segments[number] for number in sorted(segments))))
        except dpkt.UnpackError:  # not whole yet
            continue
    return found


@contextmanager
def captured(machine, file, *command):
    """A command that writes pcap to a file. The block begins when it captures."""
    log = file.with_suffix(".log")
    with file.open("wb") as packets, log.open("wb") as said:
        process = machine.start(*command, stdout=packets.fileno(), stderr=said.fileno())
    with running(process):
        wait_until(lambda: "listening on" in log.read_text(), what=f"{command} to listen")
        yield process


@pytest.fixture(scope="module")
def one(running_pair):
    running_pair[0].add_pod("idle")
    return running_pair[0]


def test_a_request_is_captured_on_the_host_of_the_pod(running_pair, tmp_path):
    one, other = running_pair
    mine, theirs = one.add_pod("pod1"), other.add_pod("pod1")
    web = one.add_pod("web")
    file = tmp_path / "web.pcap"
    capture = ("env", "WEAVEMESH_NODE_NAME=n1", str(BIN / "weavemesh"), "capture")  # as `kubectl exec` without -i
    with http_server(web), captured(one, file, *capture, "demo/web", "tcp", "port", "80"):
        post(theirs, str(web.ipv4))
        post(mine, str(web.ipv6))
        assert mine.answers(str(web.ipv4))
        wait_until(lambda: len(requests_in(file)) == 2, what="both requests")
    assert {request.body.decode() for request in requests_in(file)} == {BODY}
    assert all(dpkt.ethernet.Ethernet(frame).data.p == 6 for frame in frames_of(file)), "the filter counts"

    wait_for_name(other, "web")
    there = other.weavemesh("capture", "web", "icmp", check=False)
    assert there.returncode == 1
    assert "'web' runs on one; run this there, or over ssh: `weavemesh --on one capture web icmp`" in there.stderr
    unknown = one.weavemesh("capture", "nobody", check=False)
    assert "'nobody' is unknown in the mesh" in unknown.stderr


def test_a_capture_ends_with_its_reader_even_if_no_packet_comes(one):
    capture = one.start(str(BIN / "weavemesh"), "capture", "idle", stdout=subprocess.PIPE, stderr=subprocess.PIPE)
    assert capture.stdout and capture.stderr
    assert "listening on" in capture.stderr.readline()
    capture.stdout.close()
    capture.wait(timeout=30)
    capture.stderr.close()
    wait_until(lambda: not one.processes("capture|tcpdump"), what="the end of all processes")

    killed = one.start(str(BIN / "weavemesh"), "capture", "idle")
    wait_until(lambda: one.processes("^tcpdump"), what="tcpdump")
    end(killed, stop=signal.SIGKILL)
    wait_until(lambda: not one.processes("capture|tcpdump"), what="the end of tcpdump")

    # `kubectl exec -i` only closes the input, and the output stays open.
    capture_in_pod = f"WEAVEMESH_NODE_NAME=n1 {BIN}/weavemesh capture idle >/run/idle.pcap"
    one.run("sh", "-c", f"until [ -s /run/idle.pcap ]; do sleep 0.1; done | {capture_in_pod}")
    wait_until(lambda: not one.processes("capture|tcpdump"), what="the end of all processes")
    assert len(file_of(one, "/run/idle.pcap").read_bytes()) >= 24, "it had begun"


@pytest.mark.parametrize("way", ["ssh", "kubectl exec -i"])
def test_commands_that_follow_something_end_with_their_session(one, way):
    variables = () if way == "ssh" else ("WEAVEMESH_NODE_NAME=n1",)
    with ExitStack() as stack:
        commands = []
        for words in ("capture idle", "ui", "flows --follow", "policy watch"):
            line = one.command("env", *variables, str(BIN / "weavemesh"), *words.split())
            commands.append(
                stack.enter_context(
                    subprocess.Popen(line, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
                )
            )
            stack.callback(commands[-1].kill)

        def are_watching():
            """Each command has a second thread or process for that."""
            threads = one.run("ps", "-eLww", "-o", "args").stdout
            return "tcpdump" in threads and all(
                threads.count(f"weavemesh {name}") > 1 for name in ("ui", "flows", "policy")
            )

        wait_until(are_watching, seconds=60, what="all commands to run")
        for command in commands:
            assert command.stdin and command.stdout
            (command.stdout if way == "ssh" else command.stdin).close()
            command.wait(timeout=60)


@pytest.mark.long
@pytest.mark.parametrize("words", ["capture idle", "flows --follow"])
def test_a_command_that_cannot_notice_the_end_of_kubectl_exec_has_a_time_limit(one, words):
    program = (
        "from weavemesh.cli import main; from weavemesh.cli.shared import reader; reader.UNATTENDED_S = 1; main.main()"
    )
    line = one.command("env", "WEAVEMESH_NODE_NAME=n1", str(BIN / "python"), "-c", program, *words.split())
    done = subprocess.run(line, stdin=subprocess.DEVNULL, capture_output=True, timeout=120, check=False)
    assert b"`kubectl exec -i`" in done.stderr


def test_a_mirrored_request_arrives_whole_and_encrypted(pair, tmp_path):
    one, other = pair
    mine, _ = bring_up(one, other)
    web, collector = one.add_pod("web"), other.add_pod("suricata")
    file = tmp_path / "copies.pcap"
    wait_for_name(one, "suricata")
    said = one.weavemesh("mirror", "web", "--to", "demo/suricata").stdout
    assert said.startswith(f"packets of demo/web are copied to demo/suricata ({collector.ipv4}): VXLAN")
    vni = int(collector.ipv4) & 0xFFFFFF
    collector.run("ip", "link", "add", "copies", "type", "vxlan", "id", str(vni), "dstport", "4789")
    collector.run("ip", "link", "set", "copies", "up")
    dump = "nsenter", "--net=/run/netns/suricata", "tcpdump", "--immediate-mode", "-U", "-Zroot", "-icopies", "-w-"

    with Capture(one, "eth0", tmp_path) as wire, http_server(web), captured(other, file, *dump):
        for address in (web.ipv4, web.ipv6):
            post(mine, str(address))
        wait_until(lambda: len(requests_in(file)) == 2, what="both requests at the collector")
    assert {request.body.decode() for request in requests_in(file)} == {BODY}
    verdict = wire.judge(port=6783, marker=b"found whole")
    assert verdict.is_clean and verdict.wireguard > 0, verdict
    assert "mtu" not in one.ip("-6", "route", "get", str(web.ipv6)), "mirroring does not change the path of the pod"


def udp_packets(pod):
    """The packets that have come for UDP ports of a pod. Nobody listens there."""
    _, received, *_ = pod.run("sh", "-c", "grep ^Udp: /proc/net/snmp | tail -1").stdout.split()[1:]
    return int(received)


@pytest.mark.long
def test_copies_are_never_copied_again(pair):
    one, other = pair
    mine, theirs = bring_up(one, other)
    web, zeek = one.add_pod("web"), other.add_pod("zeek")
    wait_for_name(one, "zeek")
    wait_for_name(other, "web")
    one.weavemesh("mirror", "web", "--to", "zeek")
    other.weavemesh("mirror", "zeek", "--to", "web")
    for client, server, collector in ((mine, web, zeek), (theirs, zeek, web)):
        before = udp_packets(collector)
        assert client.answers(str(server.ipv4))
        wait_until(lambda: udp_packets(collector) >= before + 2, what="copies of a request and its answer")  # noqa: B023

    def is_quiet():
        """Whether nothing is copied for a moment. The hosts also send some multicast reports, which are copied."""
        before = udp_packets(web), udp_packets(zeek)
        time.sleep(0.5)
        return before == (udp_packets(web), udp_packets(zeek))

    wait_until(is_quiet, what="the end of the copies")

    itself = other.weavemesh("mirror", "zeek", "--to", "zeek", check=False).stderr
    assert "demo/zeek cannot get copies of its own packets" in itself
    assert (
        "the collector cannot be this host itself" in one.weavemesh("mirror", "web", "--to", "one", check=False).stderr
    )


@pytest.mark.long
def test_a_mirror_survives_a_restart_and_shows_what_denies_its_copies(pair):
    one, other = pair
    mine, _ = bring_up(one, other)
    web, collector = one.add_pod("web"), other.add_netns("zeek")
    other.weavemesh("attach", "zeek")
    wait_for_name(one, "zeek")
    one.weavemesh("mirror", "web", "--to", "zeek", "--port", "icmp")

    kill_agent(one)
    assert mine.answers(str(web.ipv4))
    wait_until(lambda: udp_packets(collector) == 2, what="copies while no agent runs")
    one.weavemesh("up")
    assert mine.answers(str(web.ipv4))
    wait_until(lambda: udp_packets(collector) == 4, what="copies after the restart")
    assert "Mirror: demo/web is copied to zeek" in one.weavemesh("status", check=False).stdout

    other.apply_policy("policies: {closed: {for: any, in: none}}")
    denied = "network policies deny the copies to zeek: closed restricts connections to zeek"
    wait_until(lambda: denied in one.weavemesh("status", check=False).stdout, what="the policy in the status")

    assert one.weavemesh("mirror", "web", "--stop").stdout == "packets of demo/web are no longer copied\n"
    assert one.weavemesh("mirror").stdout == ""
    assert "wmm" not in one.ip("link")
