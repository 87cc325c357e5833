"""The steps of a history: what operators do, and what happens to hosts.

A step is a function that changes the real world and the model alike. Its decorator lists the arguments with which it is
possible in the model's present state. A history is written as text, such as `overlap longer; reboot host2`.
`restarts` has the steps that stop and start agents, and `other_programs` those that change the kernel beside them.
"""

import json
import re
from dataclasses import replace
from itertools import product

from tests.histories.model import GATEWAYS, OFFICE, OVERLAPS, PARTNER, PORT, WIDE_OFFICE, WIDE_PARTNER, Device, Policy
from tests.histories.world import CONTAINERS, DEVICES, PODS
from tests.toolkit import disks
from tests.toolkit.agent import SECRET_FILE, codes_of, wait_for_code
from tests.toolkit.device import FILE, bring_up_device
from tests.toolkit.lab import wait_until
from tests.toolkit.remedies import run_remedy

STEPS = {}
"""For each name: the function, its possible arguments, and its weight among random steps."""

_LABELS = (*(f"app={name}" for name in (*PODS.values(), *CONTAINERS)), *DEVICES.values())
_NETWORKS = {"office": OFFICE, "wide": WIDE_OFFICE, "partner": (PARTNER,), "wide-partner": (WIDE_PARTNER,)}
_FIREWALLS = {
    "forward": "",
    "input": """iifname lo accept; meta l4proto { icmp, ipv6-icmp } accept; ip daddr 169.254.1.1 accept
        tcp dport 6783 accept; udp dport { 6783-6785, 26783-26910 } accept
        udp dport 6787 drop; ct direction reply accept""",
}
_PARTITION = """table inet wm_partition {
    chain in { type filter hook prerouting priority -500; th sport 6783 drop; th dport 6783 drop; }
    chain out { type filter hook postrouting priority 500; th sport 6783 drop; th dport 6783 drop; }
}"""
# Source NAT can give a probe one of the blocked ports.
_NO_UDP = f"""table inet wm_no_udp {{
    chain in {{
        type filter hook prerouting priority -500
        iif != lo udp sport != {PORT} udp dport {{ 6783, 26783-26910 }} drop
    }}
    chain out {{
        type filter hook postrouting priority 500
        oif != lo udp dport != {PORT} udp sport {{ 6783, 26783-26910 }} drop
    }}
}}"""


def step(choices, *, weight=1):
    """Register a step. `choices` takes the model, and returns the possible arguments, each as a word or a tuple."""

    def register(function):
        STEPS[function.__name__.replace("_", "-")] = function, choices, weight
        return function

    return register


def hosts(condition=lambda _: True, *, whole=False):
    """Choose among the hosts with a running agent that meet the condition. `whole` needs all hosts in the mesh."""

    def choices(model):
        is_possible = model.is_whole or not whole
        return [name for name, host in model.hosts.items() if is_possible and host.is_running and condition(host)]

    return choices


def has_room(host):
    return not host.is_disk_full


def all_have_room(model):
    return model.is_whole and all(map(has_room, model.hosts.values()))


# What operators do


@step(lambda _: product(_LABELS, ("in", "out", "both"), range(100)), weight=3)
def policy(history, label, direction, variant):
    """Add a policy. Variant 0 allows nothing, and the others allow what their number selects."""
    random = history.random_for(variant)
    peers = [random.sample(options, min(int(variant), 3)) for options in (_LABELS, (*_LABELS, *OFFICE, PARTNER))]
    ingress, egress = (
        tuple(chosen) if direction in (word, "both") else None
        for word, chosen in zip(("in", "out"), peers, strict=True)
    )
    added = Policy(label, ingress, egress, random.choice((None, "tcp", "udp")))
    mesh_file = history.model.mesh_file
    history.world.apply(replace(mesh_file, policies=(*mesh_file.policies, added)))


@step(lambda model: product(_LABELS, (*_LABELS, *(f"host:{name}" for name in model.hosts))), weight=2)
def admit(history, label, *peers):
    """Add a policy that admits only these labels and hosts."""
    mesh_file = history.model.mesh_file
    history.world.apply(replace(mesh_file, policies=(*mesh_file.policies, Policy(label, peers))))


