"""A QEMU machine in a lab, with a capture of everything that it sends.

    guest (192.0.2.2) ── router (192.0.2.254) ── peer (192.0.2.1) ── office

The router forwards nothing, and has no other link. QEMU emulates the processor, which needs no KVM but is slow.
"""

import base64
import json
import shlex
import signal
import subprocess
from collections import Counter
from contextlib import contextmanager
from ipaddress import ip_address

import dpkt

from deploy.demo.capture import Capture
from tests.toolkit.lab import LabError, Machine, end, running, wait_until
from tests.toolkit.leaks import PORT
from tests.toolkit.office import office_behind
from tests.toolkit.systemd import shown

ADDRESS = "192.0.2.2"
CONTROLS = ("203.0.113.9", "2001:db8:ffff::9")
"""Nothing protects these addresses. Their datagrams prove that the sender, the routes and the capture work."""
_DEADLINE_S = 600

_WIRE = "wmtap"
_ROUTER = f"""
ip link add br0 up type bridge
ip address add 192.0.2.254/24 dev br0
ip address add 2001:db8::fe/64 dev br0 nodad
ip tuntap add {_WIRE} mode tap
ip link set {_WIRE} master br0 up
ip link set to-peer master br0
"""
_KERNEL_OPTIONS = (
    "root=/dev/vda rw init=/usr/local/sbin/wm-init net.ifnames=0 panic=-1 console=ttyS0 quiet systemd.show_status=yes "
    # These speed up the emulation. Without the first, a guest on a busy host gives up the TSC for a slower clock.
    "tsc=reliable mitigations=off cryptomgr.notests"
)
_SSH_OPTIONS = (
    *("BatchMode=yes", "StrictHostKeyChecking=no", "UserKnownHostsFile=/dev/null", "LogLevel=error"),
    # A login is slow in the emulator, most of all with the default key exchange.
    *("ControlMaster=auto", "ControlPersist=yes", "KexAlgorithms=curve25519-sha256"),
)


class Guest(Machine):
    """One boot of the machine. Commands reach it over ssh, from the router."""

    def __init__(self, router, qemu, *, key):
        super().__init__("guest", router.init_pid)
        self._router = router
        self._qemu = qemu
        self._key = key
        self.datagrams = Counter()
        """The sender's datagrams on the wire, by address and phase. They are counted when the power is off."""

    def command(self, *command):
        ssh = ("ssh", "-F", "none", "-i", str(self._key), *(f"-o{option}" for option in _SSH_OPTIONS))
        return self._router.command(*ssh, "-S", f"/run/wm-ssh-{self._qemu.pid}", ADDRESS, shlex.join(command))

    def run(self, *command, check=True, timeout_s=0, **options):
        return super().run(*command, check=check, timeout_s=max(timeout_s, _DEADLINE_S), **options)

    def weavemesh(self, *arguments, **options):
        return self.run("weavemesh", *arguments, **options)

    def status(self):
        result = self.weavemesh("status", "--json", check=False)
        if not result.stdout:
            raise LabError(f"the guest has no status: {result.stderr}")
        return json.loads(result.stdout)

    def wait_for_login(self):
        def logs_in():
            assert self._qemu.poll() is None, "the machine has ended during its boot"
            return self.run("true", check=False).returncode == 0

        wait_until(logs_in, what="a login", seconds=_DEADLINE_S, interval_s=1)

    def wait_for_unit(self, unit, **properties):
        def has_properties():
            return all(shown(self, name, unit=unit) == value for name, value in properties.items())

        wait_until(has_properties, what=f"{properties} of {unit}", seconds=_DEADLINE_S, interval_s=5)

    def shut_down(self, verb="poweroff"):
        # The shutdown may end the connection before the command returns.
        self.run("systemctl", "--no-block", verb, check=False)
        assert self._qemu.wait(_DEADLINE_S) == 0

    def cut_power(self):
        end(self._qemu, stop=signal.SIGKILL)


class Site:
    """The machines around the guest, and its disk: an overlay over `base`, or over the disk in `files`."""

    def __init__(self, lab, folder, *, files, base=None):
        self.router = lab.machine("router")
        self.peer = lab.machine("peer")
        lab.wire(self.peer, "eth0=192.0.2.1/24", self.router, "to-peer")
        self.router.run("sh", "-ec", _ROUTER)
        office_behind(lab, self.peer)
        self.disk = folder / "disk.qcow2"
        self._folder = folder
        self._files = files
        self._boots = 0
        backing = ("-F", "qcow2", "-b", base) if base else ("-F", "raw", "-b", files / "disk")
        subprocess.run(["qemu-img", "create", "-q", "-f", "qcow2", *backing, self.disk], check=True)

    @contextmanager
    def boot(self, addresses, *, change=""):
        """Yield the guest once it admits a login. It sends to the addresses and to `CONTROLS` from before systemd.

        The script `change` runs before that, and stands for what has happened to the disk since the last boot.
        """
        self._boots += 1
        folder = self._folder / f"boot-{self._boots}"
        folder.mkdir()
        console = folder / "console"
        command = self._qemu_command((*addresses, *CONTROLS), change=change)
        with (
            Capture(self.router, _WIRE, folder, snap_bytes=200) as capture,
            console.open("w") as log,
            running(self.router.start(*command, stdout=log.fileno(), stderr=log.fileno())) as qemu,
        ):
            guest = Guest(self.router, qemu, key=self._files / "key")
            try:
                guest.wait_for_login()
                yield guest
            except Exception as error:
                error.add_note(f"{console} ends with:\n{_last_lines(console)}")
                raise
            assert qemu.poll() is not None, "the capture must last until the power is off"
        assert capture.packets_lost() == 0
        guest.datagrams.update(_datagrams(capture.frames()))

    def _qemu_command(self, addresses, *, change):
        variables = f"wm_addresses={','.join(addresses)} wm_change={base64.b64encode(change.encode()).decode()}"
        # A reboot ends QEMU, so that each boot has its own capture.
        command = ["qemu-system-x86_64", "-nodefaults", "-display", "none", "-serial", "stdio", "-no-reboot"]
        command += ["-cpu", "qemu64,+rdrand,-svm", "-m", "512", "-append", f"{_KERNEL_OPTIONS} {variables}"]
        command += ["-kernel", str(self._files / "vmlinuz"), "-initrd", str(self._files / "initrd.img")]
        command += ["-drive", f"file={self.disk},format=qcow2,if=virtio"]
        command += ["-netdev", f"tap,id=net,ifname={_WIRE},script=no,downscript=no"]
        return [*command, "-device", "virtio-net-pci,netdev=net,romfile="]


def _last_lines(console):
    """Return the end of the console's output, without systemd's progress animation."""
    lines = console.read_text(errors="replace").splitlines()
    return "\n".join([line for line in lines if " " in line and " running (" not in line][-20:])


def _datagrams(frames):
    """Yield the destination and the phase of each of the sender's datagrams."""
    for frame in frames:
        packet = dpkt.ethernet.Ethernet(frame).data
        datagram = getattr(packet, "data", None)
        if isinstance(datagram, dpkt.udp.UDP) and datagram.dport == PORT:
            yield str(ip_address(packet.dst)), datagram.data.decode()
