"""Only a pod can use its address: tests with forged sources, with plaintext from outside, and without routes."""

import signal
from contextlib import contextmanager

import pytest

from tests.toolkit.agent import addresses_of, share_secret, start_mesh, undisturbed, wait_until_connected
from tests.toolkit.lab import BIN, running, wait_until
from tests.toolkit.small_kernel import leave_out

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

PORT = 7001
RECEIVE = f"""
import socket
sock = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
sock.bind(("::", {PORT}))
print("listening", flush=True)
while True:
    content, source = sock.recvfrom(100)
    print(content.decode(), source[0].removeprefix("::ffff:"), flush=True)
"""
SEND = f"""
import socket, sys
word, source, destination = sys.argv[1:]
if ":" in source:
    sock = socket.socket(socket.AF_INET6, socket.SOCK_DGRAM)
    sock.setsockopt(socket.IPPROTO_IPV6, 78, 1)  # IPV6_FREEBIND, which takes no right
else:
    sock = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    sock.setsockopt(socket.IPPROTO_IP, 19, 1)  # IP_TRANSPARENT
sock.bind((source, 0))
sock.sendto(word.encode(), (destination, {PORT}))
"""
_SUM = """
def checksum(content):
    total = sum(struct.unpack(f"!{(len(content) + 1) // 2}H", content + bytes(len(content) % 2)))
    while total >> 16:
        total = (total & 0xFFFF) + (total >> 16)
    return struct.pack("!H", ~total & 0xFFFF)
"""
SEND_WITHOUT_LENGTH = f"""
import socket, struct, sys
{_SUM}
word, source, destination = sys.argv[1:]
ends = socket.inet_pton(socket.AF_INET6, source) + socket.inet_pton(socket.AF_INET6, destination)
length = 8 + len(word)
datagram = struct.pack("!HHHH", 4444, {PORT}, 0, 0) + word.encode()
total = checksum(ends + struct.pack("!II", length, socket.IPPROTO_UDP) + datagram)
packet = struct.pack("!IHBB", 6 << 28, length, socket.IPPROTO_UDP, 64) + ends + datagram[:6] + total + datagram[8:]
with socket.socket(socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_RAW) as line:
    line.sendto(packet, (destination, 0))
"""
SEND_FRAGMENTATION_NEEDED = f"""
import socket, struct, sys
{_SUM}
# "Fragmentation needed" about the answer to ping number 99, which one address has sent to the other.
ends = socket.inet_aton(sys.argv[1]) + socket.inet_aton(sys.argv[2])
head = struct.pack("!BBHHHBBH", 0x45, 0, 1400, 1, 0x4000, 64, socket.IPPROTO_ICMP, 0) + ends
quoted = head[:10] + checksum(head) + head[12:] + struct.pack("!BBHHH", 0, 0, 0, 99, 1)
error = struct.pack("!BBHHH", 3, 4, 0, 0, 600) + quoted
with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP) as line:
    line.sendto(error[:2] + checksum(error) + error[4:], (sys.argv[1], 0))
"""
UNPRIVILEGED = ("setpriv", "--reuid=65534", "--clear-groups", "--no-new-privs", "--bounding-set=-all")


class Receiver:
    """The datagrams that arrive in one place."""

    def __init__(self, lines):
        self._lines = lines

    def before(self, word):
        """All datagrams before the next one with this word, each as `word source`."""
        received = []
        while not (line := self._lines.readline().strip()).startswith(f"{word} "):
            assert line, "the receiver has ended"
            received.append(line)
        return received


@contextmanager
def listening(place):
    with place.start(str(BIN / "python"), "-c", RECEIVE, stdout=-1) as process, running(process):
        assert process.stdout is not None and process.stdout.readline() == "listening\n"
        yield Receiver(process.stdout)


def send(place, word, source, destination, *prefix):
    """Send a datagram with this source address. The kernel of the sender may refuse it."""
    place.run(*prefix, str(BIN / "python"), "-c", SEND, word, str(source), str(destination), check=False)


