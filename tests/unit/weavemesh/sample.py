"""A mesh of three peers as `weavemesh status` sees it, and an agent that answers the local API with it."""

import asyncio
from dataclasses import dataclass, field

import msgspec
from msgspec.structs import replace

from tests.unit.weavemesh.sample_flow_api import SampleFlowApi
from tests.unit.weavemesh.sample_policy_api import SamplePolicyApi
from tests.unit.weavemesh.sample_ring import SampleRing
from weavemesh.access.devices.requests import ADD_DEVICE, LIST_DEVICES, DeviceSettings
from weavemesh.access.invitations.requests import INVITE, Invited
from weavemesh.access.overlap.requests import OVERLAP
from weavemesh.access.routes.requests import LIST_ROUTES
from weavemesh.api.http_server import Answer
from weavemesh.api.readiness import ReadinessLog
from weavemesh.api.requests import READY, RESET, STOP, Readiness
from weavemesh.base.errors import UserError
from weavemesh.base.problem import Problem
from weavemesh.base.request import Changed
from weavemesh.base.service import Service
from weavemesh.containers.dns.requests import REPLICAS, Replicas
from weavemesh.containers.pods.requests import PodStatus
from weavemesh.mesh.connectivity.requests import WATCH_TUNNELS
from weavemesh.mesh.control.codes import NO_FREE_ADDRESS
from weavemesh.mesh.control.requests import CONNECT, FORGET, RELOAD_SECRETS, ROTATE_KEY, ConnectRequest, ForgetRequest
from weavemesh.mesh.directory.requests import NAMES, NameStatus
from weavemesh.operations.check.requests import CHECK, CheckLine, CheckReport, CheckRequest
from weavemesh.operations.flows.requests import FLOW_UPDATES, FLOWS
from weavemesh.operations.status import report
from weavemesh.operations.status.codes import TARGET_UNREACHABLE
from weavemesh.operations.status.diagnose import Snapshot, diagnose
from weavemesh.operations.status.report import IpamStatus, PeerStatus, RouterStatus, StatusReport
from weavemesh.operations.status.requests import REPORT, STATED, STATUS, TRANSIT
from weavemesh.policy.requests import PolicyStatus

A, B, C, D = "a" * 16, "b" * 16, "c" * 16, "d" * 16


def agent_status(*, ready: bool = True, waiting_for: str | None = None) -> report.AgentStatus:
    return report.AgentStatus(
        version="0.1.0",
        name=A,
        nickname="n1",
        pid=4711,
        started_at=1_700_000_000.0,
        uptime_s=11_520.0,
        memory_bytes=50_541_363,
        ready=ready,
        waiting_for=waiting_for,
        interface="wm0",
        port=6783,
        mtu=1420,
        state_dir="/var/lib/weavemesh",
        run_dir="/run/weavemesh",
    )


_OURS = PeerStatus(
    secrets=("7d3kq2ab",),
    name=A,
    nickname="n1",
    ourselves=True,
    version="0.1.0",
    public_key="qqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqqo=",
    reachable=True,
    links=(B, C),
    via=None,
    datapath="kernel",
    endpoint=None,
    endpoint_source=None,
    tunnel="none",
    last_seen_s=None,
    last_handshake_s=None,
    rtt_ms=None,
    control_rtt_ms=None,
    rx_bytes=0,
    tx_bytes=0,
    owned=("10.32.0.0/13",),
    addresses=("10.32.0.1", "fd12:3456:789a::a20:1"),
    problem=None,
)

_SECOND = msgspec.structs.replace(
    _OURS,
    name=B,
    nickname="n2",
    ourselves=False,
    links=(A, C),
    via="direct",
    transport="udp",
    endpoint="192.0.2.2:6783",
    endpoint_source="its own address",
    tunnel="live",
    last_seen_s=0.4,
    last_handshake_s=73.0,
    rtt_ms=0.424,
    control_rtt_ms=0.5,
    rx_bytes=123_456_789,
    tx_bytes=2048,
    owned=("10.40.0.0/14",),
    addresses=("10.40.0.1",),
    mtu=1232,
    mtu_proven=True,
)

_THIRD = msgspec.structs.replace(
    _SECOND,
    name=C,
    nickname="n3",
    links=(A, B),
    endpoint="192.0.2.3:6783",
    rtt_ms=12.34,
    owned=("10.44.0.0/14",),
    addresses=("10.44.0.1",),
    mtu=1420,
    mtu_proven=False,
)


