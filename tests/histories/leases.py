"""The steps in which hosts are ephemeral, and their lease ends.

A lease of one minute would end during other steps, so each of these makes its hosts ephemeral, checks the laws in each
state through which it passes, and makes them permanent again.
"""

import json
from contextlib import contextmanager
from functools import partial

from ipam_crdt.snapshot import read_snapshot
from tests.histories import restarts, steps
from tests.histories.steps import step
from tests.toolkit import disks
from tests.toolkit.agent import addresses_of, codes_of, file_of, peer_of, wait_for_code
from tests.toolkit.lab import wait_until
from weavemesh.base import state_files
from weavemesh.base.state_directory import read_file

LEASE_S = 60
TAKEOVER_S = 600
"""Time within which the addresses must be reused. It takes two leases, and a minute more for each absent successor."""


def _hosts(model):
    """The steps need a mesh without other problems, to see that one lease is one problem."""
    is_plain = model.is_healthy and not any(host.overlap or host.is_exposed for host in model.hosts.values())
    return list(model.hosts) if is_plain else []


@step(_hosts)
def outlast_lease(history, host):
    """Cut an ephemeral host off until other containers have its addresses."""
    with _ephemeral(history, [host]):
        _lose_addresses(history, [host], cut_off=host)


@step(_hosts)
def outlast_leases(history, permanent):
    """Cut the only permanent host off until it has reused the addresses of all others."""
    others = [name for name in history.model.hosts if name != permanent]
    with _ephemeral(history, others):
        _lose_addresses(history, others, cut_off=permanent)


@step(_hosts)
def stop_ephemeral(history, host):
    """Stop the agent of an ephemeral host for longer than a takeover would need."""
    machine = history.world.machines[host]
    others = [history.world.machines[name] for name in history.model.hosts if name != host]
    with _ephemeral(history, [host]):
        restarts.stop(history, host)
        for other in others:
            wait_for_code(other, "peer-unreachable")
        history.check()
        wait_until(lambda: peer_of(others[0], machine)["last_seen_s"] > 2.2 * LEASE_S, what="two leases", seconds=300)
        assert all("peer-unreachable" in codes_of(other) for other in others)
        history.check()
        restarts.up(history, host)
        history.check()


@contextmanager
def _ephemeral(history, names):
    machines = [history.world.machines[name] for name in names]
    for machine in machines:
        machine.restart_agent("--ephemeral", f"--lease={LEASE_S}s")
    for machine in machines:
        wait_until(partial(_has_short_lease, machine), what="the new lease, which needs a lasting contact")
    history.check()
    yield
    for machine in machines:
        machine.weavemesh("set", "--unset=ephemeral", "--unset=lease")
        machine.restart_agent()


def _has_short_lease(machine):
    return read_snapshot(read_file(file_of(machine, disks.STATE), state_files.RING)).statement.lease_s == LEASE_S


def _lose_addresses(history, names, *, cut_off):
    world, model = history.world, history.model
    steps.partition(history, cut_off)
    for name in names:
        wait_for_code(world.machines[name], "lease-expired")
        model.hosts[name].is_expired = True
    history.check()

    lost = [end for end in world.ends.values() if end.host in names and end.label]
    permanent = next(name for name in model.hosts if name not in names)
    heirs = [_inherit(world, permanent, end) for end in lost]
    model.lost = {end.name for end in lost}
    history.check()

    steps.heal(history, cut_off)
    for name in names:
        wait_for_code(world.machines[name], "address-reclaimed")
        model.hosts[name].is_expired = False
        world.add_end(world.machines[name], name, "host", addresses_of(world.machines[name]), name)
    history.check()

    for name in names:
        _check_advice(
            world.machines[name], lost=[end.name for end in lost if end.host == name and end.kind != "device"]
        )
    for end in (end for end in lost if end.kind == "device"):
        reach = "internet" if model.devices[end.name].has_internet else "mesh"
        world.machines[end.host].weavemesh("device", "remove", end.name)
        steps.device(history, end.name, end.host, reach)
    for heir in heirs:
        world.remove_container(heir)
    for name in names:
        world.restart_containers(name)
    model.lost = set()
    history.check()


def _inherit(world, host, former):
    """Start a container at the address of a disconnected end, as soon as that address is free. Return its name."""
    machine, name, address = world.machines[host], f"after-{former.name}", str(former.addresses[0])
    place = machine.add_netns(name)
    attach = "attach", name, f"--address={address}", f"--label=app={name}", "--default-route", "--json"

    def attached():
        result = machine.weavemesh(*attach, check=False)
        return not result.returncode and json.loads(result.stdout)["addresses"]

    addresses = wait_until(attached, what=f"{address} to be free", seconds=TAKEOVER_S)
    world.add_end(place, name, "pod", addresses, host, f"app={name}")
    return name


def _check_advice(machine, *, lost):
    """`ps`, `status` and `why` name the containers that have lost their addresses, and say what to do."""
    listed = json.loads(machine.weavemesh("ps", "--json").stdout)
    assert sorted(pod["pod"] for pod in listed if pod["is_disconnected"]) == sorted(lost)
    assert "restart" in machine.weavemesh("ps").stdout.lower()
    problem = wait_for_code(machine, "address-reclaimed")
    assert all(name in problem["sentence"] for name in lost) and "`weavemesh attach`" in problem["remedy"]
    for name in lost:
        assert "do not arrive" in machine.weavemesh("why", name, machine.name).stdout
