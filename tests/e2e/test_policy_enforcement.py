"""Network policies hold for real packets: from a container's first one, and whatever happens to the agent."""

import json
import socket
import struct
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial

import pytest

from tests.toolkit.agent import kill_agent, start_mesh, wait_until_well
from tests.toolkit.lab import wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

PORT = 5432
SO_RCVBUFFORCE = 33  # asm-generic/socket.h
DATABASE = """
policies:
  database:
    for: app=db
    in: [{from: app=web, ports: [tcp/5432, udp/5432]}]
"""


FAMILIES = {4: socket.AF_INET, 6: socket.AF_INET6}


def container(machine, name):
    """A container with its name as its label `app`, but without digits."""
    pod = machine.add_netns(name)
    attach(pod)
    return pod


def attach(pod):
    """Attach a container as a runtime without Kubernetes does it."""
    labels = [{"key": "app", "value": pod.name.rstrip("0123456789")}]
    answer = pod.cni(
        "ADD", config={"args": {"cni": {"labels": labels}}}, CNI_ARGS=f"IgnoreUnknown=1;K8S_POD_NAME={pod.name}"
    )
    pod.result = json.loads(answer.stdout)


def denied(machine):
    """The number of packets that the policies on a machine have denied."""
    rules = json.loads(machine.nft("-j", "list", "ruleset"))["nftables"]
    return sum(
        part["counter"]["packets"]
        for rule in rules
        if "rule" in rule and rule["rule"]["chain"].startswith("denied-")
        for part in rule["rule"]["expr"]
        if "counter" in part
    )


@contextmanager
def denying(machine):
    """The machine denies a packet that is sent during the block."""
    before = denied(machine)
    yield
    wait_until(lambda: denied(machine) > before, what="a denied packet")


def sending(pod, family=4):
    """A UDP socket in a container."""
    return pod.call(lambda: socket.socket(FAMILIES[family], socket.SOCK_DGRAM))


def receiving(pod, address):
    """A UDP socket of a server, which never waits."""
    found = sending(pod, address.version)
    found.setsockopt(socket.SOL_SOCKET, SO_RCVBUFFORCE, 1 << 24)
    found.bind((str(address), PORT))
    found.setblocking(False)
    return found


def received(server):
    """All datagrams that have arrived."""
    found = []
    with suppress(BlockingIOError):
        while True:
            found.append(server.recv(100))
    return found


def sender(server):
    """Where the next datagram comes from. None if there is none."""
    with suppress(BlockingIOError):
        return server.recvfrom(100)[1]
    return None


def listen(address):
    return socket.create_server((str(address), PORT), family=FAMILIES[address.version])


def connects(client, server, address):
    """Whether a TCP connection to a listening socket is made. False if the server's machine denies a packet."""
    before = denied(server)
    with client.call(lambda: socket.socket(FAMILIES[address.version], socket.SOCK_STREAM)) as connection:
        connection.setblocking(False)
        connection.connect_ex((str(address), PORT))

        def is_connected():
            with suppress(OSError):
                return bool(connection.getpeername())
            return False

        wait_until(lambda: is_connected() or denied(server) > before, what="a verdict")
        return is_connected()


def know_each_other(*machines):
    """Wait until all machines have the labels of all containers."""
    total = sum(len(machine.status()["pods"]) for machine in machines)
    wait_until(
        lambda: all(machine.weavemesh("ps", "--all").stdout.count("app=") == total for machine in machines),
        what="the labels",
    )


@pytest.mark.kernel_smoke
def test_policies_decide_about_connections_between_hosts(pair):
    one, other = pair
    one.weavemesh("up")
    other.weavemesh("up", "192.0.2.1", "--policy", "observe")
    db, guest, web = container(one, "db"), container(one, "guest"), container(other, "web")
    far_guest, far_db = container(other, "guest1"), container(other, "db1")
    for machine in pair:
        machine.apply_policy(DATABASE)
    know_each_other(*pair)
    assert one.status()["policy"].items() >= {"policies": 1, "pods": 1, "enforced": True, "hosts": {}}.items()
    for address in (db.ipv4, db.ipv6):
        with db.call(partial(listen, address)):
            assert connects(web, one, address)
            assert not connects(guest, one, address)
            assert not connects(far_guest, one, address)
    with far_db.call(partial(listen, far_db.ipv4)):
        before = denied(other)
        assert connects(guest, other, far_db.ipv4), "that host only observes"
        assert denied(other) > before
    assert "only observed, nothing is dropped" in other.weavemesh("status").stdout


def test_first_packet_of_a_container_meets_its_policies(pair):
    one, other = pair
    start_mesh(one, other)
    server = container(other, "server")
    wait_until_well(one, other)
    one.apply_policy("policies: {quiet: {for: app=quiet, out: none}}")
    inboxes = [receiving(server, address) for address in (server.ipv4, server.ipv6)]

    def send(pod):
        """Send from before the container has an interface until a hundred packets have left."""
        count = 0
        with sending(pod, 4) as four, sending(pod, 6) as six:
            while count < 100:
                for client, address in ((four, server.ipv4), (six, server.ipv6)):
                    with suppress(OSError):
                        client.sendto(pod.name.encode(), (str(address), PORT))
                        count += 1

    with ThreadPoolExecutor() as threads:
        for name in ("quiet1", "quiet2", "quiet3", "loud"):
            pod = one.add_netns(name)
            sent = threads.submit(send, pod)
            attach(pod)
            sent.result()
    for inbox, version in zip(inboxes, (4, 6), strict=True):
        with sending(pod, version) as client:
            address = server.ipv4 if version == 4 else server.ipv6

            def arrives(client=client, address=address):
                client.sendto(b"loud", (str(address), PORT))
                return set(received(inbox))  # noqa: B023

            assert wait_until(arrives, what="an allowed packet") == {b"loud"}
        inbox.close()


