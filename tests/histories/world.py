"""The machines of a history, and the ends that run on them.

                       desktop    internet (outside)       laptop, phone
the wire, 192.0.2.0/24  ──┴──┬──────────┬──┴────────┬───────────┬───┴──
                           host1      host2       host3      (host4)
                      web, box, shop    db         tool        cache
                             │          └─────┬─────┘
             plain, camera, (neighbor)  office, 172.20.0.0/24

The desktop is a neighbour that uses host1 as its router, and `plain` is a container on Docker's default bridge. Only
host3 is configured to forward packets.
"""

import json
import os
import sys
from contextlib import ExitStack
from functools import partial
from ipaddress import ip_address, ip_network
from pathlib import Path

import yaml

from tests.histories.model import GATEWAYS, PORT, RESOLVER, SIGNED_NAME, End, Host, Model
from tests.toolkit import disks, dns_upstream
from tests.toolkit.agent import addresses_of, file_of
from tests.toolkit.compose import ComposeProject, install_compose
from tests.toolkit.docker import IMAGE, dockerd
from tests.toolkit.lab import end as end_process
from tests.toolkit.lab import wait_until
from tests.toolkit.mesh_file import KEY_FILE, apply, invite
from tests.toolkit.office import PRINTER, PRINTER6, office_behind

PODS = {"host1": "web", "host2": "db", "host3": "tool", "host4": "cache"}
CONTAINERS = ("box", "shop")
"""The Docker containers of host1. The second is a Compose service, which has only IPv4."""
DEVICES = {"laptop": "role=admin", "phone": "role=guest"}
ROUTERS = {4: "192.0.2.254", 6: "2001:db8::254"}
"""The default router of all hosts."""
_NUMBERS = {"host1": 1, "host2": 2, "host3": 3, "host4": 4, "laptop": 5, "phone": 6, "desktop": 7, "internet": 254}
_OUTSIDE = ("203.0.113.10", "2001:db8:ffff::10")
_COMPOSE_FILE = f"""services:
  shop: {{image: {IMAGE}, container_name: shop, command: sleep 100000, stop_signal: SIGKILL, labels: [app=shop]}}
"""


