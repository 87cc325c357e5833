"""A host that followed another one's policies under 0.7.0 stays closed through the upgrade, and through its steps."""

import json

import pytest

from tests.toolkit.agent import prepare_for, share_secret, wait_for_only, wait_until_well
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.mesh_file import anchor_of, invite
from tests.toolkit.pings import denied
from tests.toolkit.remedies import follow_remedy

pytestmark = [
    pytest.mark.root,
    pytest.mark.long,
    pytest.mark.timeout(900),
    pytest.mark.parametrize("old_source", ["0.7.0"], indirect=True),
]

CODE = "policy-from-removed"


def start(machine, source, *arguments):
    machine.environment["PYTHONPATH"] = str(source)
    machine.weavemesh("up", "--wait=200", *arguments, timeout_s=230)
    assert (machine.status()["agent"]["version"] == "0.7.0") == (source != PROJECT)


def replace_agent(machine, source, *arguments):
    machine.environment["PYTHONPATH"] = str(source)
    machine.weavemesh("stop")
    prepare_for(machine, source)
    start(machine, source, *arguments)


def allow_only(machine, client, *, to):
    machine.apply_policy(f"policies: {{{to}: {{for: app={to}, in: [{{from: app={client}}}]}}}}")


def wait_for_policies(machine, count):
    wait_until(lambda: machine.status()["policy"]["policies"] == count, what=f"{count} policies on {machine.name}")


def wait_until_reached(client, addresses):
    wait_until(lambda: all(client.answers(address, seconds=1) for address in addresses), what="the allowed flow")


@pytest.mark.parametrize("first", ["leader", "follower"])
def test_no_container_opens_in_either_order(lab, old_source, first):
    leader, follower = lab.lan("leader", "follower")
    share_secret(leader, follower)
    start(leader, old_source)
    allow_only(leader, "web", to="db")
    if first == "leader":
        # An argument, which the upgraded host is not given again.
        start(follower, old_source, "192.0.2.1", "--policy-from=leader")
    else:
        follower.environment["PYTHONPATH"] = str(old_source)
        follower.weavemesh("set", "--policy-from=leader")
        start(follower, old_source, "192.0.2.1")
    wait_for_policies(follower, 1)
    addresses = follower.add_container("db")[1]
    web, guest = leader.add_container("web")[0], leader.add_container("guest")[0]
    wait_until_reached(web, addresses)

    def allow():
        allow_only(follower, "guest", to="db")

    with denied((guest, addresses), allow=allow):
        if first == "leader":
            replace_agent(leader, PROJECT)
            allow_only(leader, "web", to="cache")
            wait_for_policies(follower, 2)
            replace_agent(follower, PROJECT)
        else:
            replace_agent(follower, PROJECT)
            wait_for_only(CODE, follower)
            allow_only(leader, "web", to="cache")
            replace_agent(follower, old_source)
            wait_for_policies(follower, 2)
            replace_agent(follower, PROJECT)
            replace_agent(leader, PROJECT)
        wait_for_only(CODE, follower)
        follower.add_container("cache")
        leader.weavemesh("policy", "delete", "db", "cache")
        wait_until_reached(web, addresses)

        follow_remedy(follower, CODE)
        listed = json.loads(follower.weavemesh("policy", "list", "--json").stdout)
        assert {(policy["name"], policy["source"]) for policy in listed} == {
            ("cache", "mesh file"),
            ("db", "mesh file"),
        }
        # `admin create` has printed this for all hosts, over ssh.
        leader.weavemesh("admin", "trust", anchor_of(follower))
        wait_until_well(leader, follower)
        wait_until_reached(web, addresses)


def test_a_host_that_0_7_0_invites_with_the_option_refuses_containers(lab, old_source):
    inviter, guest = lab.lan("inviter", "guest")
    start(inviter, old_source, "--init", "--policy-from=leader")
    line = invite(inviter)
    assert "--policy-from=leader" in line
    guest.weavemesh(*line)
    guest.restart_agent()
    guest.add_netns("db")
    refused = guest.weavemesh("attach", "db", check=False)
    assert refused.returncode and "--policy-from is no longer supported" in " ".join(refused.stderr.split())
    follow_remedy(guest, CODE)
    guest.weavemesh("attach", "db")
    wait_until_well(guest)