def test_stricter_policy_ends_open_connections(pair):
    one, other = pair
    start_mesh(one, other)
    db, web = container(one, "db"), container(other, "web")
    one.apply_policy(DATABASE)
    know_each_other(*pair)
    with ExitStack() as stack:
        streams, flows = [], []
        for address in (db.ipv4, db.ipv6):
            listener = stack.enter_context(db.call(partial(listen, address)))
            client = web.call(partial(socket.create_connection, (str(address), PORT), 30))
            server, _ = listener.accept()
            streams.append((stack.enter_context(client), stack.enter_context(server)))
            inbox = stack.enter_context(receiving(db, address))
            asking = stack.enter_context(sending(web, address.version))
            asking.sendto(b"question", (str(address), PORT))
            asking.setblocking(False)
            peer = wait_until(partial(sender, inbox), what="the question")
            flows.append((inbox, asking, peer))

        one.apply_policy(DATABASE.replace("app=web", "app=admin"))
        for client, server in streams:
            with denying(one):
                client.send(b"too late")
            server.setblocking(False)
            with pytest.raises(BlockingIOError):
                server.recv(10)
        for inbox, asking, peer in flows:
            with denying(one):
                inbox.sendto(b"answer", peer)  # only the server still sends
            assert received(asking) == []

        one.apply_policy(DATABASE)
        for _, server in streams:
            server.settimeout(60)
            assert server.recv(10) == b"too late", "TCP sends it again"
        for inbox, asking, peer in flows:
            inbox.sendto(b"answer", peer)
            assert wait_until(partial(received, asking), what="an answer") == [b"answer"]


def test_icmp_is_no_way_around_policies(pair):
    one, _ = pair
    one.weavemesh("up")
    db, web, quiet = container(one, "db"), container(one, "web"), container(one, "quiet")
    one.apply_policy(DATABASE + "  quiet: {for: app=quiet, out: none}")
    with receiving(db, db.ipv6) as inbox, sending(web, 6) as client:
        client.sendto(b"question", (str(db.ipv6), PORT))
        port = wait_until(partial(sender, inbox), what="the question")[1]
    one.apply_policy(DATABASE.replace("app=web", "app=admin"))
    answer = struct.pack(
        "!IHBB16s16sHHI", 6 << 28, 8, socket.IPPROTO_UDP, 64, db.ipv6.packed, web.ipv6.packed, PORT, port, 8 << 16
    )
    unreachable, neighbor_solicitation, unknown = 1, 135, 200

    def icmp(sender, receiver, kind, content):
        with sender.call(partial(socket.socket, socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)) as raw:
            raw.sendto(struct.pack("!BBHI", kind, 0, 0, 0) + content, (str(receiver.ipv6), 0))

    for source, target, kind, content in (
        (web, db, unreachable, answer + b"about a connection that has ended"),
        (quiet, web, neighbor_solicitation, b"through a router"),
    ):
        with target.call(partial(socket.socket, socket.AF_INET6, socket.SOCK_RAW, socket.IPPROTO_ICMPV6)) as inbox:
            inbox.settimeout(60)
            icmp(source, target, kind, content)
            icmp(one, target, unknown, b"from the host")
            assert inbox.recv(1000)[8:] == b"from the host"


def test_policies_hold_without_the_agent_and_through_restarts(pair):
    one, other = pair
    start_mesh(one, other)
    db, web, guest = container(one, "db"), container(one, "web"), container(one, "guest")
    far = container(other, "web1")
    one.apply_policy(DATABASE)
    know_each_other(*pair)
    is_over = threading.Event()

    def send(pod, version):
        """Send numbered datagrams until the end."""
        number = 0
        with sending(pod, version) as client:
            while not is_over.is_set():
                with suppress(OSError):  # the interface is down
                    client.sendto(f"{pod.name} {number}".encode(), (str(db.ipv4 if version == 4 else db.ipv6), PORT))
                    number += 1
                time.sleep(0.002)
        return number

    with ThreadPoolExecutor() as threads, receiving(db, db.ipv4) as four, receiving(db, db.ipv6) as six:
        senders = [threads.submit(send, pod, version) for pod in (web, guest) for version in (4, 6)]
        try:
            kill_agent(one)
            assert not one.processes("weavemesh up"), "no agent runs"
            one.weavemesh("up")
            wait_until_well(one)
            one.weavemesh("stop")
            one.ip("link", "set", "eth0", "down")
            one.weavemesh("up")
            assert str(far.ipv4) in one.nft("list", "ruleset"), "it knows the labels of others without asking them"
            for inbox in (four, six):
                arrived = received(inbox)
                assert arrived == [b"web %d" % number for number in range(len(arrived))], "no other packet, and all"
            one.weavemesh("down")
            assert "policy" not in one.nft("list", "ruleset")
            for inbox in (four, six):
                received(inbox)
            one.weavemesh("up")
            for inbox in (four, six):
                arrived = wait_until(partial(received, inbox), what="packets after the containers are connected again")
                assert {one.split()[0] for one in arrived} == {b"web"}
        finally:
            is_over.set()
        assert all(one.result() > 0 for one in senders)
        assert {one.split()[0] for inbox in (four, six) for one in received(inbox)} <= {b"web"}

    one.nft("flush", "ruleset")
    with db.call(partial(listen, db.ipv4)):
        wait_until(lambda: "denied-in" in one.nft("list", "ruleset"), what="the rules")
        assert connects(web, one, db.ipv4)
        assert not connects(guest, one, db.ipv4)
