"""Replacing the cluster secret with the commands of the guide loses no packet, and the old secret becomes invalid."""

from functools import partial

import pytest

from tests.kubernetes.pod import start_pods, web
from tests.kubernetes.waiting import wait_until
from tests.toolkit.agent import SECRET_FILE, without_ids
from tests.toolkit.pages import blocks
from tests.toolkit.pings import Pings

pytestmark = [pytest.mark.root, pytest.mark.plain, pytest.mark.timeout(900)]

PAGE = "docs/guides/secrets.md"
MOUNTED_S = 240.0
"""A kubelet updates mounted Secrets about once a minute."""


def linked(mesh):
    """The sets of peers that the agents can reach."""
    statuses = [mesh.status(name) for name in mesh.cluster.nodes]
    return {frozenset(peer["nickname"] for peer in status["peers"] if peer["reachable"]) for status in statuses}


def accepted(mesh):
    """The fingerprints of the secrets that each agent accepts."""
    return {
        tuple(peer["secrets"])
        for name in mesh.cluster.nodes
        for peer in mesh.status(name)["peers"]
        if peer["ourselves"]
    }


def test_replacing_the_secret_loses_no_packet_and_excludes_the_old_one(mesh, administrator):
    cluster = mesh.cluster
    add, look, replace, *_ = blocks(PAGE, "Rotate the secret on Kubernetes")
    one, other, *_ = start_pods(cluster, web("steady"))
    wait_until(partial(one.answers, other.address), what="a first answer")
    intruder = cluster.add_host("intruder")
    intruder.write_file(SECRET_FILE, mesh.secret)
    intruder.weavemesh("up", cluster.nodes["n1"].address)
    wait_until(lambda: linked(mesh) == {frozenset([*cluster.nodes, "intruder"])}, what="the intruder to join")
    ((old,),) = accepted(mesh)

    with Pings(one, other.address) as pings:
        pings.mark()
        administrator.run(add.text)
        wait_until(
            lambda: all(len(found) == 2 for found in accepted(mesh)), seconds=MOUNTED_S, what="both to be accepted"
        )
        ((new, same),) = accepted(mesh)
        assert same == old
        wait_until(
            lambda: (
                f"the new secret {new} is not accepted by" in (status := administrator.run(look.text))
                and "intruder" in status
            ),
            what="the status to name the host without it",
        )
        administrator.run(replace.text)
        wait_until(lambda: accepted(mesh) == {(new,)}, seconds=MOUNTED_S, what="the old one to be dropped")
        wait_until(
            lambda: linked(mesh) == {frozenset(cluster.nodes)},
            what="all links except those of the intruder",
        )
    assert pings.answers()
    assert pings.lost_since_mark() == 0
    reclaim, *_ = blocks(PAGE, "Exclude a compromised node")
    assert "intruder is removed" in without_ids(administrator.run(reclaim.text))
    intruder.weavemesh("stop")
    intruder.weavemesh("reset")
    refused = intruder.weavemesh("up", cluster.nodes["n1"].address, check=False)
    assert refused.returncode == 1
    assert "has a different cluster secret" in refused.stderr
