"""Tests how the agent applies the DNS sections of the mesh file."""

import dns.message
import pytest

from gossip import ConnectTargets, ForgetTargets
from tests.unit.weavemesh.sample_agent import ADDRESSES, running_agent
from weavemesh.config.proxy import Proxy
from weavemesh.containers.dns import systemd_resolved
from weavemesh.containers.dns.resolvers import Resolvers
from weavemesh.containers.dns.signed import SignedDns

HOST, POD = ADDRESSES["host"][0], ADDRESSES["pod"][0]


@pytest.mark.parametrize(("server", "is_spared"), [("127.0.0.53", True), ("169.254.1.1", True), ("192.0.2.53", False)])
async def test_a_host_resolves_its_targets_and_its_proxy_without_the_mesh(tmp_path, monkeypatch, server, is_spared):
    monkeypatch.setattr(systemd_resolved, "is_running", lambda: server == "127.0.0.53")
    (path := tmp_path / "resolv.conf").write_text(f"nameserver {server}\nsearch example.com\n")
    async with running_agent(tmp_path, proxy=Proxy("proxy.example.com", 3128), dns_domain="mesh.internal") as agent:
        service = agent.services["DnsService"]
        service._resolvers, zone = Resolvers(tuple, path=str(path)), service._zone
        service.set_signed(SignedDns(names={"hub.example.org": ("web",)}, resolvers={"example.com": ("172.20.0.53",)}))
        targets = ("VPN.example.com.:6783", "short:443", "hub.example.org:6783", "[2001:db8::1]:6783")
        agent.host.mesh.feed(ConnectTargets(targets, replace=False))
        for name in ("vpn", "short", "proxy"):
            assert (zone.signed.domain_of(f"{name}.example.com") is None) == is_spared
        assert zone.signed.domain_of("a.vpn.example.com") == zone.signed.domain_of("example.com") == "example.com"
        query = dns.message.make_query("hub.example.org", "A")
        assert (zone.answer(query, HOST) is None) == is_spared and zone.answer(query, POD) is not None
        agent.host.mesh.feed(ForgetTargets(targets))
        assert zone.signed.domain_of("vpn.example.com") and zone.answer(query, HOST) is not None


async def test_a_wildcard_spares_a_target_only_for_the_host_itself(tmp_path, monkeypatch):
    monkeypatch.setattr(systemd_resolved, "is_running", lambda: True)
    async with running_agent(tmp_path, dns_domain="mesh.internal") as agent:
        service = agent.services["DnsService"]
        service.set_signed(SignedDns(wildcard_names={"*.example.com": ("172.20.0.7",)}))
        agent.host.mesh.feed(ConnectTargets(("vps1.example.com:6783",), replace=False))
        target, other = (dns.message.make_query(f"{name}.example.com", "A") for name in ("vps1", "wiki"))
        assert service._zone.answer(target, HOST) is None
        assert service._zone.answer(target, POD).answer and service._zone.answer(other, HOST).answer
