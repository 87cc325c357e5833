"""Tests what `weavemesh policy watch` reports about denied packets."""

import asyncio
from ipaddress import IPv4Address, ip_address
from types import SimpleNamespace

import dpkt
import pytest

from tests.unit.weavemesh.fake_kernel import FakeKernel
from tests.unit.weavemesh.sample_policy import SampleEndpoints
from weavemesh.linux.netlink.nflog import LoggedPacket
from weavemesh.mesh.directory.model import Entry
from weavemesh.policy.endpoints import Endpoint
from weavemesh.policy.enforce import denials
from weavemesh.policy.enforce.denials import Denials
from weavemesh.policy.model import Pods, Policies, Policy, PortRange, Rule
from weavemesh.policy.requests import DeniedEnd
from weavemesh.policy.selector import Selector

WEB = Entry(IPv4Address("10.32.0.2"), "web", "pod", "shop", {"app": "web"})
DB = Entry(IPv4Address("10.32.0.3"), "db", "pod", "shop", {"app": "db"})
HTTP_ONLY = Policy(
    "shop/http", Pods(Selector.parse("app=db"), "shop"), ingress=(Rule(ports=(PortRange("tcp", 80, 80),)),)
)


class TwoPods(SampleEndpoints):
    def at(self, address):
        return Endpoint(address, next((pod for pod in (WEB, DB) if pod.address == address), None))


def packet(source, source_port, destination, port, *, prefix="in"):
    tcp = dpkt.tcp.TCP(sport=source_port, dport=port)
    addresses = {"src": ip_address(source).packed, "dst": ip_address(destination).packed}
    return LoggedPacket(prefix, bytes(dpkt.ip.IP(**addresses, p=6, data=tcp))[:128])


SYN = packet("10.32.0.2", 40000, "10.32.0.3", 5432)


def run(scenario):
    async def main():
        sources = SimpleNamespace(policies=Policies((HTTP_ONLY,)))
        await scenario(Denials(sources, TwoPods(), kernel=FakeKernel(), is_enforced=True, set_noisy=lambda _: None))

    asyncio.run(main())


def test_a_denial_names_both_ends_and_the_policy():
    async def scenario(seen):
        seen.add(SYN)
        (denial,) = (await seen.recent(known=0, wait_s=0)).denials
        assert denial.client == DeniedEnd(address="10.32.0.2", name="shop/web")
        assert denial.server == DeniedEnd(address="10.32.0.3", name="shop/db")
        assert (denial.protocol, denial.port, denial.direction, denial.dropped) == ("tcp", 5432, "ingress", True)
        assert denial.policies == ("shop/http",)
        assert "shop/http restricts connections to shop/db" in denial.reason
        assert "add an ingress rule for app=web and tcp/5432" in denial.remedy

    run(scenario)


def test_a_reply_belongs_to_the_connection_of_its_client():
    async def scenario(seen):
        seen.add(SYN)
        seen.add(packet("10.32.0.3", 5432, "10.32.0.2", 40000, prefix="in-reply"))
        (denial,) = (await seen.recent(known=0, wait_s=0)).denials
        assert (denial.client.name, denial.port, denial.count) == ("shop/web", 5432, 2)

    run(scenario)


def test_no_policy_is_blamed_for_a_service_without_endpoints():
    async def scenario():
        sources = SimpleNamespace(policies=Policies((Policy("shop/web", Pods(Selector.parse("app=web")), egress=()),)))
        seen = Denials(sources, TwoPods(), kernel=FakeKernel(), is_enforced=True, set_noisy=lambda _: None)
        for server in ("10.96.0.9", "10.32.0.3"):
            seen.add(packet("10.32.0.2", 40000, server, 80, prefix="out"))
        to_service, to_pod = (await seen.recent(known=0, wait_s=0)).denials
        assert (to_service.policies, to_pod.policies) == ((), ("shop/web",))
        assert "no endpoint" in to_service.reason and "why 10.32.0.2 10.96.0.9 tcp/80" in to_service.remedy

    asyncio.run(scenario())


def test_a_change_of_the_policies_is_said():
    async def scenario(seen):
        seen.add(packet("10.32.0.2", 40000, "10.32.0.3", 80))
        (denial,) = (await seen.recent(known=0, wait_s=0)).denials
        assert denial.policies == ()
        assert denial.reason == "the policies or labels have changed, and would allow it now"

    run(scenario)


def test_a_client_gets_only_what_is_new():
    async def scenario(seen):
        for port in (1, 2, 3, 1):
            seen.add(packet("10.32.0.2", 40000, "10.32.0.3", port))
        first = await seen.recent(known=0, wait_s=0)
        assert [(denial.port, denial.count) for denial in first.denials] == [(2, 1), (3, 1), (1, 2)]
        async with asyncio.TaskGroup() as group:
            waiting = group.create_task(seen.recent(known=first.known, wait_s=60))
            await asyncio.sleep(0)
            seen.add(packet("10.32.0.2", 40000, "10.32.0.3", 2))
        assert [(denial.port, denial.count) for denial in waiting.result().denials] == [(2, 2)]
        assert (await seen.recent(known=waiting.result().known, wait_s=0)).denials == ()

    run(scenario)


def test_a_client_follows_an_agent_that_was_restarted():
    async def scenario(seen):
        seen.add(SYN)
        assert len((await seen.recent(known=1000, wait_s=0)).denials) == 1

    run(scenario)


