"""A mesh of the last release is upgraded host by host under traffic, and back.

No allowed packet and no state is lost, and no denied packet passes.
"""

import json
import socket
import struct
import subprocess
from collections import defaultdict
from contextlib import ExitStack, contextmanager
from datetime import UTC, datetime
from functools import partial

import pytest

from tests.released import state
from tests.released.messages import differences
from tests.released.record import neighbour
from tests.toolkit.agent import path_of, prepare_for, resolve, share_secret, wait_until_well
from tests.toolkit.lab import CNI_CONFIG, PROJECT, wait_until
from tests.toolkit.mesh_file import anchor_of, apply
from tests.toolkit.office import NETWORK, NETWORK6, PRINTER, PRINTER6, office_behind
from tests.toolkit.pings import Pings, denied
from tests.toolkit.wireguard_go import enlarge_queues
from weavemesh.containers.pods.model import CHECK_NETWORK

pytestmark = [pytest.mark.root, pytest.mark.slow, pytest.mark.timeout(1200)]

OPTIONS = {
    "one": ["--no-relay"],
    "two": ["--no-relay"],
    "three": ["--no-relay"],
    "four": ["--no-relay"],
    "relay": [],
}
"""Those that each start needs."""
ROUTES = f'routes: {{{NETWORK}: [one], "{NETWORK6}": [one]}}\n'
MESH_FILE = f"""{ROUTES}policies:
  vault: {{for: app=vault, in: [{{from: app=tool}}, {{from: "host:relay"}}]}}
  job: {{for: app=job, out: [{{to: [{NETWORK}, "{NETWORK6}"]}}]}}
"""
INTERVAL_S = 0.02
_SO_RCVBUFFORCE = 33
_VXLAN_PORT = 4789


def start(machine, source, *arguments):
    machine.environment["PYTHONPATH"] = str(source)
    machine.weavemesh("up", "--wait=300", *OPTIONS[machine.name], *arguments, timeout_s=330)
    environment = machine.run("cat", f"/proc/{machine.status()['agent']['pid']}/environ").stdout
    assert f"PYTHONPATH={source}" in environment, "the agent has another source"
    enlarge_queues(machine)


def remembered(machine):
    view = state.view(machine)
    del view["files"]
    # Lists must be equal, but an object of a newer release may have more fields.
    return view | {"peer names": sorted(view["peers"]), "idents": sorted(view["pods"])}


def replace_agent(machine, source):
    """As a user does: the files are replaced first, so the command of one release stops the agent of the other."""
    before = remembered(machine)
    machine.environment["PYTHONPATH"] = str(source)
    machine.weavemesh("stop")
    prepare_for(machine, source)
    start(machine, source)
    wait_until_well(machine)
    after = remembered(machine)
    wrong = differences(*((before, after) if source == PROJECT else (after, before)), machine.name)
    assert not wrong, "\n".join(wrong)


def allow_only(machine, client, *, to):
    machine.apply_policy(f"policies: {{{to}: {{for: app={to}, in: [{{from: app={client}}}]}}}}")


def wait_until_all_know(machines, name):
    for machine in machines:
        wait_until(lambda: resolve(machine, name), what=f"{name} on {machine.name}")  # noqa: B023


def sign_name(admin, name, *, known_on):
    """Sign a revision that has one more name, and wait until these hosts apply it."""
    apply(admin, f"{MESH_FILE}names: {{{name}.mesh.internal: {PRINTER}}}\n", "--yes")
    wait_until_all_know(known_on, name)


def visitor_of(lab, host):
    """Return a machine outside the mesh whose router is this host."""
    visitor = lab.machine("visitor")
    lab.wire(host, "lan0=172.21.0.1/24", visitor, "eth0=172.21.0.9/24")
    host.ip("address", "add", "fd21::1/64", "dev", "lan0", "nodad")
    visitor.ip("address", "add", "fd21::9/64", "dev", "eth0", "nodad")
    for router in ("172.21.0.1", "fd21::1"):
        visitor.ip("route", "add", "default", "via", router)
    return visitor


