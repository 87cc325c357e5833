"""Tests for an agent's services as a whole: their order, and their responses on the only host of a mesh."""

import asyncio
from functools import partial
from ipaddress import IPv4Network
from random import Random
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
from msgspec.structs import replace

from tests.toolkit.stored_options import save_options
from tests.unit.weavemesh import sample
from tests.unit.weavemesh.local_api import serving
from tests.unit.weavemesh.recording_tunnel import RecordingTunnel
from tests.unit.weavemesh.sample_host import lone_host
from tests.unit.weavemesh.sample_pods import pod_service
from tests.unit.weavemesh.sample_pool import Disk, open_pool, running
from weavemesh.agent.agent import run_services
from weavemesh.agent.boot_gate import BootGate
from weavemesh.agent.process import AgentProcess
from weavemesh.api.agent_process import SOCKET_NAME
from weavemesh.api.client import ApiClient
from weavemesh.api.requests import READY, STOP
from weavemesh.base.autosave import Autosave
from weavemesh.base.errors import UserError
from weavemesh.base.grace import lasting
from weavemesh.base.problem import Problem
from weavemesh.base.request import Changed, Nothing
from weavemesh.base.service import Service
from weavemesh.base.types import PublicKey
from weavemesh.config.last_start import saved_options
from weavemesh.config.options import Options
from weavemesh.containers.pods.requests import EXPOSE, HIDE, ExposeRequest
from weavemesh.linux.wireguard.userspace import Userspace
from weavemesh.mesh.connectivity.device.endpoint_update import DeviceEndpointUpdater
from weavemesh.mesh.connectivity.liveness.absent_peers import AbsentPeers
from weavemesh.mesh.connectivity.liveness.stopped_agents import StoppedAgents
from weavemesh.mesh.connectivity.probing.path_mtu import PathMtus
from weavemesh.mesh.connectivity.probing.probe_service import TunnelProbes
from weavemesh.mesh.connectivity.probing.tunnel_prober import Prober
from weavemesh.mesh.connectivity.relay_server.relay import Relay
from weavemesh.mesh.connectivity.service import ConnectivityService
from weavemesh.mesh.control.keys import KeyService
from weavemesh.mesh.control.requests import CONNECT, FORGET, ROTATE_KEY, ConnectRequest, ForgetRequest
from weavemesh.mesh.control.targets import Targets
from weavemesh.mesh.peers.config_summary import ConfigSummary
from weavemesh.operations.status import collect, host_requirements, problem_log, text
from weavemesh.operations.status.codes import ROUTE_MISSING, UDP_BLOCKED
from weavemesh.operations.status.requests import ALL_FIELDS, BRIEF, LOCAL, LOCAL_STATUS, REPORT, STATUS
from weavemesh.operations.status.service import StatusService
from weavemesh.policy.codes import LABELS_UNKNOWN


class Troubled(Service):
    """A service that the agent has no built-in knowledge of."""

    def __init__(self):
        self.wrong = []

    async def problems(self):
        return self.wrong

    async def status(self):
        return {"groups": ["239.1.1.1"]}

    def status_lines(self):
        return [("Groups", "1")]


@pytest.fixture
def troubled():
    return Troubled()


@pytest.fixture
def waits_for():
    return AsyncMock(return_value=None)


@pytest.fixture
def services():
    return []


@pytest.fixture
def play(tmp_path, monkeypatch, troubled, waits_for, services):
    """Run a scenario, passing it the host and a function that sends requests to the host's services."""
    monkeypatch.setattr(host_requirements, "unmet", AsyncMock(return_value=[]))

    async def run(scenario):
        with lone_host(tmp_path) as host:
            await serve(host, scenario)

    async def serve(host, scenario):
        mesh, peers, pool, membership = host.mesh, host.peers, host.pool, host.membership
        paths = ConnectivityService(
            replace(host.config, interface="wmnone"),
            mesh,
            peers,
            TunnelProbes(Prober(PathMtus(device_mtu=1420, unproven=1420, adopted={}, rng=Random(1)), rng=Random(1))),
            transport=Mock(),
            epoch=1,
            relay=Relay(enabled=True, last_nonces={}),
            relay_autosave=Autosave(bytes, lambda _: None),
            tunnel=DeviceEndpointUpdater(Userspace("wmnone"), AsyncMock(return_value=()), applying=asyncio.Lock()),
            viewer=host.viewer,
        )
        save_options(tmp_path, Options())
        pods = pod_service(pool)
        stopped = StoppedAgents(mesh.core, peers, paths.probes)
        host.readiness.finish("ready")
        services[:] = [
            KeyService(
                mesh,
                peers,
                membership,
                Mock(rotate=AsyncMock(return_value=NEW_KEY)),
                host.readiness,
                every_s=None,
                without_gossip=AsyncMock(return_value=[]),
            ),
            Targets(host.config, mesh, peers, pool, membership, AsyncMock(return_value=())),
            troubled,
            StatusService(
                host,
                kernel=RecordingTunnel(),
                paths=paths,
                stopped=stopped,
                absent_peers=AbsentPeers(mesh, peers, pool, paths.probes, host.folder),
                pods=pods,
                services=services,
            ),
            AgentProcess(host, waits_for=waits_for),
        ]
        async with serving(tmp_path, *services):
            await scenario(host, partial(asyncio.to_thread, ApiClient(tmp_path / SOCKET_NAME).ask))
        await pods.close()

    return lambda scenario: asyncio.run(run(scenario))


