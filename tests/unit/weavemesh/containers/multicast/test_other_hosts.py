"""Tests that a host can publish memberships only for its own pods, and cannot crowd out the members of other hosts."""

from ipaddress import IPv4Address, IPv4Network
from types import SimpleNamespace

from weavemesh.base.notifier import Notifier
from weavemesh.containers.multicast import all_members, model
from weavemesh.containers.multicast.all_members import AllMembers
from weavemesh.containers.multicast.model import Member, Members
from weavemesh.mesh.directory.model import Entry, UsersChange


class Mesh:
    """A fake mesh that holds the members published by hosts 1 to 255. Host N owns 10.32.N.0/24."""

    def __init__(self):
        self.published, self.named, self.changed = {}, [], Notifier("test")
        self.users_changed = Notifier("test")
        directory = SimpleNamespace(
            hosts=self.published.keys,
            extras_changed=self.changed,
            users_changed=self.users_changed,
            users=lambda host: (
                [Entry(IPv4Address(f"10.32.{host}.1"), "host", "host")] if host in self.published else []
            ),
            attachment=lambda host, _: self.published[host],
        )
        peers = SimpleNamespace(
            own_name=0,
            owned=lambda host: (IPv4Network(f"10.32.{host}.0/24"),),
            lineages=SimpleNamespace(group_of=lambda _: ()),
            excess=SimpleNamespace(note=lambda _, what: self.named.append(what)),
        )
        self.members = AllMembers(directory, peers)

    def say(self, host, *addresses, groups=1):
        joined = tuple((IPv4Address("239.0.0.0") + number).packed for number in range(groups))
        members = (Member(IPv4Address(address), slot, joined) for slot, address in enumerate(addresses))
        self.published[host] = model.encode(Members(tuple(members), 1420))
        self.changed.notify(host)

    def memberships(self):
        return {name: Members(host.members).memberships for name, host in self.members.hosts().items()}


def test_a_member_with_an_address_of_another_host_does_not_count():
    mesh = Mesh()
    mesh.say(1, "10.32.2.5", "10.32.1.5")
    assert [str(member.address) for member in mesh.members.hosts()[1].members] == ["10.32.1.5"]


def test_the_largest_host_loses_its_room_until_there_is_enough(monkeypatch):
    monkeypatch.setattr(all_members, "MEMBERSHIPS_MAX", 100)
    mesh = Mesh()
    mesh.say(1, "10.32.1.5", groups=95)
    assert mesh.memberships() == {1: 95} and not mesh.named
    mesh.say(2, "10.32.2.5", groups=10)
    assert mesh.memberships() == {1: 0, 2: 10} and mesh.named
    mesh.say(2, "10.32.2.5", groups=5)
    assert mesh.memberships() == {1: 95, 2: 5}


def test_a_document_that_says_the_same_changes_nothing():
    mesh = Mesh()
    mesh.say(1, "10.32.1.5")
    before = mesh.members.hosts()
    mesh.say(1, "10.32.1.5")
    assert mesh.members.hosts() is before
    del mesh.published[1]
    mesh.changed.notify(1)
    assert not mesh.members.hosts()


def test_a_host_is_read_again_only_if_a_member_or_the_host_itself_has_changed():
    mesh, outdated = Mesh(), []
    mesh.say(1, "10.32.1.2")
    mesh.members.hosts()
    mesh.members.outdated.watch(lambda: outdated.append(True))
    for address, kind, count in (("10.32.1.3", "pod", 0), ("10.32.1.2", "pod", 1), ("10.32.1.1", "host", 2)):
        mesh.users_changed.notify(1, UsersChange(added=(), removed=(Entry(IPv4Address(address), "name", kind),)))
        assert len(outdated) == count
