"""The file of a device with `--internet` suits the WireGuard apps of all systems."""

import secrets
from ipaddress import ip_address, ip_network

import pytest

from tests.unit.weavemesh.sample_agent import running_agent
from weavemesh.access.devices.requests import ADD_DEVICE
from weavemesh.base.types import PublicKey


@pytest.mark.parametrize("excluded", ["172.20.0.7", "fd20::7"])
@pytest.mark.parametrize("host", ["203.0.113.1", "[2001:db8::1]"])
async def test_with_exclusions_it_has_no_default_route_and_omits_network_zero(tmp_path, excluded, host):
    key = PublicKey(secrets.token_bytes(32)).text()
    async with running_agent(tmp_path) as agent:
        settings = await agent.ask(
            ADD_DEVICE, name="laptop", public_key=key, has_internet=True, excluded=(excluded,), endpoint=f"{host}:6787"
        )
    networks, wanted = [*map(ip_network, settings.networks)], ("1.0.0.0", "198.51.100.7", "2001:db8::2", "fd57::1")
    assert all(network.prefixlen for network in networks)
    for text in (*wanted, "0.0.0.0", "0.255.255.255", excluded, host.strip("[]")):
        assert any(ip_address(text) in network for network in networks) == (text in wanted), text
