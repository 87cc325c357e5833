"""A member invents hosts and lets them publish names. The names of honest hosts stay as they are."""

import json
from typing import NamedTuple

import pytest

from tests.toolkit.agent import addresses_of, logged_internal_errors, resolve, share_secret, start_mesh
from tests.toolkit.inventor import Remote, inventor
from tests.toolkit.lab import Machine, Pod, resident_mib, wait_until
from weavemesh.mesh.directory.lookup import UNPROVEN_ADDRESSES_MAX

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

HOSTS = 40
OUTSIDE = "198.51.100.9"


class Mesh(NamedTuple):
    one: Machine
    two: Machine
    db: Pod
    """On `two`."""
    member: Remote


@pytest.fixture(scope="module")
def mesh(module_lab):
    one, two, three = module_lab.lan("one", "two", "three")
    share_secret(one, two, three)
    start_mesh(one, two)
    db = two.add_pod("db")
    wait_until(lambda: resolve(one, "db"), what="the name")
    with inventor(three, "192.0.2.1") as member:
        member.say(f"hosts {HOSTS}")
        yield Mesh(one, two, db, member)
    assert logged_internal_errors(one) == []


def entries(machine):
    return int(machine.status()["dns"]["entries"])


def name_arrives(mesh, name):
    pod = mesh.two.add_pod(name)
    wait_until(lambda: resolve(mesh.one, name) == [str(pod.ipv4)], what="the name of a new pod")


@pytest.mark.long
def test_long_names_are_not_kept_as_objects(mesh):
    pid = mesh.one.status()["agent"]["pid"]
    mesh.member.say("names 1 first")
    wait_until(lambda: entries(mesh.one) > HOSTS, what="all hosts")
    before = resident_mib(mesh.one, [pid])
    mesh.member.say(f"names 1024 {'x' * 200}-{{host}}-{{entry}}")
    wait_until(lambda: entries(mesh.one) > 1024 * HOSTS, what="their names")
    assert resident_mib(mesh.one, [pid]) - before < 12, "as objects, they need 1 MiB for each host"
    name_arrives(mesh, "new")


@pytest.mark.long
def test_one_name_for_all_entries(mesh):
    mesh.member.say("names 1000 db")
    wait_until(lambda: 1000 * HOSTS < entries(mesh.one) < 1001 * HOSTS, what="their names")
    for _ in range(10):
        found = resolve(mesh.one, "db")
        assert str(mesh.db.ipv4) in found and len(found) <= 1 + UNPROVEN_ADDRESSES_MAX
    assert resolve(mesh.one, "db.two") == [str(mesh.db.ipv4)]
    assert mesh.one.weavemesh("ipam", "lookup", "demo/db").stdout == f"{mesh.db.ipv4}\n"
    name_arrives(mesh, "newer")


@pytest.mark.parametrize("name", ["db", "DB.", "db.mesh.internal", "demo/db", "two"])
def test_outside_address_does_not_answer_for_a_container_or_host(mesh, name):
    def added():
        return [it["name"] for it in json.loads(mesh.one.weavemesh("dns", "list", "--json").stdout) if it["conflict"]]

    mesh.member.say(f"names 1 {name} {OUTSIDE}")
    wait_until(lambda: added() == [name] * HOSTS, what="their names")
    address = addresses_of(mesh.two)[0] if name == "two" else str(mesh.db.ipv4)
    # The answer for a name that many hosts had is kept for a second.
    wait_until(lambda: resolve(mesh.one, "db") == [str(mesh.db.ipv4)], what="the end of their earlier names")
    assert resolve(mesh.one, "two") == addresses_of(mesh.two)[:1]
    assert OUTSIDE not in resolve(mesh.one, name.rstrip("."))
    assert mesh.one.weavemesh("ipam", "lookup", name).stdout == f"{address}\n"
    assert OUTSIDE not in mesh.one.weavemesh("ps", "--all").stdout


@pytest.mark.long
def test_users_are_told_why_their_name_does_not_answer(mesh):
    mesh.member.say(f"names 1 printer {OUTSIDE}")
    wait_until(lambda: resolve(mesh.one, "printer") == [OUTSIDE], what="a name that nothing in the mesh has")
    reason = "a container or an address on two has this name"
    assert f"does not answer now: {reason}" in mesh.one.weavemesh("dns", "add", "db", OUTSIDE).stdout
    mesh.two.weavemesh("stop")
    mesh.two.ip("link", "set", "eth0", "down")
    wait_until(lambda: resolve(mesh.one, "db") != [str(mesh.db.ipv4)], what="the end of the name")
    assert resolve(mesh.one, "db") == []
    assert reason in mesh.one.weavemesh("dns", "list").stdout
    mesh.two.ip("link", "set", "eth0", "up")
    mesh.two.weavemesh("up")
    mesh.db.cni("DEL")
    wait_until(lambda: resolve(mesh.one, "db") == [OUTSIDE], what="the name that is free now")