def _protections(model):
    named = ("host:*", *(f"host:{name}" for name in model.hosts))
    return product(named, (*DEVICES.values(), *named[:2]), (*_LABELS, "nobody"))


@step(_protections, weight=4)
def protect(history, hosts, *peers):
    """Add a policy for hosts that admits only these labels and hosts."""
    admit(history, hosts, *(peer for peer in peers if peer != "nobody"))


@step(lambda model: range(len(model.mesh_file.policies)), weight=3)
def remove_policy(history, number):
    policies = list(history.model.mesh_file.policies)
    del policies[int(number)]
    history.world.apply(replace(history.model.mesh_file, policies=tuple(policies)))


@step(
    lambda _: product(_NETWORKS, ("host2", "host3", "host2,host3", "host3,host2")),
    weight=4,
)
def route(history, networks, gateways):
    routes = _routes_without(history.model, networks) | dict.fromkeys(_NETWORKS[networks], tuple(gateways.split(",")))
    history.world.apply(replace(history.model.mesh_file, routes=routes))


@step(lambda model: [name for name in _NETWORKS if _NETWORKS[name][0] in model.mesh_file.routes])
def remove_route(history, networks):
    history.world.apply(replace(history.model.mesh_file, routes=_routes_without(history.model, networks)))


@step(lambda model: ("host2,host3", "host3,host2") * (WIDE_PARTNER in model.mesh_file.routes), weight=4)
def split_route(history, gateways):
    """Replace the partner's wide route with its two halves, which get one gateway each."""
    halves = {half: (name,) for half, name in zip(WIDE_PARTNER.subnets(), gateways.split(","), strict=True)}
    routes = _routes_without(history.model, "wide-partner") | halves
    history.world.apply(replace(history.model.mesh_file, routes=routes))


def _routes_without(model, networks):
    return {
        network: gateways
        for network, gateways in model.mesh_file.routes.items()
        if not any(network.version == other.version and network.overlaps(other) for other in _NETWORKS[networks])
    }


@step(lambda model: ["off" if model.mesh_file.has_dns else "on"], weight=2)
def dns(history, state):
    """Add the sections `resolvers` and `names` to the mesh file, or remove them."""
    history.world.apply(replace(history.model.mesh_file, has_dns=state == "on"))


def _new_devices(model):
    return product(sorted(DEVICES.keys() - model.devices), hosts(has_room, whole=True)(model), ("mesh", "internet"))


@step(_new_devices, weight=4)
def device(history, name, host, reach="mesh"):
    """Add a device. Its user then sends everything into the tunnel, whatever the printed file says."""
    world, machine = history.world, history.world.machines[name]
    options = [f"--label={DEVICES[name]}", "--no-dns", "--json", *["--internet"] * (reach == "internet")]
    added = world.machines[host].weavemesh("device", "add", name, *options)
    config, addresses = (json.loads(added.stdout)[key] for key in ("config", "addresses"))
    machine.run("wg-quick", "down", FILE, check=False)
    bring_up_device(machine, re.sub(r"AllowedIPs = .*", "AllowedIPs = 0.0.0.0/1, 128.0.0.0/1, ::/1, 8000::/1", config))
    world.add_end(machine, name, "device", addresses, host, DEVICES[name])
    history.model.devices[name] = Device(host, has_internet=reach == "internet")


@step(lambda model: [name for name, device in model.devices.items() if model.is_whole and not device.is_away])
def remove_device(history, name):
    world = history.world
    world.machines[history.model.devices.pop(name).host].weavemesh("device", "remove", name)
    world.add_end(world.machines[name], name, "removed", world.ends[name].addresses)
    for end in (end for end in world.ends.values() if end.kind == "pod"):
        assert not world.machines[name].answers(str(end.addresses[0]), seconds=0.2), f"{name} still reaches {end.name}"


@step(lambda model: ["printer"] * all_have_room(model))
def name(history, added):
    """Add a name, or remove it again."""
    names, first = history.model.names, history.world.machines["host1"]
    if names.get(added):
        first.weavemesh("dns", "remove", added)
        names[added] = None
    else:
        names[added] = str(history.world.ends[added].addresses[0])
        first.weavemesh("dns", "add", added, names[added])


