"""Tests that unusable state aborts startup with a one-sentence error and a remedy."""

from ipaddress import IPv4Address, IPv4Network
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

import ipam_crdt
from gossip import PeerName, Target, TargetPhase, TargetView
from ipam_crdt import Allocator, Electorate, Owner
from tests.toolkit.fake_tunnel import FakeKernel
from tests.unit.weavemesh.mesh.tunnel.overlay_sample import peer, plan_input
from tests.unit.weavemesh.sample_views import summary, view
from weavemesh.agent import startup
from weavemesh.agent.startup import open_allocator, open_relay, refuse_wrong_secret, settle_ipv6_range
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.private_file import write_private
from weavemesh.base.state_directory import FILE_BYTES_MAX, StateDirectory, seal
from weavemesh.base.types import Endpoint
from weavemesh.config.agent_config import check
from weavemesh.config.options import Options
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.credentials.identity import Identity, verify
from weavemesh.mesh.connectivity.relay_server.relay import AllocationRequested, End
from weavemesh.mesh.control.transport.failure import Failure, LinkFailed
from weavemesh.mesh.limits.lineages import unrelated
from weavemesh.mesh.tunnel.mtu import unproven_mtu
from weavemesh.mesh.tunnel.plan import plan

ALONE = Electorate.addressed(0)
IDENTITY = Identity.generate(nickname="one")


def config(options=None):
    return check(options or Options(), state_dir=Path("/state"), run_dir=Path("/run"), environment={})


def snapshot(name=IDENTITY.name, universe="10.32.0.0/12"):
    """Return the snapshot of a peer that has created a ring on its own."""
    allocator = Allocator(
        owner=Owner(name),
        universe=IPv4Network(universe),
        electorate=ALONE,
        snapshot=None,
        rng=Random(1),
        now=0.0,
        unix_offset=0.0,
    )
    return next(output.snapshot for output in allocator.outputs() if isinstance(output, ipam_crdt.Persist))


@pytest.mark.parametrize(("device", "shown"), [(1420, (1420, 1232, 1420)), (8921, (8921, 1232, 1408))])
async def test_path_mtus_are_restored_from_the_routes(device, shown):
    fake = FakeKernel(interface="wm0", clock=lambda: 0.0)
    none = await startup.open_mtus(fake, device_mtu=device, lineage_of=unrelated)
    assert none.mtu(PeerName(peer(2).name), known_ranges(2)) == unproven_mtu(device)
    wish = plan_input({2: "10.33.0.0/24", 3: "10.34.0.0/24"}, peer(2), peer(3), mtu=device)
    await fake.apply(plan(replace(wish, mtus={peer(2).name: device, peer(3).name: 1232})))
    mtus = await startup.open_mtus(fake, device_mtu=device, lineage_of=unrelated)
    assert tuple(mtus.mtu(PeerName(peer(number).name), known_ranges(number)) for number in (2, 3, 4)) == shown


def known_ranges(number):
    return (IPv4Network(f"10.{31 + number}.0.0/24"),)


def test_stored_ring_is_used_with_any_electorate():
    ring_id = open_allocator(config(), IDENTITY, None, snapshot(), 0.0).ring_id
    for electorate in (None, ALONE, Electorate.counted(3)):
        assert open_allocator(config(), IDENTITY, electorate, snapshot(), 0.0).ring_id == ring_id is not None


def test_addresses_come_from_the_default_subnet():
    allocator = open_allocator(config(Options(ipalloc_default_subnet="10.40.16.0/20")), IDENTITY, ALONE, None, 0.0)
    allocator.receive(ipam_crdt.Allocate("pod", 5.0), 0.0)
    (address,) = allocator.allocations().values()
    assert address in IPv4Network("10.40.16.0/20")


@pytest.mark.parametrize(
    ("damage", "sentence", "remedy"),
    [
        (lambda content: content[:-3], "cut short", "weavemesh reset"),
        (lambda content: content[:40] + bytes([content[40] ^ 1]) + content[41:], "checksum", "from a backup"),
        (lambda content: content + b"x", "there is data after its end", "weavemesh reset"),
        (lambda _: b"", "is not a ring file", "weavemesh reset"),
        (lambda _: snapshot("z" * 16), f"the host {'z' * 16}, but this one is {IDENTITY.name}", "of one host"),
        (lambda _: snapshot(universe="10.64.0.0/12"), "the range 10.64.0.0/12", "--ipalloc-range 10.64.0.0/12"),
    ],
    ids=["cut", "changed", "longer", "empty", "of another host", "of another universe"],
)
def test_unusable_ring_file_is_reported_with_a_remedy(damage, sentence, remedy):
    with pytest.raises(UserError) as caught:
        open_allocator(config(), IDENTITY, ALONE, damage(snapshot()), 0.0)
    assert sentence in caught.value.sentence
    assert remedy in caught.value.remedy


