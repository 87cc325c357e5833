"""An agent that is killed, and starts again while no peer answers, admits nobody whom it has denied."""

import pytest

from tests.toolkit.agent import kill_agent, start_mesh, wait_until_well
from tests.toolkit.disks import DISK, RUN, STATE, mount_small_disks
from tests.toolkit.lab import wait_until
from tests.toolkit.policy_stream import POLICY

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


@pytest.mark.parametrize(
    "trouble", ["full disk", *(pytest.param(name, marks=pytest.mark.long) for name in ("none", "full disk and boot"))]
)
def test_a_reused_address_does_not_get_its_old_labels_back(pair, trouble):
    one, two = pair
    mount_small_disks(one)
    start_mesh(one, two)
    one.apply_policy(POLICY)
    _, db = one.add_container("db")
    (web, reused), (friend, _) = (two.add_container(name, {"app": "web"}) for name in ("web", "friend"))
    wait_until(lambda: all(client.answers(db[0], seconds=1) for client in (web, friend)), what="the labels")
    one.restart_agent()
    wait_until_well(one, two)
    if trouble != "none":
        one.run("sh", "-c", f"yes >{DISK}/fill", check=False)

    before = one.run("cksum", f"{STATE}/mesh").stdout
    two.weavemesh("detach", "web")
    stranger = two.add_netns("stranger")
    two.weavemesh("attach", "stranger", "--label=app=stranger", "--address", reused[0])
    wait_until(lambda: not stranger.answers(db[0], seconds=1), what="the denial")
    two.weavemesh("stop")
    if trouble == "full disk and boot":
        wait_until(lambda: one.run("cksum", f"{STATE}/mesh").stdout != before, what="the save", seconds=20)
    kill_agent(one)
    if trouble == "full disk and boot":
        one.run("rm", "-rf", f"{RUN}/peers")

    one.weavemesh("up")
    # This returns once the agent has replaced the rules of its predecessor.
    one.apply_policy("policies: {other: {for: app=other, in: none}}")
    assert not any(stranger.answers(address, seconds=1) for address in db)
    if trouble == "full disk and boot":
        two.weavemesh("up")
    wait_until(lambda: all(friend.answers(address, seconds=1) for address in db), what="the allowed client", seconds=30)
