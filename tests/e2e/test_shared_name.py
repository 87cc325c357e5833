"""One DNS name stands for all hosts."""

import pytest

from tests.toolkit.agent import SECRET_FILE, wait_until_well
from tests.toolkit.lab import BIN, wait_until
from weavemesh.credentials.cluster_secret import ClusterSecret

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

NAME = "mesh.example.com"


@pytest.fixture
def hosts(lab):
    machines, secret = lab.lan("one", "two", "three", "four"), ClusterSecret.generate().text()
    for machine in machines:
        machine.write_file(SECRET_FILE, secret)
        machine.write_file("/etc/host.conf", "multi on\n")
    return machines


def name_leads_to(machine, *numbers):
    machine.write_file("/etc/hosts", "".join(f"192.0.2.{number} {NAME}\n" for number in numbers))


def assert_one_mesh(*machines):
    def is_one():
        rings = [machine.status()["ipam"] for machine in machines]
        return len({ring["ring_id"] for ring in rings}) == 1 and all(len(r["entries"]) == len(rings) for r in rings)

    wait_until(is_one, what="one ring with all hosts")
    wait_until_well(*machines)
    for machine in machines:
        assert [target["address"] for target in machine.status()["router"]["targets"]] == [f"{NAME}:6783"]


def test_hosts_create_one_mesh_although_an_address_is_dead(hosts):
    for host in hosts:
        name_leads_to(host, 9, 1, 2, 3, 4)
    starts = [host.start(str(BIN / "weavemesh"), "up", NAME) for host in hosts]
    assert [start.wait() for start in starts] == [0] * 4
    assert_one_mesh(*hosts)


def test_hosts_that_saw_different_addresses_agree_later(hosts):
    one, two, *_ = hosts
    name_leads_to(one, 1, 2)
    name_leads_to(two, 1, 2, 3)
    starts = [host.start(str(BIN / "weavemesh"), "up", NAME) for host in (one, two)]
    wait_until(lambda: "2 addresses of initial" in one.weavemesh("status", check=False).stdout, what="the difference")
    name_leads_to(one, 1, 2, 3)
    assert_one_mesh(one, two)
    for start in starts:
        start.wait()


def test_hosts_that_saw_only_themselves_find_each_other_and_later_ones_join(hosts):
    one, two, three, _ = hosts
    for number, host in enumerate((one, two), start=1):
        name_leads_to(host, number)
        host.weavemesh("up", NAME)
    name_leads_to(one, 2)
    assert_one_mesh(one, two)
    name_leads_to(three, 3, 1, 2)
    three.weavemesh("up", NAME)
    assert_one_mesh(one, two, three)
