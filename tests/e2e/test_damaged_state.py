"""Files of the state folder are damaged or missing. Pods keep their addresses, and nothing that was closed opens."""

import json

import pytest

from tests.toolkit.agent import bring_up, file_of, resolve, undisturbed, wait_until_connected, wait_until_well
from tests.toolkit.damage import DAMAGES
from tests.toolkit.lab import wait_until
from tests.toolkit.remedies import follow_remedy

STATE = "/var/lib/weavemesh"
POLICY = "policies: {database: {for: app=db, in: [{from: app=web}]}}"


def lose(machine, *names, damage="missing"):
    """Stop the agent, and damage these files. They have no copies, as in the folder of an earlier release."""
    machine.weavemesh("stop")
    for name in names:
        DAMAGES[damage](state(machine) / name)
        (state(machine) / f"{name}.copy").unlink(missing_ok=True)


def state(machine):
    return file_of(machine, STATE)


def addresses(machine):
    """Who this host is, and which addresses it and its pods have."""
    status = machine.status()
    (own,) = [peer for peer in status["peers"] if peer["ourselves"]]
    pods = {pod["ident"]: pod["addresses"] for pod in status["pods"]}
    return {key: own[key] for key in ("name", "owned", "addresses", "ring_id")} | pods


def problems(machine):
    return "\n".join("{code}: {sentence}; {remedy}".format(**problem) for problem in machine.status()["problems"])


def close_a_database(machine):
    """Add a container that a policy closes, and return its address."""
    _, (address, _) = machine.add_container("db")
    machine.write_file("/etc/policy.yaml", POLICY)
    machine.weavemesh("policy", "apply", "/etc/policy.yaml")
    return address


@pytest.mark.long
def test_each_damage_of_each_file_loses_nothing(pair):
    one, other = pair
    near, far = bring_up(one, other)
    closed = close_a_database(one)
    one.weavemesh("dns", "add", "printer", "192.168.1.9")
    one.weavemesh("ipam", "allocate", "scanner")
    wait_until_connected(near, far)

    def view():
        listed = [one.weavemesh(*command.split(), "--json").stdout for command in ("policy list", "dns list", "ps")]
        return [addresses(one), *map(json.loads, listed)]

    wait_until_well(one)
    before = view()
    files = {"identity.key", "wireguard.key", "ring", "names", "policies", "mesh", "answered", "epoch", "ipv6-range"}
    with undisturbed(near, far):
        for damage, act in DAMAGES.items():
            wait_until(lambda: all((state(one) / name).exists() for name in files), what="all files")
            one.weavemesh("stop")
            for name in (*files, "last-options.json", "lock"):
                act(state(one) / name)
            one.weavemesh("up")
            wait_until_well(one)
            wait_until(lambda: view() == before, what=f"the state before the damage: {damage}")
            assert not far.answers(closed, seconds=0.3)
    assert (state(one) / "ring.damaged").read_bytes() == b""
    one.weavemesh("reset")
    assert not state(one).exists()


