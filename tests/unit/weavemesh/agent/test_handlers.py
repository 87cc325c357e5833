"""The answers of the agent over its API."""

import asyncio
import json
from collections.abc import Awaitable, Callable, Mapping
from ipaddress import IPv4Network
from pathlib import Path
from random import Random
from types import SimpleNamespace
from typing import cast

import msgspec
import pytest
from msgspec.structs import replace

import gossip
from ipam_crdt import Allocator, Electorate, Owner
from tests.toolkit.memory_links import MemoryNetwork
from tests.unit.weavemesh.mesh_pair import LinkedPeer, said
from tests.unit.weavemesh.recording_tunnel import RecordingTunnel
from tests.unit.weavemesh.sample_directory import SampleDirectory
from tests.unit.weavemesh.sample_pods import pod_services
from tests.unit.weavemesh.sample_policy import SamplePolicies
from tests.unit.weavemesh.sample_pool import Disk, open_pool, running
from weavemesh.agent.handlers import Handlers
from weavemesh.api.messages import Changed, ConnectRequest, ExposeRequest, ForgetRequest, HideRequest, StopRequest
from weavemesh.api.readiness import ReadinessLog
from weavemesh.base.autosave import Autosave
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.base.types import IPAddress, PublicKey
from weavemesh.check.service import PacketCheck
from weavemesh.config.agent_config import check
from weavemesh.config.options import Options, save_options, saved_options
from weavemesh.connectivity.endpoint_update import DeviceEndpointUpdater
from weavemesh.connectivity.path_mtu import PathMtus
from weavemesh.connectivity.probe_service import TunnelProbes
from weavemesh.connectivity.relay import Relay
from weavemesh.connectivity.service import ConnectivityService
from weavemesh.connectivity.tunnel_prober import Prober
from weavemesh.control.address_pool import AddressPool
from weavemesh.control.membership import Membership
from weavemesh.control.mesh_service import MeshService
from weavemesh.credentials.accepted_secrets import AcceptedSecrets
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.dns.service import DnsService
from weavemesh.flows.service import FlowService
from weavemesh.linux.wireguard.userspace import Userspace
from weavemesh.mirror.service import MirrorService
from weavemesh.peers.summary import Summary
from weavemesh.peers.table import PeerTable
from weavemesh.policy.denials import Denials


async def nothing() -> None:
    return None


async def new_key() -> PublicKey:
    return PublicKey(bytes([9] * 32))


def with_handlers(tmp_path: Path, scenario: Callable[[Handlers], Awaitable[None]]) -> None:
    """Run the scenario with the handlers of a host that is alone in its mesh."""

    async def run() -> None:
        peer = LinkedPeer(MemoryNetwork(), "one")
        peer.driver.feed(gossip.PublishSummary(b"invalid"))
        allocator = Allocator(
            owner=Owner(peer.identity.name),
            universe=IPv4Network("10.32.0.0/12"),
            electorate=Electorate.addressed(0),
            snapshot=None,
            rng=Random(1),
            now=0.0,
            unix_offset=0.0,
        )
        secrets = AcceptedSecrets(ClusterSecret("a secret of the test"))
        peers = PeerTable(peer.mesh, peer.identity, secrets)
        summary = Summary.decode(said(peer, address=None).summary)
        mesh = MeshService(peer.mesh, peer.transport, peers, own=summary, secrets=secrets, save=lambda _: None)
        pool = AddressPool(allocator, save=lambda _: None, feed=mesh.feed, ranges_changed=peers.set_ranges)
        readiness = ReadinessLog()
        readiness.finish("ready")
        pods = pod_services(pool)
        probes = TunnelProbes(
            Prober(rng=Random(1)), PathMtus(device_mtu=1420, unproven=1420, adopted={}, rng=Random(1))
        )
        save_options(tmp_path, Options())
        handlers = Handlers(
            config=check(Options(), state_dir=tmp_path, run_dir=tmp_path, environment={}),
            identity=peer.identity,
            secrets=secrets,
            started_at=1_700_000_000.0,
            mesh=mesh,
            peers=peers,
            pool=pool,
            membership=Membership(peer.mesh, pool, peers.lineages, targets=(), feed=mesh.feed, clock=lambda: 0.0),
            probes=probes,
            paths=ConnectivityService(
                mesh,
                peers,
                probes,
                port=6783,
                epoch=1,
                relay=Relay(enabled=True, last_nonces={}),
                relay_autosave=Autosave(bytes, lambda _: None),
                tunnel=DeviceEndpointUpdater(Userspace("wmnone"), no_addresses),
                interface="wmnone",
            ),
            kernel=RecordingTunnel(),
            pod_services=pods,
            directory=SampleDirectory(),
            dns=DnsService(
                SampleDirectory(),
                domain=None,
                peers=peers,
                addresses=pods.addresses,
                interface="wmnone",
            ),
            policy=SamplePolicies(),
            denials=Denials(SamplePolicies()),
            flow_api=FlowService(SampleDirectory(), Denials(SamplePolicies())),
            mirrors=cast("MirrorService", SimpleNamespace(mirrors=())),
            packets=PacketCheck(perform=pods.perform, mesh=mesh, peers=peers, pool=pool, masquerades=True),
            readiness=readiness,
            waits_for=nothing,
            rotate_key=new_key,
            services=(),
            stop_agent=lambda: None,
            unmet_needs=nothing_unmet,
        )
        await scenario(handlers)
        await pods.close()

    asyncio.run(run())


