"""Cleanup removes only what weavemesh has made, and removes the rules only after what they protect."""

import asyncio
from ipaddress import IPv4Address, ip_network
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from tests.unit.weavemesh.sample_kernel import SampleKernel
from weavemesh.agent import cleanup, saved_tables
from weavemesh.agent.leftovers import Leftovers
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.notifier import Notifier
from weavemesh.config.agent_config import check
from weavemesh.config.options import Options
from weavemesh.containers.pods.model import alias_of, host_ifname
from weavemesh.linux import original_settings
from weavemesh.linux.host import alias_of_device
from weavemesh.linux.netlink.rtnetlink import MAIN_TABLE, PROTOCOL, KernelRoute
from weavemesh.mesh.guard import boot_record
from weavemesh.mesh.guard.boot_record import Word

POD_IDENT = "net/pod/eth0"
DOCKER_IDENT = "_docker/0123456789ab/eth"
POD = host_ifname(POD_IDENT)
CONTAINER = host_ifname(DOCKER_IDENT)
GUARD = "weavemesh-guard"
TRANSIT = "weavemesh-transit"
ROUTE = KernelRoute(ip_network("10.32.0.0/12"), "unreachable", MAIN_TABLE, None, None, 1, PROTOCOL)
OTHERS_LINKS = {"eth0": "", "wg0": "wireguard", "veth1": "veth", "wmbridge": "bridge", host_ifname("other"): "dummy"}


@pytest.fixture
def kernel(monkeypatch):
    """A host with the interfaces and tables of other programs, some of which have names like ours."""
    monkeypatch.setattr("weavemesh.linux.firewalls.other_firewalls.remove", AsyncMock(return_value=[]))
    monkeypatch.setattr("weavemesh.agent.cleanup.Userspace.wait_until_gone", AsyncMock(return_value=False))
    kernel = SampleKernel(monkeypatch)
    for name, kind in OTHERS_LINKS.items():
        kernel.add_link(name, kind)
    kernel.add_tables("filter", "weavemesh")
    return kernel


@pytest.fixture
def member(kernel):
    """The same host after an agent has run on it."""
    kernel.add_link("wm0", "wireguard", alias=alias_of_device("wm0"))
    kernel.add_link("wmdevices", "tun", alias=alias_of_device("wmdevices"))
    kernel.add_link("wmcast", "vxlan")
    kernel.add_link("wmm0a200007", "vxlan")
    for ident in (POD_IDENT, DOCKER_IDENT):
        alias = alias_of(ident, "", IPv4Address("10.32.0.2"), "02:00:00:00:00:01")
        kernel.add_link(host_ifname(ident), "veth", alias=alias, peer_netns=1)
    kernel.add_tables(GUARD, TRANSIT, "weavemesh-policy-a", "weavemesh-devices")
    kernel.add_tables("weavemesh-mirror", family="netdev")
    kernel.routes.append(ROUTE)
    return kernel


async def test_everything_of_weavemesh_is_removed_except_the_table_that_stops_transit_traffic(member):
    member.add_link("wmlater", "dummy", alias="weavemesh of a later release")
    await cleanup.remove_everything("wm0")
    assert member.links.keys() == OTHERS_LINKS.keys()
    assert member.tables == {("inet", "filter"), ("inet", "weavemesh"), ("inet", TRANSIT)}
    assert not member.routes


@pytest.mark.parametrize("keep_pods", [False, True])
async def test_no_table_is_removed_before_all_interfaces_are_cut_off(member, keep_pods):
    await cleanup.remove_everything("wm0", keep_pods=keep_pods)
    is_table = [name.startswith("weavemesh-") for name in member.removed]
    assert is_table == sorted(is_table)
    assert {POD, CONTAINER, "wm0", "wmdevices", GUARD} <= set(member.removed)


async def test_a_kept_pod_is_disconnected_but_keeps_its_interface(member):
    await cleanup.remove_everything("wm0", keep_pods=True)
    assert not member.links[POD].up
    assert CONTAINER not in member.links, "Docker connects a container through a new interface"
    assert await cleanup.pods_left() == 1


@pytest.mark.parametrize("busy", [POD, "wm0", "wmdevices"])
async def test_the_rules_stay_if_an_interface_cannot_be_removed(member, busy):
    member.busy.add(busy)
    tables = set(member.tables)
    with pytest.raises(UserError):
        await cleanup.remove_everything("wm0")
    assert member.tables == tables
    assert member.routes == [ROUTE]