def test_the_first_host_gets_its_ring_from_the_others(pair):
    one, other = pair
    one.weavemesh("up")
    ended = one.add_pod("ended")
    near, far = bring_up(one, other)
    ended.cni("DEL")
    one.weavemesh("expose")
    wait_until_connected(near, far)
    before = addresses(one)
    with undisturbed(near, far):
        for damage, names, options in (
            ("missing", ["ring"], ["--no-resume", "--initial-peers", "1"]),
            ("zeros", ["ring", "mesh", "epoch", "ipv6-range", "answered"], []),
        ):
            lose(one, *names, damage=damage)
            one.weavemesh("up", *options, "--wait", "55")
            assert addresses(one) == before
            wait_until_well(one, other)

        other.weavemesh("stop")
        lose(one, "ring", "mesh")
        refused = one.weavemesh("up", "--wait", "3", check=False)
        assert refused.returncode == 1
        wait_until(lambda: "ring-lost" in problems(one), what="the reason")
        assert f"remove {STATE}/wait-for-ring" in problems(one)
        assert "--no-resume" not in problems(one)
        one.restart_agent("--wait", "0")
        other.weavemesh("up")
        wait_until_well(one, other)
    assert addresses(one) == before
    assert one.weavemesh("hide").stdout.count("10.32.0.") == 1
    new = [one.add_pod(f"new{number}") for number in range(3)]
    assert near.ipv4 not in [pod.ipv4 for pod in new]
    wait_until_connected(new[0], far)

    other.weavemesh("reset")
    before = addresses(one)
    wait_until(lambda: not one.status()["ok"], what="the other host to be missed")
    lose(one, "ring")
    one.weavemesh("up", "--wait", "0")
    wait_until(lambda: (state(one) / "wait-for-ring").exists(), what="the agent to wait")
    (state(one) / "wait-for-ring").unlink()
    one.weavemesh("up")
    assert addresses(one) == before | {"owned": ["10.32.0.0/12"]}


@pytest.mark.long
def test_founders_that_have_lost_their_rings_elect_no_second_one(trio):
    hosts = ("192.0.2.1", "192.0.2.2", "192.0.2.3")
    for machine in trio:
        machine.weavemesh("up", *hosts, "--wait", "0")
    for machine in trio:
        machine.weavemesh("up")
    wait_until_well(*trio)
    before = [addresses(machine) for machine in trio]
    trio[2].weavemesh("stop")
    for machine in trio[:2]:
        lose(machine, "ring")
    trio[0].weavemesh("up", "--wait", "0")
    assert trio[1].weavemesh("up", "--wait", "5", check=False).returncode == 1
    trio[2].weavemesh("up")
    wait_until_well(*trio)
    assert [addresses(machine) for machine in trio] == before


@pytest.mark.long
def test_a_host_that_was_alone_comes_up_again(pair):
    one, _ = pair
    one.weavemesh("up")
    pods = one.add_pod("first"), one.add_pod("second")
    before = addresses(one)
    with undisturbed(*pods):
        lose(one, "ring")
        one.weavemesh("up")
    one.weavemesh("down")
    lose(one, "ring", damage="cut off")
    one.weavemesh("up")
    assert addresses(one) == before
    wait_until_connected(*pods, one.add_pod("third"))
    wait_until_well(one)

    lose(one, "ring", "mesh")
    one.weavemesh("up")
    assert pods[0].answers(str(pods[1].ipv4))
    assert "older containers have only IPv4; recreate the containers at 10.32.0.2 and 2 more" in problems(one)

    one.weavemesh("reset")
    one.weavemesh("up")
    one.weavemesh("down")
    for path in state(one).iterdir():
        if path.name not in ("identity.key", "wireguard.key", "epoch"):
            path.unlink()
    one.weavemesh("up")  # as after a first start that was interrupted


def test_lost_policies_close_the_containers_and_lost_names_are_reported(pair):
    one, other = pair
    near, far = bring_up(one, other)
    closed = close_a_database(one)
    for damage in ("missing", "flipped bit"):
        lose(one, "policies", damage=damage)
        if damage != "missing":
            one.weavemesh("down")  # removes the rules
        one.weavemesh("up")
        assert "apply the policies again, and then run `weavemesh policy delete policies-were-lost`" in problems(one)
        assert not far.answers(closed, seconds=1)
        one.weavemesh("policy", "apply", "/etc/policy.yaml")
        follow_remedy(one, "policies-lost")
        wait_until_connected(near, far)
        wait_until_well(one)

    lose(one, "names", "wireguard.key", "epoch", "ipv6-range", damage="empty")
    one.weavemesh("up")
    assert f"repeat `weavemesh dns add`, and then remove {STATE}/names.lost" in problems(one)
    wait_until(lambda: resolve(far, "db") == [closed], what="the name of the running container")
    assert not far.answers(closed, seconds=1)
    (state(one) / "names.lost").unlink()
    assert "names" not in problems(one)
