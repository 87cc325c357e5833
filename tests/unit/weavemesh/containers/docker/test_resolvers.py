"""A container counts as using the mesh's DNS server however it has got that resolver."""

from ipaddress import ip_address

import msgspec
import pytest

from weavemesh.containers.docker import resolvers
from weavemesh.containers.docker.engine_api import Container
from weavemesh.linux.resolv_conf import ResolvConf

MESH, OTHER = "169.254.1.1", "192.0.2.53"


@pytest.mark.parametrize(
    ("given", "is_named"),
    [
        ({}, True),
        ({"own": [OTHER, MESH]}, False),
        ({"dockerd": [MESH]}, False),
        ({"dockerd": [], "host": MESH}, False),
        ({"own": [OTHER], "dockerd": [MESH]}, True),
        ({"dockerd": [OTHER], "host": MESH}, True),
        ({"mount": "/etc/resolv.conf"}, False),
    ],
)
def test_the_resolvers_come_from_the_container_or_dockerd_or_the_host(monkeypatch, given, is_named):
    monkeypatch.setattr(resolvers.daemon, "settings", lambda: {"dns": given.get("dockerd")})
    monkeypatch.setattr(resolvers.resolv_conf, "read", lambda: ResolvConf((ip_address(given.get("host", OTHER)),)))
    described = {"Id": "1", "Name": "/db", "State": {}, "HostConfig": {"Dns": given.get("own")}}
    container = msgspec.convert(described | {"Mounts": [{"Destination": given.get("mount", "/data")}]}, Container)
    assert resolvers.without_mesh_dns([container]) == ["1"] * is_named


@pytest.mark.parametrize(
    ("given", "is_bypass"),
    [
        ({}, True),
        ({"version": "27.5.1"}, False),
        ({"version": "27.5.1", "host": "127.0.0.53"}, True),
        ({"own": [OTHER]}, False),
        ({"dockerd": [OTHER]}, False),
        ({"networks": ["bridge"]}, False),
        ({"networks": ["back"]}, False),
        ({"networks": ["back", "weavemesh"]}, True),
        ({"networks": ["back"], "version": "20.10.24+dfsg1", "host": "127.0.0.53"}, True),
    ],
)
def test_queries_that_dockerd_sends_from_the_host_are_a_bypass(monkeypatch, given, is_bypass):
    monkeypatch.setattr(resolvers.daemon, "settings", lambda: {"dns": given.get("dockerd")})
    monkeypatch.setattr(resolvers.resolv_conf, "read", lambda: ResolvConf((ip_address(given.get("host", OTHER)),)))
    networks = {"Networks": {name: {} for name in given.get("networks", ["weavemesh"])}}
    described = {"Id": "1", "Name": "/db", "State": {}, "HostConfig": {"Dns": given.get("own")}}
    container = msgspec.convert(described | {"NetworkSettings": networks}, Container)
    problems = resolvers.bypasses(
        [container], internal_networks={"back"}, docker_version=given.get("version", "28.0.0")
    )
    assert [problem.subject for problem in problems] == ["db"] * is_bypass
