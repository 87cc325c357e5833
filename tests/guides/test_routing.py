"""The guide about routes."""

import socket
from contextlib import suppress

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import connect, docker_with_images
from tests.toolkit.lab import wait_until
from tests.toolkit.login import HOME, install
from tests.toolkit.office import PRINTER, office_behind

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

PARTNER = "203.0.113.7"


@follows("docs/guides/routes.md", "Add routes", "Connect from a routed network")
def test_routes(guide, hosts, lab):
    host1, host2, host3, internet = hosts.values()
    install({office_behind(lab, host2, host3): PRINTER})
    internet.ip("route", "add", "local", "10.8.3.15", "dev", "lo")
    admitted = "ip daddr 10.8.3.15 ip saddr 192.0.2.1 drop"
    internet.nft(f"table ip wm_admit {{ chain in {{ type filter hook input priority 0; {admitted}; }}; }}")
    connect(host1, host2, host3)
    host1.write_file(f"{HOME}/mesh.yaml", guide.file())
    guide.run("apply")
    guide.repeat("route list", varying=[r"(?<=active )host\d"])
    guide.run()
    assert host1.answers("10.8.3.15")


@pytest.mark.long
@follows("docs/guides/routes.md", "Reach a partner from one address")
def test_a_partner_reaches_published_ports_only_on_its_gateway(guide, hosts):
    host1, _, host3, internet = hosts.values()
    internet.ip("route", "add", "local", PARTNER, "dev", "lo")

    def visits(address):
        with suppress(TimeoutError), internet.call(lambda: socket.create_connection((address, 8080), 2, (PARTNER, 0))):
            return True
        return False

    with docker_with_images(host1) as docker1, docker_with_images(host3) as docker3:
        connect(host1, host3)
        for docker in (docker1, docker3):
            docker.wait_for_network()
            docker("run", "-d", "--name=web", "--network=weavemesh", "-p", "8080:80", "nginx")
            wait_until(lambda: docker("exec", "web", "wget", "-qO-", "127.0.0.1", check=False).stdout, what="web")  # noqa: B023
        wait_until(lambda: visits("192.0.2.1"), what="the published port")
        admitted = f"ip daddr {PARTNER} ip saddr != 192.0.2.3 icmp type echo-request drop"
        internet.nft(f"table ip wm_admit {{ chain in {{ type filter hook input priority 0; {admitted}; }}; }}")
        host1.write_file(f"{HOME}/mesh.yaml", guide.file())
        guide.run()
        wait_until(lambda: host1.answers(PARTNER), what="the route")
        wait_until(lambda: visits("192.0.2.3"), what="the gateway's published port")
        assert not visits("192.0.2.1")
        said = host1.weavemesh("why", PARTNER, docker1.address("web"), "tcp/80").stdout
        assert "published ports do not answer" in said