class Scene:
    """Two hosts with pods, and a machine in the same network without the secret, which routes the mesh's addresses to
    them.
    """

    def __init__(self, trio):
        self.one, self.other, self.outside = trio
        for number, machine in enumerate(trio, start=1):
            machine.ip("address", "add", f"2001:db8::{number}/64", "dev", "eth0", "nodad")
        start_mesh(self.one, self.other)
        for host in (self.one, self.other):  # switch off Linux' own check of source addresses
            host.run("sh", "-c", "for file in /proc/sys/net/ipv4/conf/*/rp_filter; do echo 0 >$file; done")
        self.pod, self.near, self.far = self.one.add_pod("pod"), self.one.add_pod("near"), self.other.add_pod("far")
        self.outside.ip("route", "add", "10.32.0.0/12", "via", "192.0.2.1")
        self.outside.ip("route", "add", "fd00::/8", "via", "2001:db8::1")


@pytest.fixture(scope="module")
def _scene(module_lab):
    trio = module_lab.lan("one", "two", "three")
    share_secret(*trio)
    return Scene(trio)


@pytest.fixture
def scene(_scene):
    wait_until_connected(_scene.pod, _scene.near, _scene.far)
    return _scene


@pytest.mark.parametrize("left_out", [(), ("fib",)], ids=["with fib", "without fib"])
def test_a_pod_can_send_only_from_its_own_address(trio, tmp_path, left_out):
    leave_out(trio[0], tmp_path, *left_out)
    scene = Scene(trio)
    pod, near, far = scene.pod, scene.near, scene.far
    with (
        listening(far) as received_far,
        listening(near) as received_near,
        listening(scene.outside) as received_outside,
        undisturbed(near, far),
    ):
        for attacker in ((), UNPRIVILEGED):
            send(pod, "forged", near.ipv6, far.ipv6, *attacker)
            send(pod, "forged", far.ipv6, near.ipv6, *attacker)
            send(pod, "forged", "2001:db8:dead::99", "2001:db8::3", *attacker)
            send(pod, "forged", near.ipv4, far.ipv4, *attacker)
            send(pod, "forged", far.ipv4, near.ipv4, *attacker)
            send(pod, "forged", "203.0.113.9", "192.0.2.3", *attacker)
        for received, address in (
            (received_far, far.ipv6),
            (received_near, near.ipv6),
            (received_outside, "2001:db8::3"),
        ):
            send(pod, "honest", pod.ipv6, address)
            assert received.before("honest") == []


def test_outside_packets_are_dropped_unless_the_host_is_exposed(scene):
    pod, far, outside = scene.pod, scene.far, scene.outside
    with listening(pod) as received, listening(scene.one) as received_host, undisturbed(scene.near, far):
        host = addresses_of(scene.one)[0]
        send(outside, "forged", far.ipv4, pod.ipv4)
        send(outside, "forged", far.ipv6, pod.ipv6)
        send(outside, "forged", far.ipv4, host)
        send(outside, "forged", far.ipv4, "192.0.2.1")
        send(outside, "plain", "192.0.2.3", pod.ipv4)
        send(outside, "plain", "2001:db8::3", pod.ipv6)
        send(outside, "plain", "192.0.2.3", host)
        send(far, "honest", far.ipv4, pod.ipv4)
        assert received.before("honest") == []
        send(outside, "ordinary", "192.0.2.3", "192.0.2.1")
        assert received_host.before("ordinary") == []
        scene.one.weavemesh("expose")
        send(outside, "invited", "192.0.2.3", pod.ipv4)
        assert received.before("invited") == []
        scene.one.weavemesh("hide")
        send(outside, "plain", "192.0.2.3", pod.ipv4)
        # Packets after destination NAT are accepted, as Services and host ports need it.
        redirect = f"type nat hook prerouting priority dstnat; udp dport 7777 dnat to {pod.ipv4}:{PORT};"
        scene.one.run("nft", f"table ip service {{ chain prerouting {{ {redirect} }}; }}")
        outside.run(str(BIN / "python"), "-c", SEND.replace(f"{PORT}", "7777"), "service", "192.0.2.3", "192.0.2.1")
        assert received.before("service") == []