@step(hosts(lambda host: has_room(host) and not host.is_exposed, whole=True), weight=2)
def expose(history, host):
    with history.watching(host):
        history.world.machines[host].weavemesh("expose")
    history.model.hosts[host].is_exposed = True


@step(hosts(lambda host: has_room(host) and host.is_exposed), weight=3)
def hide(history, host):
    with history.watching(host):
        history.world.machines[host].weavemesh("hide")
    history.model.hosts[host].is_exposed = False


@step(lambda model: ["host4"] * (all_have_room(model) and "host4" not in model.hosts))
def invite(history, host):
    history.world.join(host)


@step(hosts(has_room, whole=True))
def rotate_key(history, host):
    history.world.machines[host].weavemesh("rotate-key")


@step(lambda model: [()] * all_have_room(model))
def rotate_secret(history):
    first, *others = machines = [history.world.machines[host] for host in history.model.hosts]
    first.weavemesh("secret", "rotate")
    for machine in others:
        machine.write_file(f"{SECRET_FILE}.next", first.run("cat", f"{SECRET_FILE}.next").stdout)
        machine.weavemesh("secret", "rotate")
    for machine in machines:
        forget = ("secret", "rotate", "--forget")
        wait_until(lambda: not machine.weavemesh(*forget, check=False).returncode, what="the end of the rotation")  # noqa: B023


def _unremedied(model):
    return [
        (name, hook)
        for name, host in model.hosts.items()
        for hook, is_remedied in host.firewalls.items()
        if host.is_running and not is_remedied
        if hook == "forward" or any(device.host == name for device in model.devices.values())
    ]


@step(_unremedied, weight=4)
def remedy(history, host, hook):
    """Run the command that `status` prints for a firewall."""
    machine = history.world.machines[host]
    (problem,) = [problem for problem in machine.status()["problems"] if f"wm_{hook}" in problem["sentence"]]
    run_remedy(machine, problem)
    history.model.hosts[host].firewalls[hook] = True


# What happens to hosts


@step(hosts(whole=True))
def partition(history, host):
    history.world.machines[host].nft(_PARTITION)
    history.model.hosts[host].is_cut_off = True


@step(hosts(lambda host: host.is_cut_off), weight=8)
def heal(history, host):
    history.world.machines[host].nft("delete table inet wm_partition")
    history.model.hosts[host].is_cut_off = False


@step(hosts(lambda host: not host.is_udp_blocked, whole=True), weight=2)
def block_udp(history, host):
    history.world.machines[host].nft(_NO_UDP)
    history.model.hosts[host].is_udp_blocked = True


@step(hosts(lambda host: not host.is_udp_blocked, whole=True))
def lose_udp(history, host):
    """Heavy loss must have the same result as a block."""
    history.world.machines[host].nft(_NO_UDP.replace("drop", "numgen random mod 100 < 40 drop"))
    history.model.hosts[host].is_udp_blocked = True


@step(hosts(lambda host: host.is_udp_blocked), weight=3)
def allow_udp(history, host):
    history.world.machines[host].nft("delete table inet wm_no_udp")
    history.model.hosts[host].is_udp_blocked = False


@step(lambda model: product(hosts(lambda host: host.has_lan)(model), ("unplugged", "disabled")), weight=2)
def link_down(history, host, how):
    world = history.world
    machine, interface = (world.office, host) if how == "unplugged" else (world.machines[host], "lan0")
    machine.ip("link", "set", interface, "down")
    world.remove_end(f"{host}-lan")
    history.model.hosts[host].has_lan = False


@step(lambda model: [name for name in hosts(lambda host: not host.has_lan)(model) if name in GATEWAYS], weight=4)
def link_up(history, host):
    history.world.office.ip("link", "set", host, "up")
    history.world.machines[host].ip("link", "set", "lan0", "up")
    history.world.add_gateway_end(host)
    history.model.hosts[host].has_lan = True


@step(lambda model: model.devices)
def come_or_go(history, name):
    state = history.model.devices[name]
    state.is_away = not state.is_away
    history.world.switch.ip("link", "set", name, "down" if state.is_away else "up")