def wait_until_reached(client, addresses):
    for address in addresses:
        wait_until(lambda: client.answers(address, seconds=1), what=f"{client.name} to reach {address}")  # noqa: B023


@contextmanager
def traffic(lab, *flows):
    """Each client pings its addresses during the block, and no ping is lost."""
    with ExitStack() as stack:
        pings = {}
        for client, addresses in flows:
            wait_until_reached(client, addresses)
            for address in addresses:
                pings[client.name, address] = stack.enter_context(Pings(client, address, interval_s=INTERVAL_S))
        for ping in pings.values():
            ping.wait_for_more()
        yield
        for ping in pings.values():
            ping.wait_for_more()
    print(f"{sum(len(ping.answers()) for ping in pings.values())} pings in {len(pings)} flows")  # noqa: T201
    lost = [
        f"time={datetime.fromtimestamp(when, UTC):%FT%T.%f} LOST {count} from {client} to {address}"
        for (client, address), ping in pings.items()
        for when, count in ping.losses()
    ]
    assert not lost, "\n".join([*sorted([*lost, *changes_of_paths(lab)]), *overflows(lab)])


def overflows(lab):
    """The packets that each host's queues have dropped, which no agent is to blame for."""
    counters = "nstat -asz UdpRcvbufErrors | tail -n 1; cat /sys/class/net/wm0/statistics/tx_dropped"
    for machine in lab.machines:
        yield f"{machine.name}: {machine.run('sh', '-c', counters, check=False).stdout.split()}"


def changes_of_paths(lab):
    """From the logs of all agents. Each line begins with its time."""
    for machine in lab.machines:
        for line in machine.run("cat", "/run/weavemesh/agent.log", check=False).stdout.splitlines():
            if "event=agent-st" in line or "via=" in line:
                yield f"{line} on {machine.name}"


@contextmanager
def copied(collector):
    """A list of the IPv4 pings of a mirrored pod that were not copied, filled after the block."""
    numbers, missing = defaultdict(set), []

    def count():
        while True:
            try:
                packet = receiver.recv(2048)[8 + 14 :]  # after the headers of VXLAN and Ethernet
            except BlockingIOError:
                return sum(map(len, numbers.values()))
            if (packet[0], packet[9]) == (0x45, socket.IPPROTO_ICMP):
                kind, ident, number = struct.unpack_from("!B3xHH", packet, 20)
                numbers[packet[12:20], kind, ident].add(number)

    with collector.call(lambda: socket.socket(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)) as receiver:
        receiver.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, 1 << 29)
        receiver.bind(("", _VXLAN_PORT))
        wait_until(count, what="the first copy")
        yield missing
        so_far = count()
        wait_until(lambda: count() > so_far + 100, what="more copies")
    missing += [(flow, number) for flow, seen in numbers.items() for number in {*range(min(seen), max(seen))} - seen]


def add_pod_with(executable, machine, name):
    pod = machine.add_netns(name)
    added = machine.run(str(executable), stdin=json.dumps(CNI_CONFIG), env=pod.cni_variables("ADD"))
    pod.result = json.loads(added.stdout)
    return pod


