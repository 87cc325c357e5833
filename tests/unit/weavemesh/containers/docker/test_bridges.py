"""The rules for a container learn its labels and bridge addresses, and its bridge ports open only after that."""

from contextlib import nullcontext
from ipaddress import IPv4Address
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from tests.toolkit.nft_evaluator import assert_verdicts
from tests.unit.weavemesh.containers.docker.fake_dockerd import container_id, container_veths
from tests.unit.weavemesh.sample_agent import ADDRESSES, running_agent
from weavemesh.base.errors import UserError
from weavemesh.containers.description.publish import describe
from weavemesh.containers.docker import bridge_ports, codes, cutoff, engine_api
from weavemesh.containers.docker.engine_api import GATEWAY_BRIDGE, NETWORK
from weavemesh.containers.docker.facts import facts_of
from weavemesh.containers.pods.model import PodLink, host_ifname
from weavemesh.linux.codes import NFTABLES_FAILED
from weavemesh.mesh.directory.model import Description, PublishedPort
from weavemesh.policy.requests import APPLY

IDENT = "_docker/020000000001/eth"
MAC = "02:00:00:00:00:01"


async def test_the_details_tell_on_which_networks_a_container_can_bypass_the_mesh(dockerd):
    closed = {"com.docker.network.bridge.enable_icc": "false"}
    routed = {"com.docker.network.bridge.gateway_mode_ipv4": "routed"}
    dockerd.add_network(NETWORK, members={"db": "10.32.0.2"})
    dockerd.add_network(GATEWAY_BRIDGE, driver="bridge", members={"db": "172.18.0.2"}, options=closed)
    dockerd.add_network("own", driver="bridge", members={"db": "172.19.0.2", "web": "172.19.0.3"}, options=routed)
    dockerd.add_network("lan", driver="macvlan", members={"db": "192.168.1.7"})
    dockerd.add_container("db", networks={NETWORK: {}, "own": {}, "lan": {}})
    networks = {listed.name: await engine_api.network(listed.id) for listed in await engine_api.networks()}
    assert describe(facts_of(await engine_api.inspect(container_id("db")), networks), "docker") == Description(
        container_id("db"),
        program="docker",
        engine_forwards_ports=True,
        has_resolver=True,
        bridged=("172.18.0.2/24", "172.19.0.2/24"),
        isolated=("172.18.0.2/24",),
        routed=("172.19.0.2/24",),
        unfiltered=("lan",),
    )


async def test_a_container_gets_only_its_own_labels_and_loses_its_bridge_addresses_when_it_ends(tmp_path, dockerd):
    dockerd.add_network(NETWORK)
    dockerd.add_network(GATEWAY_BRIDGE, driver="bridge", members={"db": "172.18.0.2"})
    for name, mac in (("db", MAC), ("lookalike", "02:00:00:00:00:02")):
        dockerd.add_container(
            name, networks={NETWORK: {"IPAddress": "10.32.0.2", "MacAddress": mac}}, labels={"app": name}
        )
    async with running_agent(tmp_path) as agent:
        docker = agent.services["DockerService"]
        pods = agent.services["PodService"]
        link = PodLink(host_ifname(IDENT), IDENT, "", ipv4=IPv4Address("10.32.0.2"), mac=MAC)
        agent.patch.setattr(pods, "links", AsyncMock(return_value={IDENT: link}))
        agent.patch.setattr(pods.wiring, "set_label", AsyncMock())
        await pods.addresses.allocate(IDENT, ADDRESSES["pod"], deadline_s=60)
        pods.addresses.publish(IDENT, "", None)
        await docker._containers._inspect_all()
        await docker._publisher._reconcile()
        entry = agent.host.directory.own(IDENT)
        assert (entry.name, entry.labels, entry.description.bridged) == ("db", {"app": "db"}, ("172.18.0.2/24",))
        # `down` needs the name to reconnect the container.
        pods.wiring.set_label.assert_awaited_once_with(IDENT, "db")

        docker._containers.running.clear()
        docker._containers.is_current = False
        await docker._publisher._reconcile()
        assert agent.host.directory.own(IDENT).bridged, "an outdated table does not show that it has ended"
        docker._containers.is_current = True
        await docker._publisher._reconcile()
        assert not agent.host.directory.own(IDENT).bridged