def peers() -> tuple[PeerStatus, PeerStatus, PeerStatus]:
    return _OURS, _SECOND, _THIRD


def silent_peer() -> PeerStatus:
    """The third one with its tunnel down."""
    return msgspec.structs.replace(_THIRD, tunnel="silent", last_handshake_s=400.0)


def lost_peer() -> PeerStatus:
    """The third one gone."""
    return msgspec.structs.replace(silent_peer(), reachable=False, links=(), last_seen_s=132.0)


def router() -> RouterStatus:
    link = report.ConnectionStatus(
        outbound=True,
        address="192.0.2.2:6783",
        state="established",
        peer=B,
        nickname="n2",
        rtt_ms=0.5,
        since_s=11_000.0,
        reason=None,
    )
    return RouterStatus(
        protocol="weavemesh 1",
        peer_discovery=True,
        targets=(
            report.TargetStatus(address="192.0.2.2:6783", state="connected", peer=B, reason=None, retry_in_s=None),
        ),
        connections=(
            msgspec.structs.replace(
                link, outbound=False, address="192.0.2.3:40112", peer=C, nickname="n3", rtt_ms=12.0
            ),
            link,
        ),
    )


def failing_router() -> RouterStatus:
    """With a target that refuses."""
    sound = router()
    failing = report.ConnectionStatus(
        outbound=True,
        address="host9:6783",
        state="retrying",
        peer=None,
        nickname=None,
        rtt_ms=None,
        since_s=None,
        reason="connection refused",
    )
    target = report.TargetStatus(
        address="host9:6783",
        state="retrying",
        peer=None,
        reason="connection refused",
        retry_in_s=7.2,
        problem=TARGET_UNREACHABLE("connection refused", remedy=""),
    )
    return msgspec.structs.replace(sound, connections=(failing, *sound.connections), targets=(target, *sound.targets))


def ipam() -> IpamStatus:
    first = report.IpamEntry(
        peer=A,
        nickname="n1",
        ips=524_288,
        percent=50.0,
        active=3,
        reachable=True,
        ranges=("10.32.0.0/13",),
        free=524_284,
    )
    return IpamStatus(
        ready=True,
        status="ready",
        range="10.32.0.0/12",
        ipv6_range="fd12:3456:789a::a20:0/108",
        ring_id="0badcafe",
        entries=(
            msgspec.structs.replace(first, peer=C, nickname="n3", ips=262_144, percent=25.0, active=None, free=262_000),
            first,
            msgspec.structs.replace(first, peer=B, nickname="n2", ips=262_144, percent=25.0, active=None, free=None),
        ),
        active=("10.32.0.1", "10.32.0.2", "10.32.0.3"),
        pending=(),
        findings=(),
    )


STARVED = NO_FREE_ADDRESS(
    "no host with free addresses answered", remedy="start hosts that own free addresses, or remove some pods"
)


def starved_ipam() -> IpamStatus:
    """With a pod that waits, an owner that is unreachable, and one that was removed."""
    entries = ipam().entries
    return msgspec.structs.replace(
        ipam(),
        entries=(msgspec.structs.replace(entries[0], reachable=False), *entries[1:]),
        pending=(report.IpamPending(ident="k8s/4567/eth0", reason=STARVED.sentence, waiting_s=8.0, problem=STARVED),),
        gone=(report.IpamGone(peer=D, nickname="n4", free_in_s=7200.0),),
    )


def pods() -> tuple[PodStatus, ...]:
    return (
        PodStatus(
            ident="k8s/0123/eth0",
            pod="shop/web-1",
            addresses=("10.32.0.2", "fd12:3456:789a::a20:2"),
            host_interface="wmv0123456789",
        ),
        PodStatus(ident="demo/beef/eth0", pod=None, addresses=("10.32.0.3",), host_interface="wmvabcdef0123"),
    )


def sound_report() -> StatusReport:
    state = Snapshot(
        generated_at=1_700_011_520.0,
        agent=agent_status(),
        datapath="kernel",
        secret_fingerprint="k3jd9sl2",
        router=router(),
        peers=peers(),
        ipam=ipam(),
        pods=pods(),
    )
    return diagnose(state)


