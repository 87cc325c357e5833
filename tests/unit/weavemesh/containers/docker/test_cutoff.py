"""While the host has no rules, exactly the mesh's Docker containers are cut off from Docker's bridges."""

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.containers.docker.fake_dockerd import container_id, container_veths
from weavemesh.containers.docker import cutoff


class Kernel:
    def __init__(self):
        self.ends = {
            **container_veths(1, ident="_docker/020000000001/eth", label="web"),
            **container_veths(2, ident=f"attached/{container_id('db')}/eth1", label="db"),
            **container_veths(3, ident="podman/0123/eth0", label="not-docker"),
            **container_veths(4),
            **container_veths(5, ident="x" * 300),
        }
        self.ends["second"] = replace(self.ends["veth1"], index=11)
        self.down = set()

    def set_state(self, end, *, is_up, alias):
        (name,) = (name for name, known in self.ends.items() if known.index == end.index)
        self.ends[name] = replace(end, alias=alias)
        self.down = self.down - {name} if is_up else self.down | {name}


@pytest.fixture
def kernel(monkeypatch):
    kernel = Kernel()
    monkeypatch.setattr(cutoff, "veths", lambda: dict(kernel.ends))
    monkeypatch.setattr(cutoff, "set_state", kernel.set_state)
    return kernel


@pytest.mark.parametrize(
    ("is_temporary", "until", "waiting"),
    [(True, "the next `weavemesh up`", {"web", ""}), (False, "they are recreated", {""})],
)
def test_all_bridge_ports_of_containers_in_the_mesh_go_down(kernel, is_temporary, until, waiting):
    assert cutoff.cut_off(is_temporary=is_temporary) == [f"cut off from Docker's bridges until {until}: db, web"]
    assert kernel.down == {"veth1", "second", "veth2"}
    assert cutoff.waiting_containers() == waiting
    assert {problem.subject for problem in cutoff.problems()} == waiting


def test_a_reconnected_port_is_up_and_no_longer_marked(kernel):
    cutoff.cut_off(is_temporary=True)
    cutoff.reconnect([kernel.ends["veth1"], kernel.ends["second"]])
    assert kernel.down == {"veth2"}
    assert cutoff.waiting_containers() == {""}


def test_a_container_without_bridge_ports_is_not_mentioned(kernel):
    kernel.ends = {name: end for name, end in kernel.ends.items() if not end.bridge}
    assert cutoff.cut_off(is_temporary=True) == []


def test_the_mark_keeps_the_form_that_the_adjacent_release_writes(kernel):
    kernel.ends["veth4"] = replace(kernel.ends["veth4"], alias="cut off by weavemesh:old")
    assert cutoff.waiting_containers() == {"old"}
