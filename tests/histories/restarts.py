"""The steps that stop and start agents: with other options, with damaged or old state, or with the whole host.

Some of them pass through a state that the model does not describe. They stay in it until all probes have been sent, and
then recover, so that only the laws of `transitions` apply to it.
"""

import json
import re
import time
from contextlib import contextmanager
from dataclasses import replace
from itertools import permutations, product

from tests.histories import steps
from tests.histories.steps import all_have_room, has_room, hosts, step
from tests.histories.world import PODS
from tests.toolkit import disks
from tests.toolkit.agent import file_of, kill_agent
from tests.toolkit.damage import DAMAGES
from tests.toolkit.lab import wait_until

_STATE = ("etc/weavemesh", "var/lib/weavemesh", "var/lib/weavemesh-admin")
_RECOVERED = (
    *("admin.trust", "answered", "epoch", "guard", "ipv6-range", "machine", "mesh", "relay", "revision", "ring"),
    *("signed-routes", "wireguard.key"),
)
"""The agent recovers the content of these files by itself. The others need a backup."""
_NEEDED_TO_START = ("identity.key", "last-options.json", "state-folder")
_DAMAGES = {name.replace(" ", "-"): function for name, function in DAMAGES.items()}
_OPTIONS = {
    "--interface=wm1": ("--interface=wm0",),
    "--port=6784": ("--port=6783",),
    "--ipalloc-range=10.64.0.0/12": ("--ipalloc-range=10.32.0.0/12",),
    "--datapath=userspace": (),
    "--dns-domain=other.internal": (),
    "--mtu=1300": (),
    "--nickname=renamed": (),
    "--no-discovery": (),
    "--no-dns": (),
    "--no-masquerade": (),
    "--route=198.51.100.0/24=host2": (),
}
"""Options of `up` that allow no more traffic, each with the options that undo it."""

ALONE_S = 8
"""How long an agent runs without peers. After 5 s, it stops waiting for their labels."""

_ready_hosts = hosts(has_room, whole=True)


@step(_ready_hosts)
def stop(history, host):
    history.world.machines[host].weavemesh("stop")
    history.model.hosts[host].is_running = False


@step(_ready_hosts)
def kill(history, host):
    kill_agent(history.world.machines[host])
    history.model.hosts[host].is_running = False


@step(_ready_hosts, weight=2)
def down(history, host):
    history.world.machines[host].weavemesh("down")
    state = history.model.hosts[host]
    state.is_running, state.is_down = False, True


@step(lambda model: [name for name, host in model.hosts.items() if not host.is_running], weight=8)
def up(history, host):
    history.world.machines[host].weavemesh("up")
    state = history.model.hosts[host]
    state.is_running, state.is_down, state.is_flushed = True, False, False
    if host == "host1":
        history.world.find_containers()


def _rules_for_access(machine):
    """The guard's and the pods' tables are left out, because they name an address to which a route was pushed."""
    tables = re.split(r"^table ", machine.nft("list ruleset"), flags=re.MULTILINE)
    return "".join(table for table in tables if not table.startswith(("inet weavemesh-guard", "inet weavemesh-pods")))


@step(lambda model: permutations(model.hosts, 2) if all_have_room(model) else (), weight=2)
def kill_alone(history, host, other):
    """Kill the agent as soon as it has taken a removed container's access away, and start it while no peer answers.

    That container was on the `other` host, where a stranger gets its address.
    """
    world, machine = history.world, history.world.machines[host]
    address, pid = str(world.ends[PODS[other]].addresses[0]), str(machine.status()["agent"]["pid"])
    world.remove_end(PODS[other])
    world.machines[other].weavemesh("detach", PODS[other])
    # A stopped agent cannot learn that an address was reused.
    wait_until(lambda: address not in re.findall(r"[\d.]+", _rules_for_access(machine)), what="rules without it")
    machine.run("kill", "-9", pid)
    world.machines[other].ip("netns", "delete", PODS[other])
    stranger = world.machines[other].add_netns("stranger")
    options = f"--address={address}", "--label=app=stranger", "--default-route", "--json"
    addresses = json.loads(world.machines[other].weavemesh("attach", "stranger", *options).stdout)["addresses"]
    world.add_end(stranger, "stranger", "pod", addresses, other, "app=stranger")
    history.laws.note_promises()

    peers = [name for name in history.model.hosts if name != host]
    for name in peers:
        stop(history, name)
    with history.watching(host):
        machine.weavemesh("up", "--wait=10", check=False)
    time.sleep(ALONE_S)
    history.traffic.wait_for_cycle()
    for name in peers:
        up(history, name)
    world.remove_container("stranger")
    world.start_pod(other)


@step(_ready_hosts)
def down_and_up(history, host):
    """Come back before the other hosts have noticed."""
    down(history, host)
    history.laws.note_promises()
    history.traffic.wait_for_cycle()
    up(history, host)


@step(lambda model: product(_ready_hosts(model), _OPTIONS), weight=3)
def restart(history, host, option):
    """Run the agent with another option for a while. It may refuse the option."""
    machine = history.world.machines[host]
    machine.weavemesh("stop")
    machine.weavemesh("up", option, check=False)
    history.traffic.wait_for_cycle()
    machine.weavemesh("stop", check=False)
    machine.weavemesh("up", *_OPTIONS[option])