NEW_KEY = PublicKey(bytes([9] * 32))
FULL = Problem(code="full", subject="table", sentence="the table is full", remedy="make room")


@pytest.mark.simulated_time
async def test_services_start_when_the_one_before_is_ready_and_stop_in_reverse():
    events, stopped = [], asyncio.Event()

    class Step(Service):
        def __init__(self, name):
            self.name, self.runs = name, asyncio.Event()

        async def run(self):
            await asyncio.sleep(0.01 * (2 - self.name))
            events.append(f"{self.name} runs")
            self.runs.set()
            if self.name == 2:
                stopped.set()
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(0.01 * self.name)
                events.append(f"{self.name} ends")

        async def ready(self):
            await self.runs.wait()

    await run_services([*map(Step, range(3))], until=stopped, may_refuse=lambda: False, gate=BootGate(id))
    assert events == ["0 runs", "1 runs", "2 runs", "2 ends", "1 ends", "0 ends"]


def test_service_adds_its_fields_lines_and_problems_to_the_status(play, troubled, caplog, monkeypatch):
    monkeypatch.setattr(problem_log, "ENDED_S", 1e-9)

    async def scenario(_, ask):
        report = await ask(STATUS)
        assert report.ok, report.problems
        assert [entry.percent for entry in report.ipam.entries] == [100.0]
        assert report.agent.memory_bytes > 1_000_000
        assert "Groups: 1\n" in text.overview(report)
        assert (await ask(ALL_FIELDS))["groups"] == ["239.1.1.1"]
        for wrong in ([FULL], [FULL], []):
            troubled.wrong = wrong
            assert list((await ask(STATUS)).problems) == wrong

    with caplog.at_level("INFO", "weavemesh"):
        play(scenario)
    logged = [(record.msg, record.fields["code"]) for record in caplog.records if "code" in record.fields]
    assert logged == [("problem", "full"), ("problem-ended", "full")]


def test_local_status_has_the_values_of_a_report_but_no_diagnosis(play):
    async def scenario(_, ask):
        report, local = await ask(STATUS), await ask(LOCAL_STATUS, LOCAL)
        assert (local.agent.name, local.pods, local.dns) == (report.agent.name, report.pods, report.dns)
        assert (local.ipam.range, local.ipam.ipv6_range) == (report.ipam.range, report.ipam.ipv6_range)
        assert not (await ask(ALL_FIELDS, LOCAL)).keys() & {"peers", "problems"}

    play(scenario)


@pytest.mark.parametrize("has_moved", [False, True])
def test_missing_route_is_reported_only_if_it_is_still_wanted(play, services, monkeypatch, has_moved):
    block = IPv4Network("10.32.16.0/20")
    peer = SimpleNamespace(public_key=NEW_KEY.text(), foremost=True)

    def device(*allowed_ips):
        return SimpleNamespace(interface="wm0", peers=[SimpleNamespace(public_key=NEW_KEY, allowed_ips=allowed_ips)])

    async def without_any_route(_, routes, _routed):
        return [ROUTE_MISSING(f"no route to {network}", remedy="") for network in routes]

    async def scenario(*_):
        (status,) = (service for service in services if isinstance(service, StatusService))
        monkeypatch.setattr(host_requirements, "unmet", without_any_route)
        monkeypatch.setattr(RecordingTunnel, "observe", AsyncMock(return_value=device(*[] if has_moved else [block])))
        problems = await status._unmet_requirements(device(block), [peer], ())
        assert [problem.sentence for problem in problems] == ([] if has_moved else [f"no route to {block}"])

    play(scenario)


def test_key_is_only_replaced_when_the_agent_is_ready(play):
    async def scenario(host, ask):
        assert NEW_KEY.text() in (await ask(ROTATE_KEY)).sentences[0]
        host.readiness.start_again("joining the mesh")
        with pytest.raises(UserError, match="is not ready"):
            await ask(ROTATE_KEY)

    play(scenario)