async def test_the_tunnel_device_is_found_after_it_was_renamed_and_never_confused_with_a_namesake(kernel):
    kernel.add_link("renamed", "wireguard", alias=alias_of_device("wm0"))
    await cleanup.remove_everything("eth0")
    assert kernel.removed == []
    await cleanup.remove_everything("wm0")
    assert kernel.removed == ["renamed"]


async def test_the_tunnel_device_alone_is_removed_only_if_weavemesh_has_created_it(member):
    for name in ("wg0", "wm0"):
        await cleanup.remove_tunnel_device(name)
    assert member.removed == ["wm0"]


@pytest.mark.parametrize("trace", ["table", "route", "pod", "unknown", None])
async def test_a_namespace_is_untouched_only_without_any_trace_of_weavemesh(kernel, monkeypatch, trace):
    if trace == "table":
        kernel.add_tables(GUARD)
    elif trace == "route":
        kernel.routes.append(ROUTE)
    elif trace == "pod":
        kernel.add_link(POD, "veth")
    elif trace == "unknown":
        monkeypatch.setattr(cleanup, "pods_left", AsyncMock(side_effect=PermissionError))
    assert await cleanup.is_untouched() == (trace is None)


@pytest.mark.parametrize("is_forwarding_left_on", [True, False])
def test_transit_traffic_is_stopped_for_as_long_as_forwarding_stays_on(
    kernel, monkeypatch, tmp_path, is_forwarding_left_on
):
    def restore(*_, **__):
        assert TRANSIT in kernel.table_names()
        return []

    kernel.add_tables(TRANSIT)
    monkeypatch.setattr(original_settings, "restore", restore)
    monkeypatch.setattr(original_settings, "left_on_in_doubt", lambda _: is_forwarding_left_on)
    boot_record.write(tmp_path, Word.ON)
    cleanup.restore_settings(tmp_path)
    assert (TRANSIT in kernel.table_names()) == is_forwarding_left_on
    assert boot_record.read(tmp_path) is Word.OFF, "the loader would install the guard again"


def leftovers_of(*, filtered, compiled, applied):
    enforcer = SimpleNamespace(changed=Notifier("a change"), compiled=compiled, wait_applied=applied)
    return Leftovers(pods=SimpleNamespace(wait_filtered=filtered), enforcer=enforcer)


async def test_after_a_downgrade_only_what_this_release_does_not_know_is_removed(member):
    member.add_link("wmlater", "dummy", alias="weavemesh of a later release")
    member.add_link("wmlaterpod", "veth", alias="weavemesh pod", peer_netns=2)
    member.add_link("later", "dummy", alias="weavemesh of another program")
    member.add_tables("weavemesh-later")
    member.add_tables(GUARD, family="bridge")
    await leftovers_of(filtered=AsyncMock(), compiled=True, applied=AsyncMock()).run()
    assert sorted(member.removed) == [GUARD, "weavemesh-later", "wmlater"]
    assert GUARD in member.table_names("inet")


@pytest.mark.parametrize("missing", ["filtered", "compiled", "applied"])
async def test_the_rules_of_a_later_release_stay_until_this_release_has_applied_its_own(member, monkeypatch, missing):
    async def never(*_):
        raise asyncio.CancelledError

    member.add_tables("weavemesh-later")
    steps = {"filtered": AsyncMock(), "compiled": True, "applied": AsyncMock()}
    if missing == "compiled":
        monkeypatch.setattr(Notifier, "wait_until", never)
    else:
        steps[missing] = never
    with pytest.raises(asyncio.CancelledError):
        await leftovers_of(**steps).run()
    assert member.removed == []


def config_in(path):
    return check(Options(), state_dir=path, run_dir=path, environment={})


async def test_after_a_boot_the_tables_of_a_saved_ruleset_are_removed_except_those_that_protect_the_host(
    kernel, tmp_path
):
    kernel.add_tables(GUARD, TRANSIT, "weavemesh-policy-a")
    del kernel.links[host_ifname("other")]
    await saved_tables.remove_after_boot(config_in(tmp_path))
    assert kernel.removed == ["weavemesh-policy-a"]


@pytest.mark.parametrize("sign", ["wm0", "wmdevices", POD, state_files.GUARD.name])
async def test_the_tables_of_an_agent_that_ran_in_this_boot_stay(kernel, tmp_path, sign):
    kernel.add_tables("weavemesh-policy-a")
    del kernel.links[host_ifname("other")]
    if sign == state_files.GUARD.name:
        (tmp_path / state_files.GUARD.name).touch()
    else:
        kernel.add_link(sign, "veth")
    await saved_tables.remove_after_boot(config_in(tmp_path))
    assert kernel.removed == []