@step(lambda model: product(hosts(lambda host: not host.firewalls)(model), _FIREWALLS), weight=2)
def firewall(history, host, hook):
    chain = f"chain {hook} {{ type filter hook {hook} priority 0; policy drop; {_FIREWALLS[hook]}\n}}"
    history.world.machines[host].nft(f"table inet wm_{hook} {{ {chain}\n}}")
    history.model.hosts[host].firewalls[hook] = False


@step(hosts(lambda host: host.firewalls), weight=4)
def remove_firewall(history, host):
    hook, _ = history.model.hosts[host].firewalls.popitem()
    history.world.machines[host].nft(f"delete table inet wm_{hook}")


@step(hosts(has_room))
def fill_disk(history, host):
    disks.fill(history.world.machines[host])
    history.model.hosts[host].is_disk_full = True


@step(hosts(lambda host: host.is_disk_full), weight=4)
def free_disk(history, host):
    disks.free(history.world.machines[host])
    history.model.hosts[host].is_disk_full = False


@step(
    lambda model: OVERLAPS if "host1" in hosts(lambda host: not (host.overlap or host.pushed))(model) else (), weight=2
)
def overlap(history, kind):
    world, first = history.world, history.world.machines["host1"]
    history.model.hosts["host1"].overlap = kind
    if kind == "longer":
        neighbor = world.lab.machine("neighbor")
        world.lab.wire(first, "side0=172.20.200.1/24", neighbor, "eth0=172.20.200.9/24")
        for machine, interface, number in ((first, "side0", 1), (neighbor, "eth0", 9)):
            machine.ip("address", "add", f"fd20:0:0:200::{number}/64", "dev", interface, "nodad")
        world.add_end(neighbor, "neighbor", "neighbor", ("172.20.200.9", "fd20:0:0:200::9"), "host1")
    else:
        world.docker("network", "create", f"--subnet={OVERLAPS[kind][0]}", "project")
        world.docker.start("neighbor", network="project")
        world.add_end(world.docker.namespace("neighbor"), "neighbor", "bridged", ("172.20.0.2",), "host1")


@step(lambda model: [()] * ("host1" in hosts(lambda host: host.overlap)(model)), weight=3)
def remove_overlap(history):
    world, state = history.world, history.model.hosts["host1"]
    if state.overlap == "longer":
        world.machines["host1"].ip("link", "delete", "side0")
    else:
        world.docker("rm", "-f", "neighbor")
        world.docker("network", "rm", "project")
        world.machines["host1"].ip("netns", "delete", "neighbor")
    world.remove_end("neighbor")
    state.overlap = None


@step(lambda model: model.hosts if model.is_healthy else ())
def exit_node(history, host):
    """Send everything to the router with a rule, as a VPN client does. Follow the remedies, check, and undo it all."""
    machine = history.world.machines[host]
    for family, router, wire in (("-4", "192.0.2.254", "192.0.2.0/24"), ("-6", "2001:db8::254", "2001:db8::/64")):
        machine.ip(family, "route", "add", "default", "via", router, "table", "52")
        own = [network for network in (*OFFICE, *OVERLAPS["longer"]) if f"-{network.version}" == family]
        is_local = {OFFICE: history.model.hosts[host].has_lan, OVERLAPS["longer"]: history.model.hosts[host].overlap}
        local = [str(network) for networks, has in is_local.items() if has for network in networks if network in own]
        for network in (wire, *local, *["172.16.0.0/14"] * (family == "-4")):
            machine.ip(family, "route", "add", "throw", network, "table", "52")
        machine.ip(family, "rule", "add", "pref", "5270", "lookup", "52")
    for _ in range(4):
        if "route-overridden" in codes_of(machine):
            run_remedy(machine, wait_for_code(machine, "route-overridden"))
    history.check()
    for family in ("-4", "-6"):
        machine.ip(family, "rule", "delete", "pref", "5270")
        machine.ip(family, "route", "flush", "table", "52")
        while not machine.run("ip", family, "rule", "delete", "pref", "1", check=False).returncode:
            pass
