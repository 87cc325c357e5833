"""The agent's services keep pods closed until the operator opens them, even if rules or files are missing."""

from ipaddress import ip_address, ip_network
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from gossip import Mesh
from tests.toolkit.waiting import until
from tests.unit.weavemesh.sample_agent import ADDRESSES, forever, returning, running_agent
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.types import EXPOSED_IDENT
from weavemesh.containers.ipam.requests import RELEASE
from weavemesh.containers.pods.model import host_ifname
from weavemesh.containers.pods.requests import EXPOSE, HIDE
from weavemesh.linux.netlink.veths import Veth
from weavemesh.linux.nftables import kernel_features
from weavemesh.mesh.control.address_pool import NotDurable
from weavemesh.mesh.directory import document
from weavemesh.mesh.directory.model import Description, Entry, PodDetails
from weavemesh.mesh.guard.bypass import Bypass
from weavemesh.policy.enforce.enforcer import NotEnforced
from weavemesh.policy.requests import APPLY
from weavemesh.policy.sources import PolicySources, Source


@pytest.mark.parametrize(
    ("evidence", "verdict"), [("file", "drop"), ("table", "drop"), ("document", "drop"), (None, "accept")]
)
async def test_lost_policies_close_all_containers(tmp_path, monkeypatch, evidence, verdict):
    if evidence == "file":
        state_files.POLICIES.path(tmp_path).touch(0o600)
    elif evidence == "document":
        monkeypatch.setattr(Mesh, "document", lambda *_: document.encode((), document.pack_policies(b"[{}]"))[0])
    for tables in (["policy"] if evidence == "table" else [], []):
        async with running_agent(tmp_path, tables=tables) as agent:
            await agent.add_pod()
            agent.assert_verdicts(f"{verdict} wm0 far > wmv1 pod \n {verdict} wmv1 pod > wm0 far")
            agent.fill_disk()


async def test_the_replacement_of_lost_policies_is_stored_at_once(tmp_path, monkeypatch):
    monkeypatch.setattr(PolicySources, "run", forever)
    async with running_agent(tmp_path, tables=["policy"]):
        assert b"policies-were-lost" in state_files.POLICIES.path(tmp_path).read_bytes()


async def test_without_reverse_path_lookups_a_pod_sends_only_from_its_own_address(tmp_path, monkeypatch):
    links = []
    monkeypatch.setattr(kernel_features, "has", lambda *features: kernel_features.FIB not in features)
    monkeypatch.setattr("weavemesh.containers.pods.wiring.PodWiring.list_pod_links", returning(links))
    async with running_agent(tmp_path) as agent:
        for own, other in (("pod", "exposed"), ("exposed", "pod")):
            links[:] = [SimpleNamespace(host_ifname="wmv1", ipv4=ADDRESSES[own][0])]
            await agent.services["PodService"].finish_pod(None, None)
            agent.assert_verdicts(f"accept wmv1 {own} > wm0 far \n drop wmv1 {other} > wm0 far")


async def test_no_pod_starts_while_the_kernel_refuses_the_packet_filter(tmp_path):
    async with running_agent(tmp_path) as agent:
        agent.kernel.rejected.add("pods")
        agent.patch.setattr("weavemesh.containers.pods.service.FILTER_DEADLINE_S", 0)
        await agent.ask(EXPOSE, address="10.32.0.9")
        with pytest.raises(NotEnforced):
            await agent.add_pod()


@pytest.mark.parametrize("refused", ["guard", "pods", "policy", None])
async def test_a_pod_is_reconnected_only_if_the_kernel_has_all_its_rules(tmp_path, refused):
    async def repair(address_of):
        return address_of("net/pod/eth0") is not None

    async with running_agent(tmp_path) as agent:
        pods, enforcer = agent.services["PodService"], agent.services["Enforcer"]
        await agent.add_pod(app="db")
        agent.services["PolicySources"].apply([{"policies": {"db": {"for": "app=db", "in": "none"}}}])
        await enforcer.wait_applied()
        agent.patch.setattr(pods.wiring, "repair", repair)
        if refused:
            table = {"guard": agent.host.guard.table, "pods": pods._table, "policy": enforcer._guard}[refused]
            agent.patch.setattr("weavemesh.policy.enforce.enforcer.APPLY_S", 0)
            agent.kernel.rejected.add(refused)
            table._restore()
            await until(lambda: table.problems)
        assert await pods._repair() == (refused is None)


async def test_a_new_pod_waits_for_a_filter_that_covers_a_new_range(tmp_path):
    async with running_agent(tmp_path) as agent:
        agent.patch.setattr(agent.services["PodService"].addresses, "mesh", lambda: (ip_network("fd58::/96"),))
        await agent.add_pod()
        agent.assert_verdicts("drop - lan > eth0 fd58::7")


