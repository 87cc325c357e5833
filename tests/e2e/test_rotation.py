"""The cluster secret is changed while agents run: no packet is lost, and then the old secret is useless."""

import time
from pathlib import Path

import pytest

from tests.toolkit.agent import SECRET_FILE, file_of, start_mesh, wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.pings import Pings
from weavemesh.credentials.cluster_secret import ClusterSecret

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


def accepted(machine):
    """Fingerprints of the secrets that each peer accepts, as seen by this machine."""
    return {peer["nickname"]: peer["secrets"] for peer in machine.status()["peers"]}


def reachable(machine):
    """The peers that this machine reaches over links."""
    return {peer["nickname"] for peer in machine.status()["peers"] if peer["reachable"]}


class KubernetesSecretVolume:
    """A mounted Secret of Kubernetes: read-only, and updated by replacing one symlink."""

    def __init__(self, machine):
        self._folder = file_of(machine, "/run/volume")
        self._versions = 0
        self._folder.mkdir()
        machine.run("sh", "-c", "mkdir -p /etc/weavemesh && mount --bind /run/volume /etc/weavemesh")
        machine.run("mount", "-o", "remount,bind,ro", "/etc/weavemesh")

    def update(self, **content):
        """Replace all files. In the keyword arguments, an underscore stands for a dot."""
        files = {name.replace("_", "."): text for name, text in content.items()}
        self._versions += 1
        data, fresh = self._folder / "..data", self._folder / f"..turn{self._versions}"
        fresh.mkdir()
        for name, text in files.items():
            (fresh / name).touch(mode=0o400)
            (fresh / name).write_text(text)
        link = self._folder / "..data_tmp"
        link.symlink_to(fresh.name)
        link.replace(data)
        for name in files:
            if not (self._folder / name).is_symlink():
                (self._folder / name).symlink_to(Path("..data") / name)
        for shown in self._folder.glob("[!.]*"):
            if shown.name not in files:
                shown.unlink()


def test_a_secret_can_be_changed_by_commands(pair):
    one, other = pair
    start_mesh(one, other)
    mine, theirs = one.add_pod("pod1"), other.add_pod("pod1")
    (old,) = one.status()["peers"][0]["secrets"]

    one.weavemesh("secret", "rotate")
    other.restart_agent()  # an agent with only the old secret can connect to one that accepts both
    wait_until_well(one, other)
    assert "not accepted by" in one.weavemesh("status").stdout
    other.write_file(f"{SECRET_FILE}.next", one.run("cat", f"{SECRET_FILE}.next").stdout)
    other.weavemesh("secret", "rotate")
    wait_until(lambda: "is accepted by all" in one.weavemesh("status").stdout, what="all to accept both")

    one.weavemesh("secret", "rotate", "--forget")
    other.restart_agent()  # an agent that accepts both can connect to one with only the new secret
    wait_until_well(one, other)
    assert mine.answers(str(theirs.ipv4))

    other.weavemesh("secret", "rotate", "--forget")
    new = one.weavemesh("secret", "fingerprint").stdout.strip()
    assert new != old
    wait_until(lambda: accepted(one) == accepted(other) == {"one": [new], "other": [new]}, what="the end")
    wait_until_well(one, other)
    assert mine.answers(str(theirs.ipv4))


@pytest.mark.long
def test_agents_follow_a_mounted_secret_and_exclude_the_old_one(trio):
    """The two hosts get each new version at different times."""
    one, two, thief = trio
    old, new = one.run("cat", SECRET_FILE).stdout, ClusterSecret.generate().text()
    volumes = [KubernetesSecretVolume(machine) for machine in (one, two)]
    for volume in volumes:
        volume.update(secret=old)
    start_mesh(one, two)
    thief.weavemesh("up", "192.0.2.1", "192.0.2.2")
    mine, theirs, stolen = one.add_pod("pod1"), two.add_pod("pod1"), thief.add_pod("pod1")
    wait_until(lambda: stolen.answers(str(mine.ipv4)), what="a first answer")
    wait_until(lambda: mine.answers(str(theirs.ipv4)), what="a first answer")
    wait_until(lambda: reachable(one) == reachable(two) == {"one", "two", "three"}, what="three to be linked")
    (before,) = accepted(one)["one"]

    with Pings(mine, str(theirs.ipv4)) as pings:
        pings.mark()
        volumes[0].update(secret=old, secret_next="a secret with a typo")
        wait_until(lambda: "secret.next" in str(one.status()["problems"]), what="the typo to be named")
        for volume, machine in zip(volumes, (one, two), strict=True):
            volume.update(secret=old, secret_next=new)
            wait_until(lambda m=machine: len(accepted(m)[m.name]) == 2, what="both to be accepted")
            assert {"one", "two"} <= reachable(one)
        after = accepted(one)["one"][0]
        assert after != before
        wait_until(lambda: accepted(two)["one"] == [after, before], what="the news")
        for volume, machine in zip(volumes, (one, two), strict=True):
            volume.update(secret=new)
            wait_until(lambda m=machine: accepted(m)[m.name] == [after], what="the old one to be dropped")
            wait_until(lambda: reachable(one) >= {"one", "two"}, what="the link to be back")
        wait_until(lambda: reachable(one) == reachable(two) == {"one", "two"}, what="the exclusion of the third host")
        # Without this, its WireGuard session would last for three more minutes.
        wait_until(lambda: not stolen.answers(str(mine.ipv4)), what="its tunnel to be gone")
        time.sleep(5)  # time in which it tries to connect again
    assert reachable(one) == reachable(two) == {"one", "two"}
    assert reachable(thief) == {"three"}
    assert pings.answers()
    assert pings.lost_since_mark() == 0