async def nothing_unmet(*_: object) -> Mapping[str, Problem]:
    return {}


async def no_addresses() -> tuple[IPAddress, ...]:
    return ()


def test_key_is_only_replaced_when_the_agent_is_ready(tmp_path: Path) -> None:
    async def scenario(handlers: Handlers) -> None:
        (sentence,) = (await handlers.rotate()).sentences
        assert PublicKey(bytes([9] * 32)).text() in sentence
        with pytest.raises(UserError, match="is not ready"):
            await replace(handlers, readiness=ReadinessLog()).rotate()

    with_handlers(tmp_path, scenario)


def test_host_alone_in_its_mesh_has_no_problems(tmp_path: Path) -> None:
    async def scenario(handlers: Handlers) -> None:
        report = await handlers.status()
        assert report.ok, report.problems
        assert report.encryption.secret_fingerprint == ClusterSecret("a secret of the test").fingerprint()
        assert [entry.percent for entry in report.ipam.entries] == [100.0]
        assert report.agent.memory_bytes > 1_000_000

    with_handlers(tmp_path, scenario)


def test_host_that_sends_too_much_is_the_first_problem(tmp_path: Path) -> None:
    async def scenario(handlers: Handlers) -> None:
        handlers.peers.excess.note(("m" * 16,), "names")
        report = await replace(handlers, services=(SimpleNamespace(failures=("another",)),)).status(brief=True)
        assert report.problems[0].sentence.startswith(f"{'m' * 16} sends too much (names)")
        assert report.problems[1:] == report.own_problems

    with_handlers(tmp_path, scenario)


def test_host_without_its_tunnel_device_is_not_ready(tmp_path: Path) -> None:
    async def lost() -> str:
        return "the tunnel device is missing"

    async def scenario(handlers: Handlers) -> None:
        assert (await handlers.ready(known=0, wait_s=0)).ready
        without = replace(handlers, waits_for=lost)
        readiness = await without.ready(known=0, wait_s=0)
        assert (readiness.ready, readiness.steps) == (False, ("the tunnel device is missing",))
        (problem,) = (await without.status()).problems
        assert problem.sentence == "this host is not ready: the tunnel device is missing"

    with_handlers(tmp_path, scenario)


def test_problem_of_a_service_is_in_the_status(tmp_path: Path) -> None:
    async def scenario(handlers: Handlers) -> None:
        service = SimpleNamespace(failures=("the disk is full: make room",))
        report = await replace(handlers, services=(service,)).status()
        assert not report.ok
        assert [problem.sentence for problem in report.problems] == ["the disk is full: make room"]

    with_handlers(tmp_path, scenario)


def test_changed_targets_are_saved_and_reported(tmp_path: Path) -> None:
    async def scenario(handlers: Handlers) -> None:
        changed = await handlers.connect(ConnectRequest(targets=("host2", "host3:7000")))
        assert changed.sentences == ("connecting to host2:6783", "connecting to host3:7000")
        assert (await handlers.connect(ConnectRequest(targets=("host2",)))).sentences == ()
        replaced = await handlers.connect(ConnectRequest(targets=("host4",), replace=True))
        assert replaced.sentences == (
            "connecting to host4:6783",
            "host2:6783 is forgotten",
            "host3:7000 is forgotten",
        )
        saved = saved_options(tmp_path)
        assert saved is not None and saved.targets == ("host4:6783",)
        assert (await handlers.forget(ForgetRequest(targets=("host4",)))).sentences == ("host4:6783 is forgotten",)
        assert (await handlers.forget(ForgetRequest(targets=("host9",)))).sentences == ()
        saved = saved_options(tmp_path)
        assert saved is not None and not saved.targets

    with_handlers(tmp_path, scenario)


def test_stop_request_stops_the_agent(tmp_path: Path) -> None:
    async def scenario(handlers: Handlers) -> None:
        stopped: list[bool] = []
        await replace(handlers, stop_agent=lambda: stopped.append(True)).stop(StopRequest())
        assert stopped == [True]

    with_handlers(tmp_path, scenario)


def test_report_is_json_with_counters(tmp_path: Path) -> None:
    async def scenario(handlers: Handlers) -> None:
        report = json.loads(msgspec.json.encode(await handlers.report()))
        assert report["status"]["ok"] is True
        assert report["violations"] == {"gossip": [], "ipam": []}
        assert report["gossip"]["forged"] == 0
        assert report["config"]["port"] == "6783"

    with_handlers(tmp_path, scenario)


@pytest.mark.parametrize(
    ("address", "sentence"),
    [("10.32.0.256", "10.32.0.7"), ("192.0.2.1", "not in 10.32.0.0/24"), ("10.32.0.0", "is reserved")],
)
def test_unusable_exposed_address_is_refused_with_a_remedy(tmp_path: Path, address: str, sentence: str) -> None:
    async def scenario(handlers: Handlers) -> None:
        async with running(open_pool(Disk())) as pool:
            pods = pod_services(pool)
            exposing = replace(handlers, pod_services=pods)
            with pytest.raises(UserError, match=sentence):
                await exposing.expose(ExposeRequest(address=address))
            assert await exposing.hide(HideRequest()) == Changed()
            await pods.close()

    with_handlers(tmp_path, scenario)