async def test_outsiders_reach_pods_and_dns_only_while_the_host_is_exposed(tmp_path):
    async with running_agent(tmp_path) as agent:
        serves = agent.services["DnsService"]._server._serves
        for request, verdict in ((HIDE, "reject"), (EXPOSE, "accept"), (HIDE, "reject")):
            await agent.ask(request)
            agent.assert_verdicts(f"{verdict} eth0 lan > wmv1 pod \n drop wmdevices laptop > wmv1 pod")
            assert serves(ADDRESSES["far"][0]) and serves(ip_address("192.168.1.7")) == (request is EXPOSE)


async def test_hide_releases_the_address_only_when_nothing_is_left_to_close(tmp_path):
    """After a crash, the host is then still exposed, and the command can be repeated."""
    async with running_agent(tmp_path) as agent:
        source = ip_address((await agent.ask(EXPOSE)).addresses[0]).packed
        agent.kernel.connections = [SimpleNamespace(source=source, has_source_nat=True)]
        addresses = agent.services["PodService"].addresses
        release = addresses.release

        async def checked_release(ident):
            agent.assert_verdicts("reject eth0 lan > wmv1 pod")
            assert not agent.kernel.connections
            await release(ident)

        agent.patch.setattr(addresses, "release", checked_release)
        assert (await agent.ask(HIDE)).sentences and addresses.address_of(EXPOSED_IDENT) is None


async def test_a_docker_container_is_closed_on_all_networks_until_its_labels_are_known(tmp_path, monkeypatch):
    async with running_agent(tmp_path) as agent:
        docker, ident, ends = agent.services["DockerService"], "_docker/0123456789ab/eth", {}
        monkeypatch.setattr("weavemesh.containers.docker.bridge_ports.veths", lambda: ends)
        monkeypatch.setattr(agent.services["PodService"].wiring, "attach_host_end", returning())
        agent.start(docker.ports)
        await agent.ask(APPLY, documents=[{"policies": {"db": {"for": "app=db", "out": "none"}}}])
        await docker._network._plugin._attach(ident, mac="", wanted="10.32.0.2")
        agent.assert_verdicts("drop wmv1 pod > wm0 far")
        agent.services["PodService"].addresses.expect(ident, "recovered", ADDRESSES["pod"][0])
        await docker._before_start(ident, str(tmp_path / "netns"))
        agent.assert_verdicts("drop veth1 lan > - internet")
        for name in ("veth1", host_ifname(ident)):
            ends[name] = Veth(index=1, peer_index=2, peer_netns=3, bridge=int(name == "veth1"))
        held = agent.tables["bridge-ports"]
        agent.services["PodService"].addresses.publish(ident, "db", {"app": "db"})
        agent.host.directory.set_description(
            ident, Description("id", "docker", bridged=("192.168.1.7/24", "fd01::7/64"))
        )
        agent.patch.setattr("weavemesh.policy.enforce.enforcer.APPLY_S", 0)
        agent.kernel.rejected.add("policy")
        assert await docker.ports._reconciler.wait_attempted() and agent.tables["bridge-ports"] == held
        agent.kernel.rejected.clear()
        await until(lambda: agent.tables["bridge-ports"] != held)
        agent.assert_verdicts("drop veth1 lan > - internet \n drop veth1 public-lan > - internet")


async def test_the_agent_protects_then_connects_then_serves(tmp_path):
    async with running_agent(tmp_path) as agent:
        names = list(agent.services)
        protect, serve = names[: names.index("Tunnels")], names[names.index("Tunnels") + 1 :]
        # The sample's transit filter is a plain `Service`.
        assert protect == [
            *("Guard", "Service", "OverlapService"),
            *("PolicySources", "Enforcer", "DomainService", "LostFiles", "PodService"),
        ]
        assert {"CniService", "DockerService", "DnsService", "DeviceService", "RouteService"} <= set(serve)
        assert serve[-1] == "ApiServer"


async def test_a_new_pod_waits_for_its_filters(tmp_path):
    async with running_agent(tmp_path) as agent:
        pods = agent.services["PodService"]
        last_steps = pods.finish_pod, agent.services["DockerService"].ports.finish_pod
        assert set(last_steps) <= set(pods.wiring.last_steps)


async def test_a_host_that_could_not_store_its_exposed_address_stays_closed(tmp_path):
    async with running_agent(tmp_path) as agent:
        pods = agent.services["PodService"]
        full = NotDurable(UserError("the disk is full", remedy="make room").problem)
        agent.patch.setattr(pods.addresses, "durable", AsyncMock(side_effect=full))
        with pytest.raises(UserError):
            await agent.ask(EXPOSE)
        await pods.update_filter()
        agent.assert_verdicts("reject eth0 lan > wmv1 pod")


