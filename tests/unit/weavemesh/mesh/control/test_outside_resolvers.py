"""Only the names of targets are asked outside the tunnel, and only of resolvers that no route covers."""

import os
from ipaddress import ip_address, ip_network
from unittest.mock import AsyncMock

from weavemesh.linux import resolv_conf
from weavemesh.mesh.control import outside_resolvers
from weavemesh.mesh.control.outside_resolvers import OutsideResolvers
from weavemesh.mesh.peers.routes import RoutedNetwork, RouteTable

HOME = ip_address("192.168.1.1")
LAB = ip_address("172.21.0.53")
OFFICE = ip_address("172.20.0.53")
GATEWAY = ip_address("203.0.113.9")
TARGETS = {"gateway.example.com:6783": frozenset(), "known.example.com:6783": frozenset([GATEWAY])}


def routed(*texts):
    return tuple(RoutedNetwork(network, "client", prefixes=(network,)) for network in map(ip_network, texts))


async def test_a_host_whose_resolver_is_behind_its_gateway_finds_that_gateway_after_a_restart(tmp_path, monkeypatch):
    monkeypatch.setattr(os, "fsync", id)
    monkeypatch.setattr(outside_resolvers, "_ask", ask := AsyncMock(return_value=[GATEWAY]))
    monkeypatch.setattr(resolv_conf, "upstream_servers", lambda: [OFFICE, HOME, LAB])
    routes = RouteTable()
    routes.set(routed("172.20.0.0/16"))
    before = OutsideResolvers(tmp_path, routes)
    assert await before.stand_in(TARGETS) == {}
    await before.autosave.save_now()

    monkeypatch.setattr(resolv_conf, "upstream_servers", lambda: [OFFICE])
    routes.set(routed("172.20.0.0/16", "172.21.0.0/16"))
    restarted = OutsideResolvers(tmp_path, routes)
    restarted.load()
    assert await restarted.stand_in(TARGETS) == {"gateway.example.com:6783": {GATEWAY}}
    assert {call.args[:2] for call in ask.await_args_list} == {(HOME, "gateway.example.com")}