def test_host_that_sends_too_much_is_the_first_problem(play, troubled):
    async def scenario(host, ask):
        host.peers.excess.note(("m" * 16,), "names")
        troubled.wrong = [FULL]
        report = await ask(STATUS, BRIEF)
        assert "m" * 16 in report.problems[0].sentence
        assert report.problems[1:] == report.own_problems == (FULL,)

    play(scenario)


def test_open_access_comes_first_although_it_is_found_last(play, troubled, monkeypatch, caplog):
    own, other, _ = sample.peers()
    with_key = ConfigSummary(admin_key="key", revision=1, is_empty=False)
    peers = [replace(own, config=ConfigSummary()), replace(other, config=with_key, transport="tcp")]
    monkeypatch.setattr(collect, "peer_statuses", lambda _: peers)
    troubled.wrong = [UDP_BLOCKED("UDP is blocked", remedy="open it"), FULL]
    expected = ["admin-key-missing", "full", "udp-blocked"]

    async def scenario(_, ask):
        for fields in (await ask(ALL_FIELDS), (await ask(REPORT))["status"]):
            assert [problem["code"] for problem in fields["problems"]] == expected

    with caplog.at_level("INFO", "weavemesh"):
        play(scenario)
    assert [record.fields["code"] for record in caplog.records if record.msg == "problem"] == expected


def test_first_status_shows_a_condition_that_has_outlasted_its_grace_period(play, troubled):
    new, old = (LABELS_UNKNOWN(sentence, remedy="") for sentence in ("it is new", "it is old"))
    troubled.wrong = [lasting(new, code=LABELS_UNKNOWN, duration_s=9), lasting(old, code=LABELS_UNKNOWN, duration_s=11)]

    async def scenario(_, ask):
        assert (await ask(STATUS)).problems == (old,)

    play(scenario)


def test_host_without_its_tunnel_device_is_not_ready(play, waits_for):
    async def scenario(_, ask):
        assert (await ask(READY)).ready
        waits_for.return_value = "the tunnel device is missing"
        readiness = await ask(READY)
        assert (readiness.ready, readiness.steps) == (False, ("the tunnel device is missing",))
        (problem,) = (await ask(STATUS)).problems
        assert "the tunnel device is missing" in problem.sentence

    play(scenario)


def test_changed_targets_are_saved_and_reported(play, tmp_path):
    async def scenario(_, ask):
        changed = await ask(CONNECT, ConnectRequest(targets=("host2", "host3:7000")))
        assert changed.sentences == ("connecting to host2:6783", "connecting to host3:7000")
        assert (await ask(CONNECT, ConnectRequest(targets=("host2",)))).sentences == ()
        replaced = await ask(CONNECT, ConnectRequest(targets=("host4",), replace=True))
        assert replaced.sentences == ("connecting to host4:6783", "host2:6783 is forgotten", "host3:7000 is forgotten")
        assert saved_options(tmp_path).targets == ("host4:6783",)
        assert (await ask(FORGET, ForgetRequest(targets=("host4",)))).sentences == ("host4:6783 is forgotten",)
        assert (await ask(FORGET, ForgetRequest(targets=("host9",)))).sentences == ()
        assert not saved_options(tmp_path).targets

    play(scenario)


def test_connect_accepts_no_more_hosts_than_the_next_start(play, tmp_path):
    async def scenario(_, ask):
        await ask(CONNECT, ConnectRequest(targets=("host0",)))
        with pytest.raises(UserError, match="1001 hosts exceed the limit of 1000"):
            await ask(CONNECT, ConnectRequest(targets=tuple(f"host{number}" for number in range(1, 1001))))
        assert saved_options(tmp_path).targets == ("host0:6783",)

    play(scenario)


def test_stop_request_stops_the_agent(play, services):
    async def scenario(_, ask):
        await ask(STOP)
        await services[-1].stopped.wait()

    play(scenario)


def test_report_has_counters(play):
    async def scenario(_, ask):
        report = await ask(REPORT)
        assert report["status"]["ok"] is True
        assert report["violations"] == {"gossip": [], "ipam": []}
        assert report["gossip"]["forged"] == 0
        assert report["config"]["port"] == "6783"

    play(scenario)


@pytest.mark.parametrize(
    ("address", "sentence"),
    [("10.32.0.256", "10.32.0.7"), ("192.0.2.1", "not in 10.32.0.0/24"), ("10.32.0.0", "is reserved")],
)
async def test_unusable_exposed_address_is_refused_with_a_remedy(address, sentence):
    async with running(open_pool(Disk())) as pool:
        pods = pod_service(pool)
        with pytest.raises(UserError, match=sentence):
            await pods.answers()[EXPOSE](ExposeRequest(address=address))
        assert await pods.answers()[HIDE](Nothing()) == Changed()
        await pods.close()