async def test_a_policy_is_not_reported_as_applied_while_multicast_ignores_it(tmp_path):
    async with running_agent(tmp_path) as agent:
        rejected = AsyncMock(side_effect=UserError("the kernel refuses", remedy="try again"))
        agent.patch.setattr(agent.services["MulticastService"], "wait_applied", rejected)
        with pytest.raises(UserError):
            await agent.ask(APPLY, documents=[{"policies": {"db": {"for": "app=db", "in": "none"}}}])


@pytest.mark.parametrize("part", ["pool", "directory"])
async def test_no_pod_starts_before_its_address_and_its_labels_are_on_disk(tmp_path, part):
    async with running_agent(tmp_path) as agent:
        full = NotDurable(UserError("the disk is full", remedy="make room").problem)
        agent.patch.setattr(getattr(agent.host, part), "durable", AsyncMock(side_effect=full))
        with pytest.raises(NotDurable):
            await agent.add_pod()


async def test_a_stored_policy_that_has_become_invalid_is_not_skipped(tmp_path):
    async with running_agent(tmp_path) as agent:
        await agent.ask(APPLY, documents=[{"policies": {"db": {"for": "app=db", "in": "none"}}}])
        host = agent.host
        stored = host.folder.read(state_files.POLICIES)
        host.folder.write(state_files.POLICIES, stored.replace(b'"in"', b'"inn"'))
        parts = {"directory": host.directory, "peers": host.peers, "mesh": host.mesh.core, "nodes": host.nodes}
        with pytest.raises(UserError):
            PolicySources(host.config, pool=host.pool, folder=host.folder, **parts)


async def test_a_container_with_unknown_labels_does_not_start_while_the_kernel_refuses_the_policies(tmp_path):
    async with running_agent(tmp_path) as agent:
        agent.kernel.rejected.add("policy")
        agent.patch.setattr("weavemesh.policy.enforce.enforcer.APPLY_S", 0)
        agent.services["PolicySources"].apply([{"policies": {"db": {"for": "app=db", "in": "none"}}}])
        await agent.add_pod(app="web")
        agent.services["PodService"].addresses.expect("net/pod/eth0", "pod", ADDRESSES["pod"][0])
        with pytest.raises(NotEnforced):
            await agent.services["Enforcer"].wait_for_pod("net/pod/eth0")


async def test_the_policies_of_a_cluster_are_on_disk_when_they_are_acknowledged(tmp_path):
    async with running_agent(tmp_path) as agent:
        await agent.services["PolicyService"].set_cluster_policies(Source(namespaces={"shop": {}}))
        assert b"shop" in agent.host.folder.read(state_files.POLICIES)


@pytest.mark.parametrize(("masquerade", "verdict"), [(True, "masquerade"), (False, "accept")])
async def test_pods_are_masqueraded_unless_the_operator_has_turned_that_off(tmp_path, masquerade, verdict):
    async with running_agent(tmp_path, masquerade=masquerade) as agent:
        agent.assert_verdicts(f"{verdict} wmv1 pod > eth0 internet")


async def test_an_operator_whose_address_lies_in_the_range_reaches_ssh_and_nothing_else(tmp_path):
    async with running_agent(tmp_path) as agent:
        pods = agent.services["PodService"]
        agent.host.guard.set_bypass(Bypass(addresses=("192.168.1.7",), ssh_ports=(22,)), resolvers={})
        await pods._reconciler.wait_attempted()
        await pods.wait_filtered()
        agent.assert_verdicts("accept eth0 10.32.0.77 > - 192.168.1.7 tcp/22 \n drop eth0 10.32.0.77 > - 192.168.1.7")


async def test_an_address_that_is_released_by_hand_does_not_pass_on_its_labels(tmp_path):
    async with running_agent(tmp_path) as agent:
        agent.patch.setattr(agent.services["PodService"], "links", returning({}))
        await agent.add_pod(app="db")
        await agent.ask(RELEASE, ident="net/pod/eth0")
        assert agent.host.directory.user(ADDRESSES["pod"][0]) is None


async def test_no_pod_starts_if_its_labels_do_not_fit_on_the_disk(tmp_path):
    async with running_agent(tmp_path) as agent:
        agent.fill_disk()
        with pytest.raises(NotDurable):
            await agent.add_pod(app="db")


async def test_a_pod_does_not_get_the_labels_of_an_earlier_pod_with_its_name(tmp_path):
    async with running_agent(tmp_path) as agent:
        directory = agent.host.directory
        directory.put("net/pod/eth0", Entry(ADDRESSES["pod"][0], "db-0", "pod", "shop", uid="new", is_described=False))
        for uid, labels in (("earlier", {}), ("new", {"role": "primary"})):
            await directory.set_pods([PodDetails("shop", "db-0", {"role": "primary"}, (), uid=uid)])
            assert directory.own("net/pod/eth0").labels == labels
