"""After a restore, running containers keep their addresses, and get no labels of earlier attachments."""

import json

import pytest

from tests.toolkit.lab import wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

POLICY = "policies: {closed: {for: app=db, in: none}}"


def attach(machine, name, *options):
    return machine.weavemesh("attach", name, *options).stdout.split()[0]


@pytest.mark.parametrize("address", ["10.32.0.5", "10.32.0.6"], ids=["same address", "other address"])
@pytest.mark.long
def test_container_that_was_attached_again_after_the_backup(pair, address):
    host, _ = pair
    host.weavemesh("up")
    host.apply_policy(POLICY)
    host.add_netns("c")
    host.add_netns("gone")
    attach(host, "c", "--label", "app=web", "--address", "10.32.0.5")
    attach(host, "gone", "--label", "app=web", "--address", "10.32.0.6")
    host.run("cp", "-a", "/var/lib/weavemesh", "/var/lib/wm-backup")
    host.weavemesh("detach", "c")
    host.weavemesh("detach", "gone")
    attach(host, "c", "--label", "app=db", "--address", address)

    host.weavemesh("stop")
    host.run("sh", "-c", "rm -rf /var/lib/weavemesh && mv /var/lib/wm-backup /var/lib/weavemesh")
    host.weavemesh("up")

    wait_until(lambda: len(json.loads(host.weavemesh("ps", "--json").stdout)) == 1, what="the ended container to go")
    assert [pod["addresses"][0] for pod in host.status()["pods"]] == [address]
    wait_until(
        lambda: "labels-unknown" in {problem["code"] for problem in host.status()["problems"]}, what="the problem"
    )
    host.add_netns("next")
    assert host.weavemesh("attach", "next", "--address", address, check=False).returncode != 0
    client, _ = host.add_container("client")
    assert not client.answers(address, seconds=2)
