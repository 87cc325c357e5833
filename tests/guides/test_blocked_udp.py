"""The guide for networks that block UDP."""

import pytest

from tests.guides.guide import follows
from tests.toolkit.agent import share_secret, wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.login import install
from tests.toolkit.mesh_file import found_mesh, invite
from tests.toolkit.nat import Internet, block_udp, transport_of
from tests.toolkit.proxy import start_proxy

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


@pytest.mark.long
@follows("docs/guides/nat-and-firewalls.md", "Where UDP is blocked")
@pytest.mark.parametrize("service_host", ["host3"], indirect=True)
def test_accepting_tcp(guide, lab, service_host):
    internet = Internet(lab)
    host1, host2 = internet.public("host1"), internet.behind("host2", "symmetric")
    site = internet.site("firewall", "symmetric")
    install({host1: internet.address(host1), service_host: internet.plug_in(site, service_host)})
    block_udp(site.router)
    found_mesh(host1)
    host2.weavemesh(*invite(host1))
    service_host.weavemesh(*invite(host1), "--enable")
    guide.repeat("status", status=1, varying=[r"(?m)\d+\.\d+\.\d+\S*$"])
    guide.run()
    wait_until_well(service_host, host1, host2)


@follows("docs/guides/nat-and-firewalls.md", "Only port 443 is open", "Behind an HTTP proxy")
def test_joining_through_a_proxy(guide, lab):
    internet = Internet(lab)
    host1, proxy = internet.public("host1"), internet.public("proxy.example.com")
    site = internet.site("firewall", "symmetric")
    host4 = internet.host("host4", site)
    install({host4: site.inside_address(host4), **{host: internet.address(host) for host in (host1, proxy)}})
    block_udp(site.router, tcp_only_to=internet.address(proxy))
    start_proxy(proxy, login=("anne", "PASSWORD"))
    guide.run()
    wait_until(lambda: transport_of(host4, host1) == "tcp", what="a tunnel through the proxy")
    wait_until_well(host4, host1)


@pytest.mark.long
@follows("docs/guides/nat-and-firewalls.md", "Change the port of a host")
def test_changing_the_port_of_the_only_public_host(guide, lab):
    internet = Internet(lab)
    site = internet.site("router", "symmetric")
    host1, host2 = internet.public("host1"), internet.host("host2", site)
    install({host1: internet.address(host1), host2: site.inside_address(host2)})
    share_secret(host1, host2)
    host1.weavemesh("up")
    host2.weavemesh("up", "host1")
    assert "HOST:443" in host1.weavemesh("up", "--port", "443", check=False).stderr
    guide.run()
    wait_until_well(host1, host2)
    host1.weavemesh("stop")
    assert "HOST:7000" in host1.weavemesh("up", "--port", "7000").stderr
    host1.restart_agent("--port", "443")
    wait_until_well(host1, host2)
