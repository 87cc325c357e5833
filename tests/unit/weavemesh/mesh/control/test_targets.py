"""`forget` and `rmpeer` drop the targets of a host, but none that may lead to another."""

from ipaddress import ip_address
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from gossip import TargetPhase
from weavemesh.base.types import Endpoint
from weavemesh.mesh.control.requests import ConnectRequest, ForgetRequest
from weavemesh.mesh.control.targets import Targets

V6, NAT = "[2001:db8::1]:6783", "192.0.2.9:6783"
ENDPOINTS = {"a": (V6, NAT), "b": (NAT,)}
# Each target has the address to which it resolves, and the peers that have answered there.
TARGETS = {
    V6: ("2001:db8::1", ()),
    NAT: ("192.0.2.9", ()),
    "vpn.example:6783": ("2001:db8::1", ()),
    "pool.example:6783": ("2001:db8::1", ("a", "b")),
    "two:6783": ("192.0.2.2", ("b",)),
    "192.0.2.2:443": ("192.0.2.2", ("b",)),
}


def summary_of(peer):
    return Mock(public_endpoints=lambda: map(Endpoint.parse, ENDPOINTS[peer.name]))


@pytest.fixture
def forget(monkeypatch):
    async def forget(*, targets=(), discovery=True, **fields):
        mesh, pool, membership = Mock(), Mock(), Mock(nicknames=lambda: {"a": "One.example", "b": "two"})
        mesh.core.targets = lambda: [Mock(target=target, peers=peers) for target, (_, peers) in TARGETS.items()]
        mesh.core.peers = lambda: [SimpleNamespace(name=name) for name in ENDPOINTS]
        mesh.core.reachable, pool.allocator.gone = lambda: ["b"], lambda: ("a",)
        config = Mock(port=6783, discovery=discovery, state_dir=Path("/nonexistent"))
        service = Targets(config, mesh, Mock(), pool, membership, Mock())
        service._file = AsyncMock()
        service._resolved = {target: [ip_address(address)] for target, (address, _) in TARGETS.items()}
        changed = await service.forget(ForgetRequest(targets=targets, **fields))
        return {*mesh.feed.call_args.args[0].targets} & {*TARGETS}, " ".join(changed.sentences)

    monkeypatch.setattr("weavemesh.mesh.control.targets.summary_of", summary_of)
    return forget


@pytest.mark.parametrize(
    ("name", "expected"),
    [("one", {V6, "vpn.example:6783"}), ("b", {"two:6783", "192.0.2.2:443"}), ("two", {"two:6783"})],
)
async def test_a_name_means_all_targets_of_that_host_unless_it_is_a_target(forget, name, expected):
    assert (await forget(targets=(name,), hosts=(name,)))[0] == expected


@pytest.mark.parametrize("name", ["", "one", "two"])
async def test_a_removal_drops_addresses_but_keeps_dns_names_and_running_hosts(forget, name):
    dropped, said = await forget(removed=name)
    assert dropped == {V6} and "forget vpn.example:6783" in said


async def test_without_discovery_a_removal_only_names_the_command(forget):
    dropped, said = await forget(removed="one", discovery=False)
    assert not dropped and f"forget '{V6}'" in said


@pytest.mark.parametrize(
    ("ephemeral", "current", "added", "dropped"),
    [
        ("a", "b", (), {V6}),
        ("", "b", (), set()),
        ("a", "ab", (), set()),
        ("ab", "b", (), set()),
        ("a", "b", (V6,), set()),
    ],
    ids=["removed", "permanent", "only silent", "no permanent host is reachable", "just added"],
)
async def test_the_address_of_a_removed_ephemeral_host_is_dropped(monkeypatch, ephemeral, current, added, dropped):
    monkeypatch.setattr("weavemesh.mesh.control.targets.summary_of", summary_of)
    mesh, pool = Mock(), Mock()
    views = [Mock(target=target, peers=peers, phase=TargetPhase.WAITING) for target, (_, peers) in TARGETS.items()]
    mesh.core.targets.return_value = views
    mesh.core.peers.return_value = [SimpleNamespace(name=name) for name in ENDPOINTS]
    mesh.core.names.return_value = [*ENDPOINTS]
    mesh.core.reachable.return_value = ["b"]
    pool.allocator.is_ephemeral = set(ephemeral).__contains__
    membership = Mock(current_peers=lambda: set(current))
    service = Targets(Mock(port=6783, state_dir=Path("/nonexistent")), mesh, Mock(), pool, membership, Mock())
    service._file = AsyncMock(unstored=lambda _: ())
    service._resolved = {target: [ip_address(address)] for target, (address, _) in TARGETS.items()}
    await service.connect(ConnectRequest(targets=added))
    mesh.feed.reset_mock()
    await service.forget_vanished()
    assert {target for call in mesh.feed.call_args_list for target in call.args[0].targets} == dropped
