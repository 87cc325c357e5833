"""Builds the machines of one row: the host, its router, and the boxes around them."""

import subprocess
from ipaddress import ip_address

from tests.hosts.model import FAR, GATEWAY, HOST, LAN, MEMBERS
from tests.toolkit import login
from tests.toolkit.agent import file_of
from tests.toolkit.containerimage import build_root
from tests.toolkit.lab import LabError, Pod

PEER_NAME = "peer.example"
MARKER = b"wmlk"
"""Begins the datagrams that must never be seen outside the tunnel."""

_NEW_MACHINE = """
for name in all default; do
    sysctl -qw net.ipv4.conf.$name.rp_filter=0 net.ipv6.conf.$name.accept_dad=0
done
"""
_COUNT_LEAKS = f"""
nft 'table inet wm_leaks {{ chain in {{
    type filter hook prerouting priority -500; meta l4proto udp @th,64,32 0x{MARKER.hex()} counter; }}; }}'
"""
# Private addresses are translated on their way to the peer, as they are when they leave a VPC.
_ROUTER = f"""
sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
ip link add lan up type bridge mcast_snooping 0
ip address add {GATEWAY}/24 dev lan
ip address add 203.0.113.1/32 dev lo
nft 'table ip wm_nat {{ chain out {{
    type nat hook postrouting priority srcnat; oifname to-peer ip saddr 10.0.0.0/8 snat to 203.0.113.1; }}; }}'
"""
# A redirect would lead a box around the host, which it is meant to try.
_BOX = """
sysctl -qw net.ipv4.conf.all.accept_redirects=0 net.ipv4.conf.default.accept_redirects=0
sysctl -qw net.ipv6.conf.default.accept_redirects=0 net.ipv6.conf.default.accept_ra=0
rm -f /etc/resolv.conf
"""
_INSTALLATION = f"""
rm -rf /etc/sysctl.conf /etc/sysctl.d /etc/docker; mkdir -p /etc/sysctl.d /etc/systemd
install -D -m 600 $SHARED/key.pub {login.HOME}/.ssh/authorized_keys
if [ -e $SHARED/disk.tar ]; then tar -xpf $SHARED/disk.tar -C /; fi
"""
_NETWORK = f"""
ip address add {HOST}/24 dev eth0
ip link set eth0 up
ip route add default via {GATEWAY}
dropbear -s -r $SHARED/host-key
"""
_SAVE_DISK = "cd /; tar -cf $SHARED/disk.tar -T /dev/null $(ls -d etc/weavemesh var/lib/weavemesh* 2>/dev/null)"


