"""A host between two LANs whose machines use it as their router, and the bridges of other software on it."""

from tests.toolkit.agent import share_secret

HOST, NEIGHBOUR = "192.0.2.1", "192.0.2.2"
BEHIND = "198.51.100.2", "fd02::2"
"""The addresses of the machine in the second LAN."""


def two_lans(lab):
    """Return the host, which does not forward yet, and its neighbour in the first LAN."""
    host, neighbour, behind = map(lab.machine, ("host", "neighbour", "behind"))
    for number, other, prefix in ((1, neighbour, "192.0.2"), (2, behind, "198.51.100")):
        lab.wire(host, f"eth{number}={prefix}.1/24", other, f"eth0={prefix}.2/24")
        host.ip("address", "add", f"fd0{number}::1/64", "dev", f"eth{number}", "nodad")
        use_router(other, f"{prefix}.1", f"fd0{number}::")
    host.run("rm", "-rf", "/etc/sysctl.conf", "/etc/sysctl.d", "/etc/docker")
    share_secret(host)
    return host, neighbour


def add_nat_bridge(lab, host, name):
    """Add a bridge as Podman and libvirt do with nftables, and return a machine on it."""
    guest = lab.machine("guest")
    host.ip("link", "add", name, "up", "type", "bridge")
    host.ip("address", "add", "10.88.0.1/16", "dev", name)
    host.ip("address", "add", "fd88::1/64", "dev", name, "nodad")
    lab.wire(host, "veth0", guest, "eth0=10.88.0.2/16")
    host.ip("link", "set", "veth0", "master", name)
    use_router(guest, "10.88.0.1", "fd88::")
    host.run("sysctl", "-w", "net.ipv4.ip_forward=1", "net.ipv6.conf.all.forwarding=1")
    rules = "ip saddr 10.88.0.0/16 masquerade; ip6 saddr fd88::/64 masquerade;"
    host.nft(f"table inet wm_other {{ chain nat {{ type nat hook postrouting priority 100; {rules} }}; }}")
    return guest


def use_router(machine, ipv4, prefix6):
    machine.ip("address", "add", f"{prefix6}2/64", "dev", "eth0", "nodad")
    for gateway in (ipv4, f"{prefix6}1"):
        machine.ip("route", "add", "default", "via", gateway)
