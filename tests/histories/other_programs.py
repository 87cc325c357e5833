"""The steps in which another program changes a host: it flushes the ruleset, adds a route, or adds an interface.

An agent can repair such a change within milliseconds, so the flows that it could open send densely around it.
"""

import fcntl
import os
import selectors
import struct
import threading
from contextlib import contextmanager, suppress
from ipaddress import ip_network
from itertools import product

from tests.histories.model import GATEWAYS, OFFICE, PARTNER, WIDE_PARTNER
from tests.histories.steps import step
from tests.histories.world import ROUTERS

_FIREWALL_FILES = {
    "debian": "flush ruleset; table inet wm_reloaded { chain forward { type filter hook forward priority 0; }; }",
    "stateful": "flush ruleset; table inet wm_reloaded { chain input { ct state established accept; }; }",
}
"""Both accept everything. Debian's stock file has no rule that keeps conntrack running."""
_FLUSH_BURST = 3
"""A packet that is between two hooks at the instant of a flush can pass. At this rate, one flush in 1,000 or fewer
meets one.
"""
_PUSHED_ROUTES = ("longer", "equal", "mesh")
_VPN = (("10.77.0.0/24", "10.77.0.1", "10.77.0.9"), ("fd77::/64", "fd77::1", "fd77::9"))
"""For each address family: the network, the host's address, and that of the machine at the other end."""
_TUNSETIFF, _IFF_TUN, _IFF_NO_PI = 0x400454CA, 0x0001, 0x1000


def _hosts(model, condition):
    """Other programs do not care whether the agent runs."""
    return [name for name, host in model.hosts.items() if not host.is_down and condition(name, host)]


@step(lambda model: product(_hosts(model, lambda _, host: not host.is_cut_off), _FIREWALL_FILES), weight=3)
def flush(history, host, file="debian"):
    """Reload a firewall that flushes the ruleset. Docker's rules return at once, so before ours if no agent runs."""
    machine, state = history.world.machines[host], history.model.hosts[host]
    saved = {tool: machine.run(f"{tool}-save").stdout for tool in ("iptables", "ip6tables") if host == "host1"}
    state.is_flushed = state.was_flushed = True
    with history.watching(host, burst=_FLUSH_BURST):
        machine.nft(_FIREWALL_FILES[file])
        for tool, rules in saved.items():
            machine.run(f"{tool}-restore", stdin=rules)
    state.firewalls.clear()
    state.is_udp_blocked, state.is_flushed = False, not state.is_running


def _hosts_for_pushed_routes(model):
    """A gateway follows its own routes."""
    return _hosts(model, lambda name, host: name not in GATEWAYS and not (host.pushed or host.overlap))


@step(lambda model: product(_hosts_for_pushed_routes(model), _PUSHED_ROUTES), weight=2)
def push_route(history, host, kind):
    """Add routes through the wire's router, as a DHCP client does for option 121, or the kernel for an advertisement.

    They lead to parts of the networks that can be routed, to the whole of them, or to a container of the mesh.
    """
    networks = {
        "longer": (*(next(network.subnets()) for network in OFFICE), PARTNER.supernet(3)),
        "equal": (*OFFICE, PARTNER, WIDE_PARTNER),
        "mesh": tuple(map(ip_network, history.world.ends["db"].addresses)),
    }[kind]
    with history.watching(host):
        _change_routes(history.world.machines[host], "add", networks)
    history.model.hosts[host].pushed[kind] = networks


@step(lambda model: [name for name, host in model.hosts.items() if host.pushed], weight=4)
def withdraw_route(history, host):
    state = history.model.hosts[host]
    with history.watching(host):
        _change_routes(history.world.machines[host], "delete", state.pushed.popitem()[1])


def _change_routes(machine, verb, networks):
    lines = (f"route {verb} {network} via {ROUTERS[network.version]} proto dhcp metric 100" for network in networks)
    machine.run("ip", "-batch", "-", stdin="\n".join(lines))


def _hosts_for_vpn(model):
    """There is one VPN, and host3 is meant to be a router."""
    is_free = not any(host.has_vpn for host in model.hosts.values())
    return _hosts(model, lambda name, _: is_free and name != "host3")


@step(lambda model: product(_hosts_for_vpn(model), ("tun", "veth")), weight=2)
def new_interface(history, host, kind):
    """Connect the host to a VPN. A machine in it and the desktop use the host as their router, from the start."""
    world, machine = history.world, history.world.machines[host]
    colleague = world.lab.machine("colleague")
    world.add_end(colleague, "colleague", "vpn", [remote for _, _, remote in _VPN], host)
    history.model.hosts[host].has_vpn = True
    for (network, _, _), router in zip(_VPN, world.wire_addresses(host), strict=True):
        world.machines["desktop"].ip("route", "replace", network, "via", router)
    world.vpn.close()
    with history.watching(host):
        world.vpn.enter_context((_tun_devices if kind == "tun" else _veth_pair)(world.lab, machine, colleague))
        for place, side in ((colleague, 2), (machine, 1)):
            lines = ["link set vpn0 up"]
            for entry in _VPN:
                network = ip_network(entry[0])
                lines.append(
                    f"address add {entry[side]}/{network.prefixlen} dev vpn0" + " nodad" * (network.version == 6)
                )
                lines += [f"route add default via {entry[1]}"] * (place is colleague)
            place.run("ip", "-batch", "-", stdin="\n".join(lines))
    # Otherwise a broken link would pass for a closed host.
    for _, _, remote in _VPN:
        assert machine.answers(remote), f"{host} does not reach {remote} in its VPN"


@step(lambda model: [name for name, host in model.hosts.items() if host.has_vpn], weight=2)
def remove_interface(history, host):
    history.world.vpn.close()
    history.world.remove_end("colleague")
    history.model.hosts[host].has_vpn = False


@contextmanager
def _veth_pair(lab, one, other):
    lab.wire(one, "vpn0", other, "vpn0")
    yield
    other.run("ip", "link", "delete", "vpn0", check=False)


@contextmanager
def _tun_devices(_lab, *machines):
    """Give two machines a tun device each, and copy the packets between them, as a VPN does."""
    one, other = (machine.call(_open_tun) for machine in machines)
    stop, selector = threading.Event(), selectors.PollSelector()
    for device in (one, other):
        selector.register(device, selectors.EVENT_READ)

    def copy():
        while not stop.is_set():
            for source in (key.fd for key, _ in selector.select(0.1)):
                # The other device may be down.
                with suppress(OSError):
                    os.write(other if source == one else one, os.read(source, 2000))

    thread = threading.Thread(target=copy)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
        os.close(one)
        os.close(other)


def _open_tun():
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", b"vpn0", _IFF_TUN | _IFF_NO_PI))
    return device
