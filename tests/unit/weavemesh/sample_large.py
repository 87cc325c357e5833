"""An agent with the long names, labels and addresses of real clusters, and with problems of each kind."""

import time

import msgspec
from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.sample_flow_api import FLOW
from weavemesh.base.formatting import display_name
from weavemesh.base.problem import Problem
from weavemesh.containers.multicast import requests as multicast
from weavemesh.containers.pods.requests import PodStatus
from weavemesh.mesh.directory.requests import NameStatus
from weavemesh.operations.check.requests import CheckLine, CheckReport
from weavemesh.operations.flows.requests import Flows
from weavemesh.operations.mirror.requests import MirrorStatus
from weavemesh.operations.status.diagnose import Snapshot, diagnose
from weavemesh.operations.status.report import PathStatus, SeenStatus
from weavemesh.policy.requests import EVALUATE, POLICIES, Decision, Evaluation, PolicySummary

HOSTS = {
    sample.A: "ip-10-0-12-183.eu-west-1.compute.internal",
    sample.B: "ip-10-0-47-21.eu-west-1.compute.internal",
    sample.C: "gke-production-default-pool-1a2b3c4d-x7k2",
}
DNS, CHECKOUT, DB = "kube-system/coredns-5d78c9869d-x7k2p", "shop/checkout-7c9f8d6b54-q2w8z", "shop/db-0"
IPV6_ENDPOINT = "[2a05:d018:1f4c:a701:9b3e:52c1:7d08:e6f4]:6783"
NO_ANSWER = "no answer from 198.51.100.14:64972, 198.51.100.14:21477, 10.102.0.2:6783"
COMPOSE_LABELS = {
    "com.docker.compose.config-hash": "9f2c4e6a8b0d1f3e5a7c9b1d3f5e7a9c0b2d4f6e8a0c1e3f5a7b9d1c3e5f7a9b",
    "com.docker.compose.container-number": "1",
    "com.docker.compose.depends_on": "db:service_started:false,cache:service_started:false",
    "com.docker.compose.image": "sha256:3b25b682ea82b2db3cc4fd48db818be7",
    "com.docker.compose.oneoff": "False",
    "com.docker.compose.project": "shop",
    "com.docker.compose.project.config_files": "/srv/shop/compose.yaml",
    "com.docker.compose.project.working_dir": "/srv/shop",
    "com.docker.compose.service": "web",
    "com.docker.compose.version": "2.29.7",
    "maintainer": "NGINX Docker Maintainers <docker-maint@nginx.com>",
    "org.opencontainers.image.version": "1.27.2",
    "tier": "front",
}


def _report(hosts):
    ours, second, _ = sample.peers()
    second = replace(second, endpoint=IPV6_ENDPOINT, loss=0.0, path_since_s=4000.0)
    third = replace(sample.silent_peer(), via=sample.B, why_not_direct=NO_ANSWER, loss=0.35, path_since_s=12.0)
    router, ipam = sample.failing_router(), sample.starved_ipam()
    blocks = ("10.32.0.0/13", "10.40.0.0/14", "10.44.0.0/15", "10.46.0.0/16", "10.47.0.0/17", "10.47.128.0/18")
    state = Snapshot(
        generated_at=1_700_011_520.0,
        agent=replace(sample.agent_status(), nickname=hosts[sample.A]),
        datapath="kernel",
        secret_fingerprint="k3jd9sl2",
        router=replace(
            router,
            connections=tuple(
                replace(
                    link,
                    nickname=hosts.get(link.peer),
                    address=IPV6_ENDPOINT if link.peer == sample.B else link.address,
                )
                for link in router.connections
            ),
            indirect=(PathStatus(origin=sample.A, peer=sample.C, relay=sample.B, reason=NO_ANSWER),),
            own_endpoints=("10.0.12.183:6783", IPV6_ENDPOINT),
            seen_as=(SeenStatus(peer=sample.B, endpoint="198.51.100.14:64972"),),
        ),
        peers=tuple(replace(peer, nickname=hosts[peer.name]) for peer in (ours, second, third)),
        ipam=replace(
            ipam,
            entries=tuple(
                replace(entry, nickname=hosts[entry.peer], ranges=blocks if entry.active else entry.ranges)
                for entry in ipam.entries
            ),
        ),
        pods=tuple(
            PodStatus(
                ident=f"weavemesh/{f'{number}f9c2e7a' * 8}/eth0",
                pod=name,
                addresses=(f"10.32.0.{number}", f"fd12:3456:789a::a20:{number}"),
                host_interface=f"wmv012345678{number}",
            )
            for number, name in enumerate((DNS, CHECKOUT, "shop-web-1"), 2)
        ),
    )
    return diagnose(state)