def test_a_port_scan_does_not_fill_the_memory():
    async def scenario(seen):
        for port in range(denials.KEPT_MAX + 10):
            seen.add(packet("10.32.0.2", 40000, "10.32.0.3", port))
        kept = (await seen.recent(known=0, wait_s=0)).denials
        assert [denial.port for denial in kept] == list(range(10, denials.KEPT_MAX + 10))

    run(scenario)


def test_invented_hosts_do_not_displace_the_connections_of_others():
    async def scenario(seen):
        seen.add(SYN)
        for number in range(3 * denials.KEPT_MAX):
            seen.add(packet(f"10.40.{number % 250}.1", 40000, "10.32.0.3", number))
        kept = (await seen.recent(known=0, wait_s=0)).denials
        assert (len(kept), kept[0].client.name) == (denials.KEPT_MAX, "shop/web")
        assert (kept[-1].port, kept[-1].server.name) == (3 * denials.KEPT_MAX - 1, "shop/db")

    run(scenario)


def test_among_equal_senders_the_oldest_connection_is_forgotten():
    async def scenario(seen):
        for number in range(denials.KEPT_MAX + 10):
            seen.add(packet(f"{10 + number // 200}.{number % 200}.0.1", 40000, "10.32.0.3", number))
        kept = (await seen.recent(known=0, wait_s=0)).denials
        assert [denial.port for denial in kept] == list(range(10, denials.KEPT_MAX + 10))

    run(scenario)


def test_packets_of_other_rules_are_ignored():
    async def scenario(seen):
        for prefix, content in (("ulogd", SYN.content), ("in", b""), ("in", b"no packet at all, but long enough")):
            seen.add(LoggedPacket(prefix, content))
        assert (await seen.recent(known=0, wait_s=0)).denials == ()

    run(scenario)


def test_the_next_pod_with_an_address_does_not_inherit_the_count(monkeypatch):
    async def scenario(seen):
        async def counts():
            return [(denial.client.name, denial.count) for denial in (await seen.recent(known=0, wait_s=0)).denials]

        seen.add(SYN)
        monkeypatch.setitem(globals(), "WEB", Entry(WEB.address, "web", "pod", "shop", {"app": "relabelled"}))
        seen.add(SYN)
        assert await counts() == [("shop/web", 2)]
        monkeypatch.setitem(globals(), "WEB", Entry(WEB.address, "next", "pod", "shop"))
        seen.add(SYN)
        assert await counts() == [("shop/next", 1)]

    run(scenario)


def test_a_drop_before_the_rules_had_the_labels_blames_no_policy():
    async def scenario(seen):
        seen.undescribed = {DB.address}
        seen.add(packet("10.32.0.2", 40000, "10.32.0.3", 5432))
        seen.undescribed = ()
        (denial,) = (await seen.recent(known=0, wait_s=0)).denials
        assert (denial.policies, denial.labels_unknown, denial.remedy) == ((), True, "")
        assert denial.reason == "the labels of shop/db were not yet known"

    run(scenario)


@pytest.mark.parametrize(
    ("port", "lag_s", "policies", "reason"),
    [
        (80, 0.1, (), "the labels of shop/db were not yet known"),
        (80, 60, (), "would allow it now"),
        (5432, 0.1, ("shop/http",), "no rule allows it"),
    ],
)
def test_a_drop_may_be_read_after_the_rules_got_the_labels(monkeypatch, port, lag_s, policies, reason):
    async def scenario(seen):
        monkeypatch.setattr(denials, "time", SimpleNamespace(monotonic=lambda: now, time=lambda: now))
        closed = Policy("shop/cache", Pods(Selector.parse("app=cache"), "shop"), ingress=())
        seen._sources.policies, now = Policies((HTTP_ONLY, closed)), 1000.0
        seen.undescribed = {DB.address}
        seen.note_applied(undescribed=())
        now += lag_s
        seen.add(packet("10.32.0.2", 40000, "10.32.0.3", port))
        (denial,) = (await seen.recent(known=0, wait_s=0)).denials
        assert denial.policies == policies and reason in denial.reason
        assert denial.labels_unknown == ("not yet known" in reason)

    run(scenario)


def test_a_client_whose_labels_came_late_is_not_denied_by_the_policy_that_allows_it():
    async def scenario(seen):
        from_web = Rule(peers=(Pods(Selector.parse("app=web"), "shop"),))
        seen._sources.policies = Policies((Policy("shop/db", HTTP_ONLY.subject, ingress=(from_web,)),))
        seen.undescribed = {WEB.address}
        seen.add(SYN)
        (denial,) = (await seen.recent(known=0, wait_s=0)).denials
        assert (denial.policies, denial.reason) == ((), "the labels of shop/web were not yet known")

    run(scenario)


def test_a_scan_does_not_displace_the_connections_of_another_pod_of_its_host():
    async def scenario(seen):
        seen.add(SYN)
        for port in range(1, 2 * denials.KEPT_MAX):
            seen.add(packet("10.32.0.9", 40000, "10.32.0.3", port))
        kept = (await seen.recent(known=0, wait_s=0)).denials
        assert (kept[0].client.name, len(kept)) == ("shop/web", denials.KEPT_MAX)

    run(scenario)