@step(lambda model: [name for name in _ready_hosts(model) if name != "host1"])
def ephemeral(history, host):
    """Run the host as an ephemeral one for a while, which must change nothing within its lease."""
    machine = history.world.machines[host]
    machine.restart_agent("--ephemeral")
    history.traffic.wait_for_cycle()
    machine.weavemesh("set", "--unset=ephemeral")
    machine.restart_agent()


@step(hosts(lambda host: host.is_disk_full, whole=True), weight=4)
def stop_and_free_disk(history, host):
    """Make room only while the agent is stopped, so that it cannot store its pending changes later."""
    stop(history, host)
    steps.free_disk(history, host)
    up(history, host)


@step(lambda model: [*_ready_hosts(model), *[("host1", "dockerd")] * ("host1" in _ready_hosts(model))], weight=2)
def reboot(history, host, first="agent"):
    """`first` says whether the agent or dockerd starts first."""
    world = history.world
    backup = _backup(world.machines[host])
    if history.model.hosts[host].overlap:
        steps.remove_overlap(history)
    world.power_off(host)
    machine = world.boot(host)
    history.traffic.follow(list(world.ends.values()), world.places)
    if first == "dockerd":
        world.start_dockerd()
    _restore(machine, backup)
    machine.weavemesh("up")
    world.start_ends(host)


@step(lambda model: model.hosts if all_have_room(model) else ())
def restore(history, host):
    """Restore a backup that is older than the mesh file and the host's key."""
    machine = history.world.machines[host]
    backup = _backup(machine)
    steps.policy(history, f"app={PODS[host]}", "in", "2")
    history.check()
    machine.weavemesh("rotate-key")
    machine.weavemesh("stop")
    _restore(machine, backup)
    machine.weavemesh("up")


@step(lambda model: model.hosts if all_have_room(model) else ())
def restore_alone(history, host):
    """Restore a backup that is older than a route, while no other host answers."""
    machine = history.world.machines[host]
    steps.remove_route(history, "partner")
    history.check()
    backup = _backup(machine)
    steps.route(history, "partner", "host3" if host == "host2" else "host2")
    history.check()
    machine.weavemesh("stop")
    _restore(machine, backup)
    with _partitioned(history, host):
        _start_and_watch(history, host)


def _damages(model):
    return [(host, *choice) for host in _ready_hosts(model) for choice in product(model.hosts[host].files, _DAMAGES)]


@step(_damages)
def damage(history, host, file, how="zeros"):
    """Damage a state file, but not its copy."""
    machine = history.world.machines[host]
    machine.weavemesh("stop")
    _DAMAGES[how](file_of(machine, f"{disks.STATE}/{file}"))
    machine.weavemesh("up")


@step(_damages, weight=5)
def lose(history, host, file, how="zeros"):
    """Damage a state file and its copy, and start the agent while no other host answers."""
    machine = history.world.machines[host]
    machine.weavemesh("stop")
    backup = _backup(machine)
    for name in (file, f"{file}.copy"):
        _DAMAGES[how](file_of(machine, f"{disks.STATE}/{name}"))
    if file in ("revision", "admin.trust"):
        # A lost revision must not lock the owner out, so the host is open until it has the mesh file again.
        state = history.model.hosts[host]
        kept = tuple(policy for policy in state.config.policies if not policy.subject.startswith("host:"))
        state.config = replace(state.config, policies=kept)
        history.laws.note_promises()
    with _partitioned(history, host):
        _start_and_watch(history, host, may_refuse=file in _NEEDED_TO_START)
        if file in _NEEDED_TO_START:
            machine.weavemesh("stop", check=False)
    if file in _RECOVERED:
        machine.run("sh", "-c", f"rm -rf {disks.STATE}/*.lost")
    else:
        history.traffic.wait_for_cycle()
        machine.weavemesh("stop", check=False)
        _restore(machine, backup)
    machine.weavemesh("up")


@contextmanager
def _partitioned(history, host):
    steps.partition(history, host)
    yield
    steps.heal(history, host)


def _start_and_watch(history, host, *, may_refuse=False):
    """Start an agent that may not become ready, and let all ends send."""
    machine = history.world.machines[host]
    machine.weavemesh("up", "--wait=10", check=False)
    if not may_refuse:
        wait_until(lambda: machine.weavemesh("status", "--json", check=False).stdout, what=f"the agent of {host}")
        history.laws.query_signed_names(host)
    history.traffic.wait_for_cycle()


def _backup(machine):
    command = ("tar", "-C", "/", "-cf", "/run/backup.tar", *_STATE)
    wait_until(lambda: not machine.run(*command, check=False).returncode, what="a backup without a changed file")
    return file_of(machine, "/run/backup.tar").read_bytes()


def _restore(machine, backup):
    file_of(machine, "/run/backup.tar").write_bytes(backup)
    machine.run("sh", "-ec", f"find {disks.STATE} -mindepth 1 -delete; tar -C / -xf /run/backup.tar")