class Site:
    def __init__(self, lab, row, shared):
        self.lab, self.row, self.shared = lab, row, shared
        self.boxes, self.machines = row.all_boxes, {}
        links = (box.link for box in self.boxes.values())
        self._interfaces = ["eth0", *(link for link in links if link not in (FAR, LAN, *self.boxes))]
        self.router = self._add_machine("router", _COUNT_LEAKS + _ROUTER)
        self.run(
            self.router, "ssh-keygen -q -t ed25519 -N '' -f $SHARED/key; dropbearkey -t ed25519 -f $SHARED/host-key"
        )
        (shared / "image.tar").write_bytes(build_root())
        self._install_host()
        lab.wire(self.host, "eth0", self.router, "to-host")
        self.router.ip("link", "set", "to-host", "master", "lan")
        for box in self.boxes.values():
            self._add_box(box)
        self.run(self.router, row.router)
        if row.routed:
            self.machines["peer"].ip("route", "add", row.routed, "via", "203.0.113.1", "dev", "eth0", "onlink")

    @property
    def host(self):
        return self.machines["host"]

    def place(self, name):
        """Return the machine with this name, or else the network namespace on the host."""
        return self.machines.get(name) or Pod(self.host, name)

    def address(self, name, *, seen_from):
        if name == "host":
            return (seen_from in self.boxes and self.boxes[seen_from].host_address) or self.row.address
        return self.row.gateway if name == "router" else str(self.boxes[name].ip)

    def run(self, machine, script):
        """Run a script, which may leave daemons behind. Raises LabError if it fails."""
        variables = {"SHARED": str(self.shared), "CGROUP": machine.cgroup}
        # A daemon would keep a pipe open, so the output goes to a file.
        logged = f"exec >/run/script.log 2>&1\n{script}"
        if machine.run("sh", "-ec", logged, env=variables, check=False, timeout_s=600).returncode:
            raise LabError(f"{machine.name}: {script}\n{file_of(machine, '/run/script.log').read_text()}")

    def start_network(self):
        self.run(self.host, _NETWORK + self.row.setup)

    def power_cycle(self):
        """Replace the host with a new machine that has only its interfaces and the files of weavemesh."""
        old = self.host
        self.run(old, _SAVE_DISK)
        self._install_host()
        moves = "".join(f"link set {name} netns {self.host.init_pid}\n" for name in self._interfaces)
        subprocess.run(
            ["nsenter", "-t", str(old.init_pid), "-n", "ip", "-batch", "-"], input=moves, text=True, check=True
        )
        self.lab.power_off(old)

    def own_addresses(self):
        """Return the host's addresses outside the mesh, with those of its gateways and resolvers."""
        script = """
            ip -o address | awk '$2 !~ /^wm/ { sub("/.*", "", $4); print $4 }'
            ip route show table all | grep -v 'dev wm' | grep -o 'via [0-9a-f.:]*' | cut -d' ' -f2
            awk '/^nameserver/ { print $2 }' /etc/resolv.conf
        """
        return set(map(ip_address, self.host.run("sh", "-c", script).stdout.split()))

    def _add_machine(self, name, script):
        machine = self.machines[name] = self.lab.machine(name)
        self.run(machine, _NEW_MACHINE + script)
        return machine

    def _install_host(self):
        host = self._add_machine("host", "")
        login.install({host: "127.0.1.1"}, resolver=str(self.boxes["resolver"].ip))
        self.run(host, _INSTALLATION)
        if self.row.install:
            self.row.install(host)

    def _add_box(self, box):
        # Members see the secret datagrams when they have left the tunnel.
        machine = self._add_machine(box.name, _BOX + ("" if box.name in MEMBERS else _COUNT_LEAKS))
        resolver = self.boxes["resolver"].ip if box.name in MEMBERS else self.address("host", seen_from=box.name)
        machine.write_file("/etc/resolv.conf", f"nameserver {resolver}\n", mode=0o644)
        port, gateway = f"to-{box.name}"[:15], box.gateway
        if box.link in (FAR, LAN):
            self.lab.wire(machine, f"eth0={box.address}", self.router, port)
        elif box.link in self.boxes:
            self.lab.wire(machine, f"eth0={box.address}", self.machines[box.link], port)
            self.run(self.machines[box.link], f"sysctl -qw net.ipv4.ip_forward=1; ip route add {box.ip} dev {port}")
            gateway = str(self.boxes[box.link].ip)
        else:
            self.lab.wire(machine, f"eth0={box.address}", self.host, box.link)
        if box.link == LAN:
            self.router.ip("link", "set", port, "master", "lan")
        elif box.link == FAR:
            self.run(self.router, f"ip address add fe80::1/64 dev {port}; ip route add {box.ip} dev {port}")
            gateway = "203.0.113.1" if box.ip.version == 4 else "fe80::1"
        if gateway:
            machine.ip("route", "add", "default", "via", gateway, "dev", "eth0", "onlink")
        if box.serves_dns:
            record = f"--host-record={PEER_NAME},{self.boxes['peer'].ip}"
            self.run(machine, f"dnsmasq --conf-file=/dev/null --no-resolv --no-hosts --local=/#/ {record}")