def test_packets_that_connection_tracking_cannot_parse_are_dropped(scene):
    with listening(scene.pod) as received:
        program = (str(BIN / "python"), "-c", SEND_WITHOUT_LENGTH)
        for place, source, expected in ((scene.outside, "2001:db8::3", 0), (scene.near, scene.near.ipv6, 1)):
            place.run(*program, "invalid", str(source), str(scene.pod.ipv6))
            send(scene.near, "honest", scene.near.ipv6, scene.pod.ipv6)
            delivered = len(received.before("honest"))
            # Newer kernels do not deliver such a datagram when it arrives in the pod, but count it.
            refused = int(scene.pod.run("grep", "Udp6InErrors", "/proc/net/snmp6").stdout.split()[1])
            assert delivered + refused == expected


def test_forged_icmp_errors_do_not_change_the_mtu(scene):
    pod, far = str(scene.pod.ipv4), str(scene.far.ipv4)
    with running(scene.far.start("ping", "-n", "-i0.2", "-e99", pod)):
        wait_until(lambda: scene.far.answers(pod), what="an answer")
        for _ in range(5):
            scene.outside.run(str(BIN / "python"), "-c", SEND_FRAGMENTATION_NEEDED, pod, far)
            assert "mtu" not in scene.pod.run("ip", "route", "get", far).stdout


@pytest.mark.parametrize("default", [("via", "ROUTER"), ("dev", "eth0")], ids=["over a router", "on the link"])
def test_without_routes_no_packet_leaves_outside_the_tunnel(trio, default):
    scene = Scene(trio)
    one, far = scene.one, scene.far
    for family, router in (("-4", "192.0.2.3"), ("-6", "2001:db8::3")):
        one.ip(family, "route", "add", "default", *(word.replace("ROUTER", router) for word in default))
    for address in (far.ipv4, far.ipv6):  # so it answers ARP requests for them
        scene.outside.ip("address", "add", str(address), "dev", "eth0", *(("nodad",) if address.version == 6 else ()))
    pings = "icmp[icmptype] == icmp-echo or (icmp6 and ip6[40] == 128)"
    capture = scene.outside.start("tcpdump", "--immediate-mode", "-lni", "eth0", pings, stdout=-1, stderr=-1)
    assert capture.stdout is not None and capture.stderr is not None
    with capture, running(capture, stop=signal.SIGINT):
        while "listening on" not in capture.stderr.readline():
            pass
        for address in (far.ipv4, far.ipv6):
            assert scene.pod.answers(str(address))
        for _ in range(3):
            for family in ("-4", "-6"):
                one.ip(family, "route", "flush", "proto", "87")
            for address in (far.ipv4, far.ipv6):
                scene.pod.answers(str(address), seconds=0.2)
                one.run("ping", "-n", "-c1", "-W0.2", str(address), check=False)
        one.run("ping", "-n", "-c1", "192.0.2.3")
        assert "192.0.2.1 > 192.0.2.3" in capture.stdout.readline(), "no packet left before this one"


def test_the_control_port_is_closed_on_mesh_addresses(scene):
    def connects(place, address):
        script = "import socket, sys; socket.create_connection((sys.argv[1], 6783), timeout=3)"
        return place.run(str(BIN / "python"), "-c", script, address, check=False).returncode == 0

    near, far = addresses_of(scene.one), addresses_of(scene.other)
    assert len(near) == len(far) == 2
    for address in (*near, *far, "192.0.2.1", "2001:db8::1"):
        assert not connects(scene.pod, address), address
    for address in far:
        assert not connects(scene.one, address), address
    for address in ("192.0.2.1", "2001:db8::1"):
        assert connects(scene.outside, address), address