@pytest.mark.parametrize("is_policy_refused", [False, True])
async def test_a_port_that_was_cut_off_opens_only_when_all_its_rules_apply(tmp_path, is_policy_refused):
    ends = {**container_veths(1, ident=IDENT, label="db"), **container_veths(2)}
    for name in ("veth1", "veth2"):
        ends[name] = replace(ends[name], alias="cut off by weavemesh:db")
    opened = []
    wait_filtered = AsyncMock()
    wait_for_domains = AsyncMock()

    def set_state(end, *, is_up, alias):
        assert (is_up, alias) == (True, "")
        wait_filtered.assert_awaited()
        wait_for_domains.assert_awaited()
        opened.append((end, dict(agent.tables)))

    async with running_agent(tmp_path) as agent:
        ports = agent.services["DockerService"].ports
        addresses = agent.services["PodService"].addresses
        agent.patch.setattr(bridge_ports, "veths", lambda: ends)
        agent.patch.setattr(bridge_ports, "socket", SimpleNamespace(if_nameindex=lambda: [(99, "br0"), (2, "eth0")]))
        agent.patch.setattr(cutoff, "set_state", set_state)
        agent.patch.setattr(ports, "_wait_filtered", wait_filtered)
        agent.patch.setattr(agent.services["Enforcer"], "wait_for_domains", wait_for_domains)
        await agent.ask(APPLY, documents=[{"policies": {"db": {"for": "app=db", "out": "none"}}}])
        if is_policy_refused:
            agent.patch.setattr("weavemesh.policy.enforce.enforcer.APPLY_S", 0)
            agent.kernel.rejected.add("policy")
        await addresses.allocate(IDENT, ADDRESSES["pod"], deadline_s=60)
        addresses.publish(IDENT, "db", {"app": "db"})
        agent.host.directory.set_description(
            IDENT, Description("id", "docker", bridged=("192.168.1.7/24", "fd01::7/64"))
        )
        agent.start(ports)
        await ports._reconciler.wait_attempted()
        if is_policy_refused:
            assert not opened
            assert ports.problems
            return
        assert {end for end, _ in opened} == {ends["veth1"]}
        _, tables_at_opening = opened[0]
        expected = {
            "bridge-addresses": "drop eth0 internet > br0 lan \n accept br0 internet > br0 lan",
            "bridge-ports": "drop veth1 public-lan > - internet \n accept veth1 lan > - internet",
            "policy": "drop br0 lan > eth0 internet",
        }
        for name, rows in expected.items():
            assert_verdicts(rows, tables_at_opening[name], addresses=ADDRESSES)


async def test_a_failure_of_the_plugin_does_not_hide_that_the_bridges_are_unguarded(tmp_path):
    rejected = (NFTABLES_FAILED("the kernel rejects the table", remedy=""),)
    failed = (codes.DOCKER_PLUGIN_FAILED("new containers cannot get their rules", remedy=""),)
    async with running_agent(tmp_path) as agent:
        ports = agent.services["DockerService"].ports
        agent.patch.setattr(ports, "_guard", SimpleNamespace(problems=rejected))
        agent.patch.setattr(ports, "_reconciler", SimpleNamespace(problems=failed))
        assert {problem.code for problem in ports.problems} == {"bridge-unguarded", "docker-plugin-failed"}
        agent.patch.setattr(ports, "_inbound", SimpleNamespace(problems=rejected))
        assert {problem.code for problem in ports.problems} == {"nftables-failed", "docker-plugin-failed"}


@pytest.mark.parametrize("rule", ["in", "out"])
async def test_no_container_starts_that_could_evade_egress_rules_on_an_unguarded_bridge(tmp_path, rule):
    async with running_agent(tmp_path) as agent:
        ports = agent.services["DockerService"].ports
        addresses = agent.services["PodService"].addresses
        agent.patch.setattr(bridge_ports, "veths", dict)
        agent.kernel.rejected.add("bridge-ports")
        await agent.ask(APPLY, documents=[{"policies": {"db": {"for": "app=db", rule: "none"}}}])
        await addresses.allocate(IDENT, ADDRESSES["pod"], deadline_s=60)
        addresses.publish(IDENT, "", None)
        agent.start(ports)
        with pytest.raises(UserError, match="CONFIG_NF_TABLES_BRIDGE") if rule == "out" else nullcontext():
            await ports.hold(IDENT, netns="/nonexistent")


@pytest.mark.parametrize("steps", [("interface", "policy"), ("policy", "interface")])
async def test_a_port_is_restricted_whatever_comes_last(tmp_path, steps):
    ends = {}
    async with running_agent(tmp_path) as agent:
        ports = agent.services["DockerService"].ports
        addresses = agent.services["PodService"].addresses
        agent.patch.setattr(bridge_ports, "veths", lambda: ends)
        agent.start(ports)
        await addresses.allocate(IDENT, ADDRESSES["pod"], deadline_s=60)
        addresses.publish(IDENT, "db", {"app": "db"})
        agent.host.directory.set_description(
            IDENT, Description("id", "docker", bridged=("192.168.1.7/24", "fd01::7/64"))
        )
        for step in steps:
            if step == "policy":
                await agent.ask(APPLY, documents=[{"policies": {"db": {"for": "app=db", "out": "none"}}}])
                await agent.services["Enforcer"].wait_applied()
            else:
                ends.update(container_veths(1, ident=IDENT))
                await ports.finish_pod(None, None)
            await ports._reconciler.wait_attempted()
        await ports._guard.wait_attempted()
        assert_verdicts("drop veth1 public-lan > - internet", agent.tables["bridge-ports"], addresses=ADDRESSES)


async def test_the_details_have_the_ranges_of_ports_that_the_host_listens_at(dockerd):
    dockerd.add_container("web")
    dockerd.containers[container_id("web")]["NetworkSettings"]["Ports"] = {
        **{f"{port}/udp": [{"HostIp": "::", "HostPort": str(port)}] for port in range(10000, 11000)},
        "80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8080"}, {"HostIp": "::", "HostPort": ""}],
        "443/tcp": None,
    }
    published = facts_of(await engine_api.inspect(container_id("web")), {}).published
    assert published == (PublishedPort("tcp", "0.0.0.0", 8080, 80), PublishedPort("udp", "::", 10000, 10000, 1000))
