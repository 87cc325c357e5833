"""A device reaches only containers and routed networks, and connects only while the rules for that are applied."""

import secrets
from ipaddress import ip_network
from unittest.mock import Mock

import pytest

from tests.toolkit.nft_evaluator import assert_verdicts
from tests.toolkit.waiting import until
from tests.unit.weavemesh.directory_host import OTHER
from tests.unit.weavemesh.sample_agent import ADDRESSES, running_agent
from weavemesh.access.devices.requests import ADD_DEVICE, LIST_DEVICES, REMOVE_DEVICE
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory
from weavemesh.base.types import DEVICE_IDENT, PublicKey
from weavemesh.containers.ipam.requests import RELEASE
from weavemesh.credentials.admin_key import TrustAnchor
from weavemesh.linux.netlink.conntrack import Connection
from weavemesh.mesh.control.address_pool import NotDurable
from weavemesh.mesh.directory.model import INTERNET_LABEL
from weavemesh.mesh.peers.routes import LocalPrefix, RoutedNetwork
from weavemesh.policy.requests import APPLY


async def add(agent, name, **request):
    request.setdefault("public_key", PublicKey(secrets.token_bytes(32)).text())
    await agent.ask(ADD_DEVICE, name=name, **request)


@pytest.mark.parametrize("has_internet", [False, True])
async def test_a_device_reaches_neither_hosts_nor_their_lans(tmp_path, has_internet):
    office, bridge = ip_network("172.20.0.0/16"), LocalPrefix(ip_network("172.20.9.0/24"), "docker0")
    served = RoutedNetwork(office, "gateway", paths=(LocalPrefix(office, "eth1"),), exceptions=(bridge,))
    used = RoutedNetwork(
        ip_network("172.21.0.0/16"), "client", exceptions=(LocalPrefix(ip_network("172.21.9.0/24"), None),)
    )
    async with running_agent(tmp_path) as agent:
        await agent.add_pod()
        agent.host.peers.routes.set((served, used, RoutedNetwork(ip_network("192.0.2.0/24"), "skipped")))
        await add(agent, "laptop", has_internet=has_internet)
        await add(agent, "phone")
        agent.assert_verdicts(f"""
            accept     wmdevices laptop > wmv1    pod
            drop       wmdevices laptop > -       host
            drop       wmdevices laptop > -       host established
            accept     wmdevices laptop > -       host reply
            accept     wmdevices laptop > -       169.254.1.1 udp/53
            drop       wmdevices laptop > -       169.254.1.1 tcp/22
            drop       wmdevices laptop > -       internet
            drop       wmdevices laptop > wm0     host
            drop       wmdevices laptop > wm0     far
            drop       wmdevices laptop > wm0     far invalid
            drop       wmdevices laptop > eth0    lan
            drop       wmdevices laptop > eth0    lan established
            drop       wmdevices laptop > eth0    public-lan
            drop       wmdevices laptop > docker0 internet target=public-lan
            drop       wmdevices phone  > eth0    internet
            masquerade wmdevices laptop > eth1    172.20.0.7
            drop       wmdevices laptop > docker0 172.20.0.7
            drop       wmdevices laptop > -       172.20.9.1
            accept     wmdevices laptop > wm0     172.21.0.7
            drop       wmdevices laptop > eth0    172.21.9.7
            drop       wmdevices laptop > -       172.21.9.1
            drop       wmdevices laptop > eth0    192.0.2.7
            {"masquerade" if has_internet else "drop"} wmdevices laptop > eth0 internet
        """)
        private = "10.255.0.1", "100.127.0.1", "168.63.129.16", "169.254.9.9", "172.31.0.1", "198.19.0.1", "64:ff9b::1"
        agent.assert_verdicts("\n".join(f"drop wmdevices laptop > eth0 {address}" for address in private))
        agent.kernel.error = OSError()
        agent.host.directory.withdraw("net/pod/eth0")
        before = agent.tables["devices"]
        await until(lambda: agent.tables["devices"].groups != before.groups)
        agent.assert_verdicts("drop wmdevices laptop > eth0 public-lan \n drop wmdevices laptop > wmv1 pod")


async def test_a_device_has_its_own_name_key_addresses_and_policies(tmp_path):
    async with running_agent(tmp_path) as agent:
        await agent.add_pod()
        await agent.ask(APPLY, documents=[{"policies": {"guests": {"for": "role=guest", "out": "none"}}}])
        await add(agent, "laptop", labels={"role": "guest"})
        agent.assert_verdicts("drop wmdevices laptop > wmv1 pod")
        (peer,) = agent.devices
        assert peer.preshared_key and peer.allowed_ips == tuple(map(ip_network, ADDRESSES["laptop"]))
        for taken in ({"name": "laptop"}, {"name": "pod"}, {"name": "phone", "public_key": peer.public_key.text()}):
            with pytest.raises(UserError):
                await add(agent, **taken)
        agent.host.peers.set_ranges({OTHER: (ip_network("10.32.0.0/24"),)})
        agent.patch.setattr(agent.host.pool, "allocate", Mock(side_effect=UserError("not ours", remedy="")))
        await until(lambda: not agent.devices)