@pytest.mark.parametrize("old_source", [neighbour()], indirect=True)
def test_a_mesh_is_upgraded_and_downgraded_under_traffic(lab, old_source):
    *machines, relay = lab.lan(*OPTIONS)
    one, two, three, four = machines
    share_secret(*machines, relay)
    old_plugin = old_source / "cni/weavemesh"
    build = ("sh", PROJECT / "deploy/cni/build.sh", old_plugin.parent, old_source / "weavemesh/containers/cni/shim.c")
    subprocess.run(build, check=True)
    three.nft("table inet wm { chain in { type filter hook input priority 0; iif eth0 ip saddr 192.0.2.2 drop; }; }")

    office_behind(lab, one)
    visitor = visitor_of(lab, three)

    start(one, old_source)
    one.weavemesh("admin", "create")
    joining = "192.0.2.1", f"--admin={anchor_of(one)}"
    for machine in (relay, two, three):
        start(machine, old_source, *joining)
    wait_until(lambda: path_of(two, three)[0] == path_of(three, two)[0] == "relay", what="the relay")
    tool, zeek = one.add_container("tool")[0], one.add_container("zeek")[0]
    (db, db_addresses), (web, web_addresses) = two.add_container("db"), three.add_container("web")
    pod = add_pod_with(old_plugin, two, "pod")
    pod_addresses = [str(pod.ipv4), str(pod.ipv6)]
    exposed = json.loads(three.weavemesh("expose", "--json").stdout)["addresses"]
    two.weavemesh("dns", "add", "printer", "192.168.1.9")
    allow_only(two, "web", to="db")
    wait_until_all_know([three], "zeek")
    three.weavemesh("mirror", "web", "--to", "zeek")
    vault_addresses, job = two.add_container("vault")[1], three.add_container("job")[0]
    sign_name(one, "first", known_on=(one, two, three, relay))
    direct, relayed = ((tool, web_addresses), (tool, pod_addresses)), ((web, db_addresses), (pod, exposed))
    signed = (tool, vault_addresses), (relay, vault_addresses)
    outside = (job, [PRINTER, PRINTER6]), (visitor, pod_addresses)
    closed = (pod, vault_addresses), (one, vault_addresses), (visitor, vault_addresses), (job, web_addresses)

    def delete_policies():
        two.weavemesh("policy", "delete", "db")
        apply(one, ROUTES, "--yes")

    with ExitStack() as throughout:
        throughout.enter_context(denied((tool, db_addresses), *closed, allow=delete_policies))
        throughout.enter_context(traffic(lab, *direct, *relayed, *signed, *outside))
        missing_copies = throughout.enter_context(copied(zeek))
        replace_agent(relay, PROJECT)
        wait_until(lambda: relay.status()["router"]["relayed"], what="the relay to hear from both ends")
        replace_agent(two, PROJECT)

        # In the mixed mesh, a new host joins an old one. Labels count in both directions.
        start(four, PROJECT, *joining)
        wait_until_reached(four.add_container("web4", {"app": "web"})[0], db_addresses)
        wait_until_reached(one.add_container("web1", {"app": "web"})[0], db_addresses)
        wait_until_reached(add_pod_with(old_plugin, two, "pod2"), web_addresses)
        wait_until_all_know(machines, "web4")
        wait_until_all_know(machines, "web1")
        wait_until_all_know(machines, "pod2")
        one.weavemesh("check", "two")
        two.weavemesh("check", "one")
        wait_until(
            lambda: not any(CHECK_NETWORK in pod["ident"] for host in (one, two) for pod in host.status()["pods"]),
            what="the removal of the test pods",
        )
        sign_name(one, "signed-by-old", known_on=machines)
        replace_agent(one, PROJECT)
        sign_name(one, "signed-by-new", known_on=machines)
        replace_agent(three, PROJECT)

        # What is made now must survive the way back.
        _, cache_addresses = two.add_container("cache")
        allow_only(two, "tool", to="cache")
        one.weavemesh("expose")
        one.weavemesh("ipam", "allocate", "scanner")
        four.weavemesh("dns", "add", "scanner", "192.168.1.8")
        two.weavemesh("mirror", "cache", "--to", "web4")
        wait_until_all_know(machines, "cache")
        wait_until_all_know(machines, "scanner")
        delete_policy = partial(two.weavemesh, "policy", "delete", "cache")
        with denied((web, cache_addresses), allow=delete_policy), traffic(lab, (tool, cache_addresses[:1])):
            for machine in (three, two, four, one, relay):
                replace_agent(machine, old_source)
        wait_until_reached(three.add_pod("pod3"), pod_addresses)
        for machine in machines:
            assert resolve(machine, "printer") == ["192.168.1.9"]
            assert resolve(machine, "scanner") == ["192.168.1.8"]
        assert resolve(db, "web") == web_addresses[:1]
    # After the check for lost pings, because these have no copies either.
    assert not missing_copies, "\n".join([str(missing_copies), *sorted(changes_of_paths(lab))])
