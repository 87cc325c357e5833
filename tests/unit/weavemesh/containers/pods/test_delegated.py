"""The address of another plugin's pod is released only when it is certain that the pod has ended."""

import os
from ipaddress import IPv4Address, ip_interface, ip_network
from unittest.mock import Mock

import pytest

from weavemesh.base.state_directory import StateDirectory
from weavemesh.containers.pods import delegated
from weavemesh.containers.pods.delegated import DelegatedPods, stored_addresses, stored_gateways
from weavemesh.containers.pods.model import PodAddress

IDENT = "ipam:net/pod/eth0"
ADDRESS = IPv4Address("10.32.0.2")
GATEWAY = IPv4Address("10.32.0.1")


@pytest.mark.parametrize("doubt", ["veth exists", "never had a veth", "in use", "kernel fails", "new address", None])
async def test_a_restarted_agent_knows_a_pod_and_keeps_it_while_there_is_any_doubt(tmp_path, monkeypatch, doubt):
    async def in_thread(work):
        return work(None)

    links = Mock(host_end=Mock(return_value=None if doubt == "never had a veth" else "veth1"))
    links.is_in_use = Mock(return_value=doubt == "in use", side_effect=OSError if doubt == "kernel fails" else None)
    monkeypatch.setattr(os, "fsync", id)
    monkeypatch.setattr(delegated, "in_thread", in_thread)
    monkeypatch.setattr(delegated, "delegated_links", links)
    monkeypatch.setattr(
        delegated, "socket", Mock(if_nameindex=lambda: [(1, "veth1")] if doubt == "veth exists" else [])
    )
    addresses = Mock(mesh=lambda: [ip_network("10.32.0.0/12")], address_of=lambda _: PodAddress(ADDRESS, None))
    with StateDirectory.open(tmp_path) as folder, open(os.devnull) as netns:  # noqa: ASYNC230
        settings = {"gateways": {4: GATEWAY}, "bridge": None, "netns_fd": netns.fileno(), "ifname": "eth0"}
        before = DelegatedPods(addresses, folder)
        await before.add(IDENT, addresses=[ip_interface(ADDRESS)], **settings)
        before._drop_pending(IDENT)
        assert stored_addresses(tmp_path) == {IDENT: ADDRESS}
        assert stored_gateways(tmp_path) == {GATEWAY.packed}
        if doubt == "new address":
            addresses.address_of = lambda _: PodAddress(ADDRESS + 1, None)
        assert await DelegatedPods(addresses, folder).has_ended(IDENT) == (doubt is None)
