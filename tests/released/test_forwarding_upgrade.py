"""An upgrade closes a host on which a release has enabled forwarding, and takes back a policy that was set in vain."""

import pytest

from tests.toolkit.agent import restart_from
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.skips import require
from tests.toolkit.two_lans import BEHIND, add_nat_bridge, two_lans

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]


@pytest.mark.parametrize("old_source", ["0.5.0"], indirect=True)
@pytest.mark.parametrize("has_unused_docker", [False, True])
def test_only_the_containers_of_other_software_are_routed_afterwards(lab, old_source, has_unused_docker):
    host, neighbour = two_lans(lab)
    if has_unused_docker:
        require("dockerd")
        host.run("touch", "/run/docker.sock")
    host.environment["PYTHONPATH"] = str(old_source)
    host.weavemesh("up")
    container = add_nat_bridge(lab, host, "podman0")
    assert neighbour.answers(BEHIND[0], seconds=2) != has_unused_docker
    restart_from(host, PROJECT)
    wait_until(lambda: all(container.answers(address, seconds=1) for address in BEHIND), what="the container's routes")
    assert not any(neighbour.answers(address, seconds=1) for address in BEHIND)
    host.ip("link", "del", "podman0")
    host.weavemesh("down")
    assert host.run("sysctl", "-n", "net.ipv4.ip_forward", "net.ipv6.conf.all.forwarding").stdout.split() == ["0", "0"]
    assert "weavemesh" not in host.nft("list ruleset")