def ailing_report() -> StatusReport:
    ours, second, _ = peers()
    state = Snapshot(
        generated_at=1_700_011_520.0,
        agent=agent_status(),
        datapath="userspace (wireguard-go)",
        secret_fingerprint="k3jd9sl2",
        router=failing_router(),
        peers=(lost_peer(), second, ours),
        ipam=starved_ipam(),
        pods=(),
    )
    return replace(
        diagnose(
            state,
            findings=(Problem(code="route-failed", sentence="the route to 10.40.0.0/14 was refused", remedy=""),),
        ),
        policy=PolicyStatus(policies=2, pods=1, enforced=False),
    )


@dataclass
class SampleAgent(Service):
    """Answers requests of the local API, and remembers what it was asked."""

    state: StatusReport = field(default_factory=sound_report)
    readiness: ReadinessLog = field(default_factory=ReadinessLog)
    stopped: asyncio.Event = field(default_factory=asyncio.Event)
    targets: set[str] = field(default_factory=set)
    ring: SampleRing = field(default_factory=SampleRing)
    policy_api: SamplePolicyApi = field(default_factory=SamplePolicyApi)
    flow_api: SampleFlowApi = field(default_factory=SampleFlowApi)
    named: tuple[NameStatus, ...] = ()
    resets: int = 0

    async def status(self, _) -> StatusReport:
        return self.state

    async def watch_tunnels(self, _) -> Changed:
        return Changed()

    async def report(self, _) -> dict[str, object]:
        return {"status": msgspec.to_builtins(self.state)}

    async def check(self, request: CheckRequest) -> CheckReport:
        """All is well, but for n3."""
        lines = tuple(
            CheckLine(destination=f"a pod on {peer}", ok=peer != "n3", sentence="packets") for peer in request.peers
        )
        ok = all(line.ok for line in lines)
        problems = () if ok else (Problem(code="unknown", sentence="n3 drops them", remedy="mend n3"),)
        return CheckReport(ok=ok, lines=lines, problems=problems)

    async def names(self, _):
        return self.named

    async def routes(self, _):
        return ()

    async def add_device(self, _) -> DeviceSettings:
        return DeviceSettings(
            addresses=("10.32.0.9",),
            networks=("10.32.0.0/12",),
            endpoint="192.0.2.1:6786",
            host_key=_OURS.public_key,
            preshared_key=_OURS.public_key,
            dns=None,
            notes=(),
        )

    async def ready(self, poll) -> Readiness:
        return await self.readiness.wait(known=poll.known, wait_s=poll.wait_s)

    async def reload_secrets(self, _) -> Changed:
        return Changed(sentences=("the agent shows the secret k3jd9sl2",))

    async def connect(self, request: ConnectRequest) -> Changed:
        if "refused:6783" in request.targets:
            raise UserError("refused:6783 is refused", remedy="name another")
        new = [target for target in request.targets if target not in self.targets]
        self.targets = set(request.targets) | (set() if request.replace else self.targets)
        return Changed(sentences=tuple(f"connecting to {target}" for target in new))

    async def forget(self, request: ForgetRequest) -> Changed:
        known = [target for target in request.targets if target in self.targets]
        self.targets -= set(request.targets)
        return Changed(sentences=tuple(f"{target} is forgotten" for target in known))

    async def rotate(self, _) -> Changed:
        return Changed(sentences=("the key is another one",))

    async def stop(self, _):
        return Answer(msgspec.json.encode(Changed()), afterwards=self.stopped.set)

    async def reset(self, _):
        self.resets += 1
        return Changed(sentences=("the agent starts again as a new host",))

    async def invite(self, _):
        return Invited(id="1", invitation="wmi1-sample", options=(), notes=())

    async def replicas(self, _):
        return Replicas(addresses=None)

    async def empty_list(self, _):
        return []

    def answers(self):
        return {
            STATUS: self.status,
            REPORT: self.report,
            WATCH_TUNNELS: self.watch_tunnels,
            CHECK: self.check,
            NAMES: self.names,
            LIST_ROUTES: self.routes,
            ADD_DEVICE: self.add_device,
            REPLICAS: self.replicas,
            **dict.fromkeys((LIST_DEVICES, OVERLAP, STATED, TRANSIT), self.empty_list),
            READY: self.ready,
            STOP: self.stop,
            RESET: self.reset,
            INVITE: self.invite,
            RELOAD_SECRETS: self.reload_secrets,
            CONNECT: self.connect,
            FORGET: self.forget,
            ROTATE_KEY: self.rotate,
            FLOWS: self.flow_api.flows,
            FLOW_UPDATES: self.flow_api.news,
            **self.ring.answers(),
            **self.policy_api.answers(),
        }