@pytest.mark.parametrize("missing", ["firewall", "mesh file", "disk", "address"])
async def test_no_device_connects_without_its_rules_or_its_record(tmp_path, missing):
    async with running_agent(tmp_path, admin=TrustAnchor("key") if missing == "mesh file" else None) as agent:
        agent.kernel.rejected = {"devices"} if missing == "firewall" else set()
        if missing == "disk":
            agent.fill_disk()
        elif missing == "address":
            unstored = NotDurable(UserError("the ring cannot be written", remedy="make room").problem)
            agent.patch.setattr(agent.host.pool, "durable", Mock(side_effect=unstored))
        with pytest.raises(UserError):
            await add(agent, "laptop")
        assert not agent.device_interface.had_peers and not await agent.ask(LIST_DEVICES)


async def test_a_removed_device_is_disconnected_even_on_a_full_disk(tmp_path):
    async with running_agent(tmp_path) as agent:
        for name in "abc":
            await add(agent, name)
        await agent.ask(REMOVE_DEVICE, name="a")
    async with running_agent(tmp_path) as agent:
        await until(lambda: agent.devices)
        agent.fill_disk()
        for name, left in (("b", 1), ("c", 0)):
            await agent.ask(REMOVE_DEVICE, name=name)
            assert len(agent.devices) == left


async def test_connections_outlast_neither_a_missing_firewall_nor_their_device(tmp_path):
    laptop, host, pod = (ADDRESSES[name][0].packed for name in ("laptop", "host", "pod"))
    connections = [Connection(laptop, server, 22, server, 22, 6, None) for server in (host, pod)]
    async with running_agent(tmp_path) as agent:
        await agent.add_pod()
        await add(agent, "laptop")
        agent.assert_verdicts("""
            drop   wmdevices laptop > -    host established
            drop   wmdevices laptop > wm0  host established
            accept wmdevices laptop > wm0  host reply
            accept wmdevices laptop > wmv1 pod  established
        """)
        agent.kernel.connections = connections
        await agent.ask(REMOVE_DEVICE, name="laptop")
        assert connections and not agent.kernel.connections


@pytest.mark.parametrize("domain", [None, "other.internal"])
async def test_a_restart_with_options_that_a_device_did_not_expect_is_reported(tmp_path, domain):
    async with running_agent(tmp_path, dns_domain="mesh.internal") as agent:
        await agent.add_pod()
        await add(agent, "laptop", has_internet=True)
        assert "Note" not in dict(agent.services["DeviceService"].status_lines())
    async with running_agent(tmp_path, masquerade=False, dns_domain=domain) as agent:
        await until(lambda: agent.devices)
        service = agent.services["DeviceService"]
        agent.assert_verdicts("drop wmdevices laptop > eth0 internet")
        assert [problem.code for problem in await service.problems()] == ["device-blocked"]
        assert "laptop" in dict(service.status_lines())["Note"]


async def test_a_device_keeps_its_address_and_gets_no_settings_that_cannot_work(tmp_path):
    async with running_agent(tmp_path, masquerade=False) as agent:
        for wrong in (
            {"public_key": PublicKey(bytes(32)).text()},
            {"endpoint": "10.32.0.1:6787"},
            {"excluded": ("10.32.0.0/25",)},
            {"has_internet": True},
        ):
            with pytest.raises(UserError):
                await add(agent, "laptop", **wrong)
        assert not agent.device_interface.had_peers
        await add(agent, "laptop")
        with pytest.raises(UserError, match="device"):
            await agent.ask(RELEASE, ident=f"{DEVICE_IDENT}laptop")


async def test_a_device_has_its_own_preshared_key_and_cannot_claim_the_internet_by_a_label(tmp_path):
    async with running_agent(tmp_path) as agent:
        await add(agent, "laptop", labels={INTERNET_LABEL: "true"})
        await add(agent, "phone")
        assert len({peer.preshared_key for peer in agent.devices}) == 2
        assert INTERNET_LABEL not in agent.host.directory.own(f"{DEVICE_IDENT}laptop").labels


async def test_only_a_removal_may_use_the_reserved_disk_space_and_it_frees_the_address(tmp_path):
    is_urgent_by_write = []
    write = StateDirectory.write

    def note_write(folder, file, content, *, is_urgent=False):
        if file is state_files.DEVICES:
            is_urgent_by_write.append(is_urgent)
        write(folder, file, content, is_urgent=is_urgent)

    async with running_agent(tmp_path) as agent:
        agent.patch.setattr(StateDirectory, "write", note_write)
        await add(agent, "laptop")
        await agent.ask(REMOVE_DEVICE, name="laptop")
        assert is_urgent_by_write == [False, True]
        assert agent.host.pool.address_of(f"{DEVICE_IDENT}laptop") is None


@pytest.mark.parametrize(("node", "verdict"), [(None, "drop"), ("uid/n1", "accept")])
async def test_a_device_reaches_translated_addresses_only_on_a_node_where_they_are_services(tmp_path, node, verdict):
    async with running_agent(tmp_path, node=node) as agent:
        await add(agent, "laptop")
        agent.assert_verdicts(f"{verdict} wmdevices laptop > - lan target=public-lan")


async def test_a_device_loses_a_routed_network_together_with_its_route(tmp_path):
    async with running_agent(tmp_path) as agent:
        agent.host.peers.routes.set((RoutedNetwork(ip_network("172.21.0.0/16"), "client"),))
        await add(agent, "laptop")
        firewall = agent.services["DeviceService"]._tunnel._firewall
        agent.assert_verdicts("accept wmdevices laptop > wm0 172.21.0.7")
        agent.host.peers.routes.set(())
        await firewall._reconciler.wait_attempted()
        await firewall._guard.wait_attempted()
        assert_verdicts("drop wmdevices laptop > wm0 172.21.0.7", agent.tables["devices"], addresses=ADDRESSES)
