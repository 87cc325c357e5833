"""A policy in the mesh file admits a host by its name, as the guide shows."""

import pytest

from tests.toolkit.agent import wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.mesh_file import apply, found_mesh
from tests.toolkit.pages import blocks

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

(POLICY,) = blocks("docs/guides/network-policy.md", "Admit a host")


def test_a_rule_matches_a_host_in_both_families_but_not_its_containers(lab):
    home, vps = lab.lan("home", "vps1")
    found_mesh(home, vps)
    wait_until_well(home, vps)
    web, web_addresses = home.add_container("web")
    tool, tool_addresses = vps.add_container("tool")
    vps_addresses = next(peer["addresses"] for peer in vps.status()["peers"] if peer["ourselves"])

    assert "host:vps1 is " in apply(home, POLICY.text).stdout
    for of_web, of_tool, of_vps in zip(web_addresses, tool_addresses, vps_addresses, strict=True):
        wait_until(lambda address=of_web: vps.reaches(address, 80, seconds=1), what="the host's connection")
        assert web.reaches(of_vps, 443)
        assert not tool.reaches(of_web, 80, seconds=0.3)
        assert not web.reaches(of_tool, 443, seconds=0.3)
    advice = " ".join(home.weavemesh("why", "vps1", "web", "tcp/81").stdout.split())
    assert "add an ingress rule for host:vps1 and tcp/81 to web" in advice

    # The tunnel and the host's address outlast its agent.
    vps.weavemesh("stop")
    assert vps.reaches(web_addresses[0], 80)
    wait_until(lambda: home.weavemesh("rmpeer", "vps1", check=False).returncode == 0, what="the removal")
    wait_until(lambda: not vps.reaches(web_addresses[0], 80, seconds=0.5), what="the end of the host's access")
    assert not vps.reaches(web_addresses[1], 80, seconds=0.3)
    assert "no longer in the mesh: vps1" in " ".join(home.weavemesh("status").stdout.split())
    assert "denied" in home.weavemesh("why", vps_addresses[0], "web", "tcp/80").stdout
    vps.weavemesh("up")
    wait_until(lambda: vps.reaches(web_addresses[0], 80, seconds=1), what="the access of a host that has returned")
