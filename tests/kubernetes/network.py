"""One switch that connects the machines of one or several clusters."""

from tests.toolkit.lab import Lab, Machine

GATEWAY = "10.200.0.1"
PREFIX6 = "fd00:200::"
_BRIDGE_MAC = "02:00:0a:c8:00:01"
"""Without a fixed address, the bridge takes that of a port. Each new port could then interrupt all connections."""


class Switch:
    """One network, 10.200.0.0/24. Its bridge is on the machine `gateway`, which has the first address."""

    def __init__(self, lab: Lab) -> None:
        self._lab = lab
        self._clusters = 0
        self._hosts = 0
        self.machine = lab.machine("gateway", forwarding=True)
        self.machine.ip("link", "add", "wmbr0", "address", _BRIDGE_MAC, "type", "bridge")
        self.machine.ip("address", "add", f"{GATEWAY}/24", "dev", "wmbr0")
        self.machine.ip("link", "set", "wmbr0", "up")

    def reserve_ports(self) -> int:
        """Reserve ports for the nodes of a cluster. Returns the number before the first: 10, then 30, and so on."""
        self._clusters += 1
        return 20 * self._clusters - 10

    def plug_in(self, machine: Machine, number: int, *, dual_stack: bool = False) -> str:
        """Connect a machine to a port. Returns its IPv4 address, which ends with the number of the port."""
        address, port = f"10.200.0.{number}", f"port{number}"
        # The port may be left from an earlier machine with this number.
        self.machine.run("ip", "link", "delete", port, check=False)
        self._lab.wire(machine, f"eth0={address}/24", self.machine, f"{port}=198.51.100.1/32")
        self.machine.ip("link", "set", port, "master", "wmbr0")
        machine.ip("route", "add", "default", "via", GATEWAY)
        if dual_stack:
            self.machine.ip("address", "replace", f"{PREFIX6}1/64", "dev", "wmbr0", "nodad")
            machine.ip("address", "add", f"{PREFIX6}{number}/64", "dev", "eth0", "nodad")
            machine.ip("-6", "route", "add", "default", "via", f"{PREFIX6}1")
            machine.run("sh", "-c", "echo 1 >/proc/sys/net/ipv6/conf/all/forwarding")
        return address

    def attach(self, machine: Machine) -> str:
        """Connect a machine that is not a node. The first one gets 10.200.0.100."""
        self._hosts += 1
        return self.plug_in(machine, 99 + self._hosts)
