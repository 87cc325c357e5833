"""The guide about upgrades and backups."""

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import connect
from tests.toolkit.agent import addresses_of, file_of, resolve, undisturbed, wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.login import HOME

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

BACKUP = f"{HOME}/weavemesh-backup.tar.gz"
CLOSED = "policies: {closed: {for: app=db, in: none}}"


def close_databases(machine):
    machine.apply_policy(CLOSED)


def policies(machine):
    return machine.weavemesh("policy", "list").stdout


def own(machine):
    """What the host knows of itself."""
    (peer,) = [peer for peer in machine.status()["peers"] if peer["ourselves"]]
    return {key: peer[key] for key in ("name", "nickname", "public_key", "owned", "addresses")}


@follows("docs/guides/upgrade-and-backup.md", "Restart the agent", "Check the host")
def test_restarting_an_agent_with_its_options(guide, mesh):
    host1, host2 = mesh
    host2.restart_agent("host1", "--lease", "12h")
    with undisturbed(host1.add_pod("web"), host2.add_pod("cache")):
        guide.run("weavemesh up")
        assert "--lease=12h" in host2.status()["agent"]["options"]
        guide.repeat("weavemesh status")
        guide.run()


@follows("docs/guides/upgrade-and-backup.md", "Make a backup", "Restore a host", "Restore on another machine")
def test_restoring_an_old_backup_here_and_on_another_machine(guide, hosts):
    host1, host2, host3 = hosts["host1"], hosts["host2"], hosts["host3"]
    connect(host1, host2)
    web, early = host1.add_pod("web"), host2.add_pod("early")
    host2.weavemesh("dns", "add", "printer", "192.168.1.9")
    close_databases(host2)
    before = own(host2)
    # As the page says: tar fails if the agent replaces a file meanwhile, and is then run again.
    guide.repeat("tar")
    assert file_of(host2, BACKUP).stat().st_mode & 0o077 == 0

    _, (late, _) = host2.add_container("late")
    host2.weavemesh("dns", "remove", "printer")
    host2.weavemesh("rotate-key")
    wait_until(lambda: own(host2) != before and web.answers(late, seconds=1), what="the new key")
    guide.run("weavemesh up")
    guide.repeat("weavemesh status")
    assert own(host2) == before
    wait_until(lambda: web.answers(str(early.ipv4), seconds=1), what="the pod that the backup knows")
    wait_until(lambda: resolve(web, "printer"), what="the name of the backup")
    assert late in host2.weavemesh("ps").stdout
    assert not web.answers(late, seconds=1), "its labels are lost"

    file_of(host3, BACKUP).write_bytes(file_of(host2, BACKUP).read_bytes())
    host2.ip("link", "set", "eth0", "down")
    guide.run("weavemesh up")
    guide.repeat("weavemesh status")
    assert own(host3) == before
    assert "closed" in policies(host3)
    wait_until(lambda: web.answers(addresses_of(host3)[0], seconds=1), what="the new machine")
    wait_until(lambda: "early" not in host3.weavemesh("ps").stdout, what="the address of a lost pod to be free")
    assert host3.add_pod("new").answers(str(web.ipv4))
    wait_until_well(host1)