def _names(hosts):
    def name(number, text, kind, peer, labels, conflict=None):
        namespace, _, short = text.rpartition("/")
        addresses = (f"10.32.0.{number}", f"fd12:3456:789a::a20:{number}")
        return NameStatus(
            name=short, kind=kind, namespace=namespace, labels=labels, ports=(), addresses=addresses, peer=peer,
            nickname=hosts[peer], conflict=conflict,
        )  # fmt: skip

    return (
        name(1, hosts[sample.A].partition(".")[0], "host", sample.A, {}),
        name(2, DNS, "pod", sample.A, {"k8s-app": "kube-dns", "pod-template-hash": "5d78c9869d"}),
        name(4, "shop-web-1", "container", sample.A, COMPOSE_LABELS),
        name(5, DB, "pod", sample.C, {"app": "db", "version": "v2"}),
        name(9, "printer", "custom", sample.B, {}, "another host has added this name for another address earlier"),
    )


def _flows():
    flow = replace(FLOW, at=time.time(), source_name=CHECKOUT)
    denied = replace(flow, state=None, connections=None, packets=3, bytes_=None, verdict="denied")
    return (
        flow,
        replace(flow, destination_name=DNS, service="10.96.0.10:53", protocol="udp", port=53, connections=14),
        replace(
            flow, destination="2606:4700:3033::ac43:b5a1", destination_name=None, domain="api.stripe.com", port=443
        ),
        replace(flow, state="unanswered", source_name="shop/job"),
        replace(denied, source_name="shop/tool", policies=("shop/database",)),
        replace(denied, verdict="would be denied", policies=("shop/default-deny-ingress", "shop/allow-from-checkout")),
    )


def large_agent(hosts=HOSTS):
    """`hosts` has the nicknames of the three peers."""
    agent = sample.SampleAgent(state=_report(hosts), named=_names(hosts))
    agent.flow_api.held = Flows(flows=_flows())
    agent.flow_api.news_answers += [Flows(flows=(), known=1), *(Flows(flows=(flow,), known=2) for flow in _flows())]
    second, third = (display_name(nickname=hosts[peer], name=peer) for peer in (sample.B, sample.C))
    mirror = MirrorStatus(
        pod=CHECKOUT, collector="monitoring/suricata-6d5f7c8b9-m4n7p", host=sample.B, address="10.40.0.7", vni=7012,
        port="tcp/443", directions="both",
    )  # fmt: skip
    members = tuple(
        multicast.MemberStatus(name=name, address="10.32.0.2", host=hosts[peer], peer=peer)
        for name, peer in ((CHECKOUT, sample.A), (DB, sample.C))
    )
    answers = {
        sample.STATUS: {**msgspec.to_builtins(agent.state), "mirrors": [mirror]},
        sample.CHECK: CheckReport(
            ok=False,
            lines=(
                CheckLine(
                    destination="a pod on this host", ok=True, sentence="IPv4 and IPv6, packets of up to 1420 bytes"
                ),
                CheckLine(
                    destination=f"a pod on {second}", ok=True, sentence="IPv4 and IPv6, packets of up to 1232 bytes"
                ),
                CheckLine(
                    destination=f"a pod on {third}", ok=False, sentence=f"packets stop between this host and {third}"
                ),
            ),
            problems=(
                Problem(
                    code="unknown", sentence=f"no live tunnel to {third}: {NO_ANSWER}", remedy="open UDP port 6783"
                ),
            ),
        ),
        POLICIES: (
            PolicySummary(name="shop/default-deny-ingress", source="kubernetes", selects="all pods in shop", pods=12),
            PolicySummary(
                name="web",
                source=hosts[sample.B],
                selects="com.docker.compose.project=shop,com.docker.compose.service=web",
                pods=1,
                unsupported=("rule 2 names a field that this release does not know, so it allows nothing",),
            ),
        ),
        EVALUATE: Evaluation(
            egress=Decision(True, (), f"no policy restricts {CHECKOUT}"),
            ingress=Decision(
                False, (), f"shop/default-deny-ingress selects {DB}, and no rule allows {CHECKOUT}", "add one"
            ),
            in_mesh=True,
        ),
        multicast.GROUPS: multicast.Groups(
            groups=(multicast.GroupStatus(group="239.255.0.1", members=members, sent=1_204_512, received=88_120),),
            dropped=multicast.Dropped(no_members=1200, foreign_source=3, too_fast=17),
            problems=(),
        ),
    }

    def giving(answer):
        async def give(_):
            return answer

        return give

    usual = agent.answers()
    agent.answers = lambda: usual | {request: giving(answer) for request, answer in answers.items()}
    return agent