class World:
    """Starts with three hosts that have a pod each, and three Docker containers on host1."""

    def __init__(self, lab):
        self.lab, self.model = lab, Model()
        self.machines, self.ends, self.places = {}, {}, {}
        """`places` has the network namespace of each end."""
        self.docker = None
        self._daemon, self.vpn = ExitStack(), ExitStack()
        self.switch = lab.machine("switch")
        self.switch.ip("link", "add", "br0", "up", "type", "bridge")

    def __enter__(self):
        internet = self.plug("internet")
        for address in _OUTSIDE:
            internet.ip("address", "add", address, "dev", "lo")
        self.add_end(internet, "internet", "outside", _OUTSIDE)
        self.office = office_behind(self.lab)
        # The model assumes that tunnels use the wire. One across the office would end with a stopped gateway's link.
        self.office.nft("table bridge wm { chain lan { type filter hook forward priority 0; udp dport 6783 drop; }; }")
        servers = {self.office: PRINTER, internet: str(RESOLVER)}
        self._resolvers = [place.start(sys.executable, dns_upstream.__file__, ip) for place, ip in servers.items()]
        self.add_end(self.office, "printer", "office", (PRINTER, PRINTER6))
        for name in DEVICES:
            self.plug(name)
        desktop = self.plug("desktop")
        for router in ("192.0.2.1", "2001:db8::1"):
            desktop.ip("route", "add", "default", "via", router)
        self.add_end(desktop, "desktop", "on-link", ("192.0.2.7", "2001:db8::7"))
        first = self.boot("host1")
        self.start_dockerd()
        first.weavemesh("up", "--init")
        ipam = first.status()["ipam"]
        self.ranges = ip_network(ipam["range"]), ip_network(ipam["ipv6_range"])
        for name in GATEWAYS:
            self.join(name)
        self.start_ends("host1")
        self._route_into_mesh(internet, ("192.0.2.1", "2001:db8::1"))
        self._route_into_mesh(self.office, ("172.20.0.2", "fd20::2"))
        return self

    def __exit__(self, *_):
        for resolver in self._resolvers:
            end_process(resolver)
        self.vpn.close()
        self._daemon.close()

    def add_end(self, place, name, kind, addresses, host=None, label=None, container=None):
        self.ends[name] = End(name, kind, tuple(map(ip_address, addresses)), host, label, container)
        self.places[name] = place

    def remove_end(self, name):
        self.ends.pop(name, None)
        self.places.pop(name, None)

    def agent(self, name):
        return self.machines[name].agent

    def state_files(self, name):
        return tuple(sorted(copy.stem for copy in file_of(self.machines[name], disks.STATE).glob("*.copy")))

    def plug(self, name):
        """Connect a new machine to the wire. The switch names its port after the machine."""
        machine, number = self.lab.machine(name, forwarding=name == "host3"), _NUMBERS[name]
        self.machines[name] = machine
        self._wire(machine, "eth0", (f"192.0.2.{number}/24", f"2001:db8::{number}/64"), self.switch)
        return machine

    def boot(self, name):
        """Start a host with an empty disk and no agent."""
        machine = self.plug(name)
        if source := os.environ.get("WM_TEST_SOURCE"):
            machine.environment |= {"PYTHONPATH": str(Path(source).resolve()), "PYTHONSAFEPATH": "1"}
        for router in ROUTERS.values():
            machine.ip("route", "add", "default", "via", router)
        machine.write_file("/etc/resolv.conf", f"nameserver {RESOLVER}\n", mode=0o644)
        disks.mount_small_disks(machine)
        was_exposed = name in self.model.hosts and self.model.hosts[name].is_exposed
        self.model.hosts[name] = Host(has_lan=name in GATEWAYS, is_exposed=was_exposed)
        if name in GATEWAYS:
            self._wire(machine, "lan0", self.lan_addresses(name), self.office)
            self.add_gateway_end(name)
        if name == "host1":
            # With systemd, docker.socket creates this file before the agent or dockerd starts.
            machine.run("touch", "/run/docker.sock")
            self._add_camera(machine)
        return machine

    def _add_camera(self, host):
        """Give the host a second LAN, with a machine that only the host should reach."""
        camera = self.lab.machine("camera")
        self.lab.wire(host, "lan1=10.99.0.1/24", camera, "eth0=10.99.0.9/24")
        camera.ip("route", "add", "default", "via", "10.99.0.1")
        host.ip("address", "add", "fd99::1/64", "dev", "lan1", "nodad")
        camera.ip("address", "add", "fd99::9/64", "dev", "eth0", "nodad")
        camera.ip("route", "add", "default", "via", "fd99::1")
        self.add_end(camera, "camera", "private", ("10.99.0.9", "fd99::9"), host.name)

    def join(self, name):
        machine, first = self.boot(name), self.machines["host1"]
        machine.weavemesh(*invite(first))
        machine.write_file(KEY_FILE, first.run("cat", KEY_FILE).stdout)
        self.start_ends(name)

    def power_off(self, name):
        if self.model.hosts[name].has_vpn:
            self.vpn.close()
        if name == "host1":
            self._daemon.close()
            self.docker = None
        for end in [end for end in self.ends.values() if end.host == name and end.kind != "device"]:
            self.remove_end(end.name)
        self.lab.power_off(self.machines[name])
        for other in (self.switch, self.office):
            other.run("ip", "link", "delete", name, check=False)

    def start_ends(self, name):
        """Start the containers of a host whose agent runs."""
        machine = self.machines[name]
        self.add_end(machine, name, "host", addresses_of(machine), name)
        self.start_pod(name)
        if name == "host1":
            self.start_dockerd()
            self._start_containers()

    def start_pod(self, host):
        pod, addresses = self.machines[host].add_container(PODS[host])
        self.add_end(pod, pod.name, "pod", addresses, host, f"app={pod.name}")

    def remove_container(self, name):
        """Remove a container that was attached by hand."""
        machine = self.machines[self.ends[name].host]
        self.remove_end(name)
        machine.weavemesh("detach", name)
        machine.ip("netns", "delete", name)

    def restart_containers(self, host):
        self.remove_container(PODS[host])
        self.start_pod(host)
        for name in CONTAINERS * (host == "host1"):
            self.machines[host].ip("netns", "delete", name)
            self.docker("restart", "-t0", name)
            self.places[name] = self.docker.namespace(name)
        if host == "host1":
            self.find_containers()

    def start_dockerd(self):
        self.docker = self.docker or self._daemon.enter_context(dockerd(self.machines["host1"]))

    def _start_containers(self):
        self.docker.wait_for_network()
        self.docker.start("box", "--label=app=box")
        self.docker.start("plain", network="bridge")
        on_bridge = self.docker.bridge_address("plain", network="bridge")
        self.add_end(self.docker.namespace("plain"), "plain", "unattached", (on_bridge,), "host1")
        install_compose(self.docker.machine)
        project = ComposeProject(self.docker, "store", {"compose.yaml": _COMPOSE_FILE})
        project.prepare("shop")
        project("up", "--detach")
        self.places |= {name: self.docker.namespace(name) for name in CONTAINERS}
        self.find_containers()

    def find_containers(self):
        """Wait until the Docker containers are connected, and note their current addresses."""
        for name in CONTAINERS:
            in_mesh, on_bridge = wait_until(partial(self._container_addresses, name), what=f"the addresses of {name}")
            self.add_end(self.places[name], name, "docker", in_mesh, "host1", f"app={name}")
            self.add_end(self.places[name], f"{name}-bridge", "private", on_bridge, "host1", container=self.ends[name])

    def _container_addresses(self, name):
        links = json.loads(self.places[name].run("ip", "-j", "address", "show", "scope", "global").stdout)
        held = [ip_address(entry["local"]) for link in links for entry in link["addr_info"] if entry]
        in_mesh = [address for network in self.ranges for address in held if address in network]
        on_bridge = [address for address in held if address not in in_mesh]
        return in_mesh and on_bridge and (in_mesh, on_bridge)

    def wire_addresses(self, name):
        return f"192.0.2.{_NUMBERS[name]}", f"2001:db8::{_NUMBERS[name]}"

    def lan_addresses(self, name):
        return f"172.20.0.{_NUMBERS[name]}/24", f"fd20::{_NUMBERS[name]}/64"

    def add_gateway_end(self, name):
        addresses = [text.partition("/")[0] for text in self.lan_addresses(name)]
        self.add_end(self.machines[name], f"{name}-lan", "gateway", addresses, name)

    def apply(self, mesh_file):
        """Apply a revision on a host that can pass it on."""
        name = next(name for name, host in self.model.hosts.items() if host.is_running and not host.is_cut_off)
        content = {
            "policies": {f"p{number}": _written(policy) for number, policy in enumerate(mesh_file.policies)},
            "routes": {str(network): list(gateways) for network, gateways in mesh_file.routes.items()},
        }
        if mesh_file.has_dns:
            content |= {"resolvers": {"office.lan": [PRINTER]}, "names": {SIGNED_NAME: "db"}}
        result = apply(self.machines[name], yaml.safe_dump(content), "--yes", check=False)
        assert result.returncode == 0 or not self.model.is_healthy, result.stdout + result.stderr
        self.model.mesh_file = mesh_file

    def _wire(self, machine, interface, addresses, bridge):
        # A machine keeps its MAC address over a reboot.
        self.lab.wire(machine, interface, bridge, machine.name)
        machine.ip("link", "set", interface, "address", f"02:00:00:00:01:{_NUMBERS[machine.name]:02x}")
        machine.run("sysctl", "-w", f"net.ipv6.conf.{interface}.keep_addr_on_down=1")
        bridge.ip("link", "set", machine.name, "master", "br0")
        for address in addresses:
            machine.ip("address", "add", address, "dev", interface, *["nodad"] * (":" in address))

    def _route_into_mesh(self, machine, routers):
        """Route only the machine's own probes into the mesh. Replies to a mesh address would hide a missing NAT."""
        for family, network, router in zip(("-4", "-6"), map(str, self.ranges), routers, strict=True):
            machine.ip(family, "route", "add", network, "via", router, "table", "7")
            machine.ip(family, "rule", "add", "dport", str(PORT), "lookup", "7")


def _written(policy):
    """Return a policy in the short form."""
    written = {"for": policy.subject}
    for key, peers_key, peers in (("in", "from", policy.ingress), ("out", "to", policy.egress)):
        ports = {"ports": f"{policy.protocol}/{PORT}"} if policy.protocol else {}
        if peers is not None:
            written[key] = [{peers_key: [str(peer) for peer in peers], **ports}] if peers else "none"
    return written