@pytest.mark.parametrize("content", [None, b"", b"not sealed", seal(b"garbage"), bytes(FILE_BYTES_MAX + 1)])
def test_unusable_mesh_file_is_ignored(tmp_path, content):
    with StateDirectory.open(tmp_path) as folder:
        if content is not None:
            write_private(tmp_path / "mesh", content, overwrite=True)
        mesh = startup.open_mesh(
            config(), IDENTITY, AcceptedSecrets(ClusterSecret.generate()), folder, (), epoch=1, now=0.0
        )
        assert [peer.name for peer in mesh.peers()] == [IDENTITY.name]
        folder.write(state_files.MESH, mesh.snapshot())
        assert folder.read(state_files.MESH) == mesh.snapshot(), "it is replaced"


def test_gossip_checks_real_signatures_and_proofs_of_the_secret(monkeypatch):
    monkeypatch.setattr(startup, "Mesh", dict)
    secrets = AcceptedSecrets(ClusterSecret.generate())
    arguments = startup.open_mesh(config(), IDENTITY, secrets, Mock(read=lambda _: None), (), epoch=1, now=0.0)
    assert (arguments["verify"], arguments["is_member"]) == (verify, secrets.is_member)


async def test_relay_state_is_restored_unless_it_is_damaged(tmp_path):
    async def lives(folder):
        relay, autosave = open_relay(config(), folder, lineage_of=unrelated)
        assert relay.last_nonces() == {}
        end = End(Endpoint(IPv4Address("192.0.2.1"), 1), Endpoint(IPv4Address("192.0.2.2"), 2))
        relay.receive(AllocationRequested(PeerName("a"), PeerName("b"), end, 2**63, uses_relay=False), 0.0)
        autosave.changed()
        await autosave.save_now()
        assert open_relay(config(), folder, lineage_of=unrelated)[0].last_nonces() == {"a": 2**63}
        (tmp_path / "relay.copy").unlink()
        for damaged in (b"torn", seal(b"no mapping")):
            write_private(tmp_path / "relay", damaged, overwrite=True)
            assert open_relay(config(), folder, lineage_of=unrelated)[0].last_nonces() == {}

    with StateDirectory.open(tmp_path) as folder:
        await lives(folder)


def target(text):
    return TargetView(
        target=Target(text), phase=TargetPhase.WAITING, peer=None, attempts=1, reason=None, next_dial_at=1.0
    )


def test_start_is_refused_only_if_all_targets_have_another_secret():
    one, two = target("h1:1"), target("h2:1")
    wrong = LinkFailed("another secret", Failure.WRONG_SECRET)
    silent = LinkFailed("no answer", Failure.TIMEOUT)
    refuse_wrong_secret((), {}, "abc")
    refuse_wrong_secret((one,), {}, "abc")
    refuse_wrong_secret((one, two), {one.target: wrong, two.target: silent}, "abc")
    with pytest.raises(
        UserError, match=r"h1:1, h2:1 has a different cluster secret from this host \(fingerprint abc\)"
    ):
        refuse_wrong_secret((one, two), {one.target: wrong, two.target: wrong}, "abc")


def test_ipv6_range_of_other_peers_only_matters_at_the_first_start(tmp_path):
    """A single malicious peer must not be able to prevent other hosts from restarting."""
    chosen, other = config(Options(ipalloc_range6="fd00:1::/64")), config()
    publishing = {
        text: view(replace(summary(), ipv6_range=text).encode()) for text in ("fd00:1::/96", "fd00:2::/96", "")
    }
    with StateDirectory.open(tmp_path / "state") as folder:
        with pytest.raises(UserError, match="set --ipalloc-range6 fd00:2::/96"):
            settle_ipv6_range(chosen, folder, [publishing["fd00:2::/96"]])
        with pytest.raises(UserError, match="set --unset ipalloc-range6"):
            settle_ipv6_range(chosen, folder, [publishing[""]])
        # The refused starts must not have stored a range.
        startup.refuse_changed_ipv6_range(other, folder)
        settle_ipv6_range(chosen, folder, [publishing["fd00:1::/96"], publishing["fd00:2::/96"]])
        settle_ipv6_range(chosen, folder, [publishing["fd00:2::/96"]])
        startup.refuse_changed_ipv6_range(chosen, folder)
        with pytest.raises(UserError, match="set --ipalloc-range6 fd00:1::/96"):
            startup.refuse_changed_ipv6_range(other, folder)
