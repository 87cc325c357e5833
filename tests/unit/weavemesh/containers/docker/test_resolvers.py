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
        ({"dockerd": MESH}, False),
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
