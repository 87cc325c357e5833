import asyncio
import os
from functools import partial
from unittest.mock import AsyncMock

import pytest

from tests.unit.weavemesh.containers.cni import fakes
from tests.unit.weavemesh.containers.cni.fakes import FIRST, FakeHost, body_of, call, config, netns
from weavemesh.base.codes import REFUSED
from weavemesh.containers.cni.deferred_deletes import SUFFIX
from weavemesh.containers.cni.frame import Answer, Call
from weavemesh.containers.pods.model import WiringFailed
from weavemesh.mesh.control.address_pool import AllocationRefused

IDENT = "net/c1/eth0"


def perform(host, *calls):
    """The answers to consecutive calls."""

    async def main():
        plugin = host.plugin()
        return [await plugin.perform(one) for one in calls]

    return asyncio.run(main())


def code_of(answer):
    assert answer.status == 1
    return body_of(answer)["code"]


@pytest.fixture
def host():
    return FakeHost()


@pytest.fixture
def fd():
    """A descriptor in place of the container's network namespace."""
    with netns() as descriptor:
        yield descriptor


def test_add_allocates_an_address_and_del_releases_it(host, fd):
    (answer,) = perform(host, call("ADD", netns_fd=fd, CNI_ARGS="K8S_POD_NAMESPACE=a;K8S_POD_NAME=b"))
    assert (answer.status, answer.attached) == (0, IDENT)
    assert body_of(answer)["cniVersion"] == "1.0.0"
    assert host.addresses.held == {IDENT: FIRST}
    assert host.wiring.specs[IDENT].label == "a/b"
    assert host.addresses.published == {IDENT: ("a/b", {})}
    assert host.wiring.wired[IDENT].mtu == fakes.MTU
    assert perform(host, call("DEL", CNI_NETNS="")) == [Answer(0, b"")]
    assert host.is_empty() and not host.addresses.published


def test_del_succeeds_for_unknown_attachments(host, fd):
    perform(host, call("ADD", netns_fd=fd))
    answers = perform(
        host,
        call("DEL", CNI_CONTAINERID="unknown"),
        call("DEL", config(name="other")),
        call("DEL", CNI_IFNAME="eth7"),
        call("DEL", CNI_NETNS="/gone"),
        call("DEL", CNI_NETNS=""),
    )
    assert answers == [Answer(0, b"")] * 5
    assert host.is_empty()


def test_add_releases_the_address_if_the_interface_fails(host, fd):
    host.wiring.failure = WiringFailed("cannot make veth: no memory")
    (answer,) = perform(host, call("ADD", netns_fd=fd))
    assert code_of(answer) == 5
    assert body_of(answer)["details"] == "cannot make veth: no memory"
    assert host.is_empty()


def test_failed_add_keeps_the_address_of_an_earlier_add(host, fd):
    host.addresses.held[IDENT] = FIRST
    host.wiring.failure = WiringFailed("no")
    assert code_of(perform(host, call("ADD", netns_fd=fd))[0]) == 5
    assert host.addresses.held == {IDENT: FIRST}
    host.wiring.failure = None
    assert perform(host, call("ADD", netns_fd=fd))[0].status == 0
    assert host.wiring.wired[IDENT].address == FIRST


def test_second_add_fails_and_keeps_the_attachment(host, fd):
    labels = config(args={"cni": {"labels": [{"key": "app", "value": "web"}]}})
    _, again = perform(host, call("ADD", netns_fd=fd, CNI_ARGS="K8S_POD_NAME=db"), call("ADD", labels, netns_fd=fd))
    assert code_of(again) == 101
    assert host.addresses.published == {IDENT: ("db", {})}
    assert list(host.addresses.held) == list(host.wiring.wired) == [IDENT]


def test_add_without_free_address_can_be_tried_again(fd):
    host = FakeHost(addresses=fakes.FakeAddresses(capacity=0))
    (answer,) = perform(host, call("ADD", netns_fd=fd))
    assert code_of(answer) == 11
    assert "no host owns a free address" in str(body_of(answer)["msg"])


def test_del_keeps_the_address_if_the_interface_stays(host, fd):
    perform(host, call("ADD", netns_fd=fd))
    host.wiring.failure = WiringFailed("device busy")
    assert code_of(perform(host, call("DEL"))[0]) == 11
    assert host.addresses.held == {IDENT: FIRST}


def test_full_disk_fails_del_and_does_not_hide_the_reason_of_a_failed_add(host, fd):
    perform(host, call("ADD", netns_fd=fd))
    host.addresses.is_disk_full = True
    (refused,) = perform(host, call("DEL"))
    assert code_of(refused) == 11
    assert body_of(refused)["details"] == "the disk is full; make room"
    host.addresses.is_disk_full = False
    host.wiring.failure = WiringFailed("cannot make veth: no memory")
    host.wiring.before_attach = partial(setattr, host.addresses, "is_disk_full", True)
    (failed,) = perform(host, call("ADD", netns_fd=fd))
    assert body_of(failed)["details"] == "cannot make veth: no memory"
    host.addresses.is_disk_full, host.wiring.failure = False, None
    assert perform(host, call("DEL")) == [Answer(0, b"")]
    assert host.is_empty()


def test_host_namespace_and_missing_namespace_are_refused(host, fd):
    own = os.open("/proc/self/ns/net", os.O_RDONLY)
    try:
        answers = perform(
            host,
            call("ADD", netns_fd=own),
            Call(fakes.environment("ADD"), config(), netns_fd=fd, own_netns_fd=fd),
            call("ADD", netns_fd=None),
        )
    finally:
        os.close(own)
    assert [code_of(answer) for answer in answers] == [8, 8, 4]
    assert host.is_empty()


async def test_add_cancelled_while_waiting_for_an_address_leaves_nothing(fd):
    host = FakeHost(addresses=fakes.FakeAddresses(gate=asyncio.Event()))
    plugin = host.plugin()
    async with asyncio.TaskGroup() as group:
        add = group.create_task(plugin.perform(call("ADD", netns_fd=fd)))
        await host.addresses.reached.wait()
        add.cancel()
    assert add.cancelled()
    assert host.is_empty()
    assert (await plugin.perform(call("DEL"))).status == 0


async def test_calls_for_one_attachment_run_one_after_the_other(fd):
    host = FakeHost(addresses=fakes.FakeAddresses(gate=asyncio.Event()))
    plugin = host.plugin()
    async with asyncio.TaskGroup() as group:
        add = group.create_task(plugin.perform(call("ADD", netns_fd=fd)))
        await host.addresses.reached.wait()
        late = group.create_task(plugin.perform(call("DEL")))
        other = await plugin.perform(call("DEL", CNI_CONTAINERID="c2"))
        assert other.status == 0
        assert not late.done()
        assert host.addresses.gate is not None
        host.addresses.gate.set()
    assert (add.result().status, late.result().status) == (0, 0)
    assert host.is_empty()


async def test_undelivered_add_is_undone(host, fd):
    plugin = host.plugin()
    answer = await plugin.perform(call("ADD", netns_fd=fd))
    await plugin.undo_add(Answer(0, b""))
    assert not host.is_empty()
    await plugin.undo_add(answer)
    assert host.is_empty()


def previous(*addresses):
    interfaces = [{"name": "eth0", "sandbox": "/run/netns/c1"}]
    return config(prevResult={"interfaces": interfaces, "ips": [{"interface": 0, "address": a} for a in addresses]})


def test_check_of_an_intact_attachment_succeeds(host, fd):
    _, both, one = perform(
        host,
        call("ADD", netns_fd=fd),
        call("CHECK", previous("10.32.0.1/32", "fd57::a20:1/128"), netns_fd=fd),
        call("CHECK", previous("10.32.0.1/32"), netns_fd=fd),
    )
    assert both == one == Answer(0, b"")
    assert [address.ipv6 for address in host.wiring.checked] == [FIRST.ipv6, None]


@pytest.mark.parametrize(
    ("addresses", "sentence"),
    [(["10.32.0.9/32"], "10.32.0.9 is not its address"), ([], "10.32.0.1 is not in prevResult")],
)
def test_check_compares_prev_result_with_the_allocated_address(host, fd, addresses, sentence):
    _, answer = perform(host, call("ADD", netns_fd=fd), call("CHECK", previous(*addresses), netns_fd=fd))
    assert code_of(answer) == 102
    assert sentence in str(body_of(answer)["details"])


def test_check_reports_what_is_missing_in_the_namespace(host, fd):
    host.wiring.findings = ("eth0 has no address 10.32.0.1",)
    _, answer = perform(host, call("ADD", netns_fd=fd), call("CHECK", previous("10.32.0.1/32"), netns_fd=fd))
    assert "eth0 has no address" in str(body_of(answer)["msg"])


def test_check_without_add_fails(fd):
    unknown, without = perform(
        FakeHost(), call("CHECK", previous("10.32.0.1/32"), netns_fd=fd), call("CHECK", netns_fd=fd)
    )
    assert (code_of(unknown), code_of(without)) == (102, 7)


NEWEST = config(cniVersion="1.1.0")


def test_version_and_status(host):
    version, status = perform(host, call("VERSION", NEWEST), call("STATUS", NEWEST))
    assert "supportedVersions" in body_of(version)
    assert status == Answer(0, b"")
    host.addresses.unavailable = "no host has a free address"
    (refused,) = perform(host, call("STATUS", NEWEST))
    assert (code_of(refused), body_of(refused)["details"]) == (50, "no host has a free address")


def test_gc_releases_only_unlisted_attachments_of_its_network_and_plugin(host, fd):
    other = config(name="other")
    listed = config(cniVersion="1.1.0", **{"cni.dev/valid-attachments": [{"containerID": "c1", "ifname": "eth0"}]})
    perform(
        host,
        call("ADD", netns_fd=fd),
        call("ADD", netns_fd=fd, CNI_CONTAINERID="c2"),
        call("ADD", other, netns_fd=fd),
        call("ADD", is_ipam=True, CNI_CONTAINERID="c3"),
        call("GC", NEWEST),
    )
    assert len(host.addresses.held) == 4, "a GC without a list releases nothing"
    assert perform(host, call("GC", listed)) == [Answer(0, b"")]
    assert set(host.addresses.held) == {IDENT, "other/c1/eth0", "ipam:net/c3/eth0"}
    assert set(host.wiring.wired) == {IDENT, "other/c1/eth0"}
    perform(host, call("GC", listed, is_ipam=True))
    assert set(host.addresses.held) == {IDENT, "other/c1/eth0"}


def test_gc_reports_what_it_could_not_release(host, fd):
    perform(host, call("ADD", netns_fd=fd))
    host.addresses.is_disk_full = True
    empty = config(cniVersion="1.1.0", **{"cni.dev/valid-attachments": []})
    (answer,) = perform(host, call("GC", empty))
    assert code_of(answer) == 11
    assert IDENT in str(body_of(answer)["details"])


def test_options_of_the_runtime_are_used(host, fd):
    stdin = config(
        runtimeConfig={"ips": ["10.32.0.8/12"], "MAC": "02:AA:00:00:00:07", "DNS": {"Servers": ["10.0.0.10"]}},
        capabilities={"portMappings": True},
    )
    (answer,) = perform(host, call("ADD", stdin, netns_fd=fd, CNI_ARGS="IP=10.32.0.9"))
    body = body_of(answer)
    assert str(host.addresses.held[IDENT].ipv4) == "10.32.0.8"
    assert host.wiring.wired[IDENT].mac == "02:aa:00:00:00:07"
    assert body["dns"] == {"nameservers": ["10.0.0.10"]}


def test_impossible_address_is_code_7(host, fd):
    (answer,) = perform(host, call("ADD", netns_fd=fd, CNI_ARGS="IP=192.0.2.1"))
    assert code_of(answer) == 7
    assert host.is_empty()


def test_address_that_cannot_be_saved_is_not_given(host, fd):
    host.addresses.is_disk_full = True
    (answer,) = perform(host, call("ADD", netns_fd=fd))
    assert code_of(answer) == 11
    assert host.is_empty()


def test_pod_without_its_network_policies_is_not_attached(host, fd):
    host.addresses.not_enforced = "no nftables"
    (answer,) = perform(host, call("ADD", netns_fd=fd))
    assert (code_of(answer), body_of(answer)["details"]) == (11, "no nftables; load it")
    assert host.is_empty()


def test_chained_add_extends_the_previous_result(host, fd):
    before = {
        "cniVersion": "1.0.0",
        "interfaces": [{"name": "br"}, {"name": "eth0", "sandbox": "/run/netns/c1"}],
        "ips": [{"interface": 1, "address": "192.0.2.7/24"}],
        "routes": [{"dst": "0.0.0.0/0"}],
        "custom": {"Kept": True},
    }
    (answer,) = perform(host, call("ADD", config(prevResult=before), netns_fd=fd))
    body = body_of(answer)
    assert [one["name"] for one in body["interfaces"]] == [
        "br",
        "eth0",
        host.wiring.wired[IDENT].host_ifname,
        "mesh0",
    ]
    assert [one["interface"] for one in body["ips"]] == [1, 3, 3]
    assert [one["dst"] for one in body["routes"]] == ["0.0.0.0/0", "10.32.0.0/12", "fd57::a20:0/108"]
    assert body["custom"] == {"Kept": True}
    (checked,) = perform(host, call("CHECK", config(prevResult=body), netns_fd=fd))
    assert checked == Answer(0, b"")
    assert host.wiring.checked_ifnames == ["mesh0"]


def test_ipam_add_gives_an_address_with_this_host_as_gateway(host):
    (answer,) = perform(host, call("ADD", is_ipam=True))
    assert body_of(answer) == {
        "cniVersion": "1.0.0",
        "ips": [
            {"address": "10.32.0.1/13", "gateway": "10.47.0.1"},
            {"address": "fd57::a20:1/109", "gateway": "fd57::a2f:1"},
        ],
        "routes": [{"dst": "10.32.0.0/12", "gw": "10.47.0.1"}, {"dst": "fd57::a20:0/108", "gw": "fd57::a2f:1"}],
    }
    assert host.wiring.wired == {}
    result = config(prevResult=body_of(answer))
    good, bad = perform(
        host, call("CHECK", result, is_ipam=True), call("CHECK", config(prevResult={"ips": []}), is_ipam=True)
    )
    assert good == Answer(0, b"")
    assert code_of(bad) == 102
    assert perform(host, call("DEL", is_ipam=True), call("DEL", is_ipam=True)) == [Answer(0, b"")] * 2
    assert host.is_empty()


def test_ipam_add_has_each_route_once():
    routes = [{"dst": "10.32.0.0/12"}, {"dst": "0.0.0.0/0"}, {"dst": "192.0.2.0/24", "gw": "10.32.0.9"}]
    (answer,) = perform(FakeHost(), call("ADD", config(ipam={"routes": routes}), is_ipam=True))
    assert body_of(answer)["routes"] == [
        {"gw": "10.47.0.1", "dst": "10.32.0.0/12"},
        {"gw": "fd57::a2f:1", "dst": "fd57::a20:0/108"},
        {"gw": "10.47.0.1", "dst": "0.0.0.0/0"},
        {"dst": "192.0.2.0/24", "gw": "10.32.0.9"},
    ]


def test_container_on_a_bridge_reaches_pods_in_its_subnet_through_this_host():
    """The pods of this host are in that subnet, but not on the bridge. The half with the gateway comes last."""
    (answer,) = perform(FakeHost(), call("ADD", config(type="bridge", ipam={}), is_ipam=True))
    expected = [
        *("10.32.0.0/12", "fd57::a20:0/108"),
        *("10.32.0.0/14", "10.36.0.0/14", "fd57::a20:0/110", "fd57::a24:0/110"),
    ]
    gateways = {4: "10.47.0.1", 6: "fd57::a2f:1"}
    routes = [{"dst": route, "gw": gateways[6 if ":" in route else 4]} for route in expected]
    assert body_of(answer)["routes"] == routes


def test_requested_address_of_an_ended_container_is_free_at_once(host, fd):
    wanted = config(runtimeConfig={"ips": [str(FIRST.ipv4)]})
    perform(host, call("ADD", netns_fd=fd))
    host.wiring.wired.clear()  # as when its network namespace ends
    (answer,) = perform(host, call("ADD", wanted, netns_fd=fd, CNI_CONTAINERID="c2"))
    assert answer.status == 0
    assert host.addresses.held == {"net/c2/eth0": FIRST}


def test_ipam_add_fails_while_the_host_has_no_address():
    host = FakeHost(addresses=fakes.FakeAddresses(own=None))
    assert code_of(perform(host, call("ADD", is_ipam=True))[0]) == 11
    assert host.is_empty()


def test_error_has_the_version_of_the_call():
    (answer,) = perform(FakeHost(), call("ADD", config(cniVersion="0.3.1"), CNI_IFNAME=""))
    assert body_of(answer)["cniVersion"] == "0.3.1"


async def test_deferred_deletes_run_once_and_damaged_files_are_removed(host, fd, tmp_path):
    (tmp_path / f"a{SUFFIX}").write_bytes(fakes.encode_call(fakes.environment("DEL", CNI_NETNS=""), config()))
    (tmp_path / f"b{SUFFIX}").write_bytes(b"garbage")
    (tmp_path / f"c{SUFFIX}").write_bytes(fakes.encode_call(fakes.environment("DEL"), b"no JSON"))
    (tmp_path / f"d{SUFFIX}").write_bytes(fakes.encode_call(fakes.environment("ADD", CNI_CONTAINERID="c9"), config()))
    plugin = host.plugin()
    await plugin.perform(call("ADD", netns_fd=fd))
    await plugin.replay_deferred_deletes(tmp_path)
    assert host.is_empty()
    assert list(tmp_path.iterdir()) == []


async def test_failed_deferred_delete_is_tried_again(host, tmp_path):
    (tmp_path / f"a{SUFFIX}").write_bytes(fakes.encode_call(fakes.environment("DEL"), config()))
    host.wiring.failure = WiringFailed("device busy")

    await host.plugin().replay_deferred_deletes(tmp_path)
    assert list(tmp_path.iterdir())
    host.wiring.failure = None
    await host.plugin().replay_deferred_deletes(tmp_path)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(("engine", "long_waits"), [("podman", 1), ("", 3)])
def test_an_engine_waits_only_once_for_a_host_without_addresses(host, fd, engine, long_waits):
    allocate = host.addresses.allocate = AsyncMock(side_effect=AllocationRefused(REFUSED("none", remedy="")))
    host.addresses.unavailable = "no address yet"
    perform(host, *[call("ADD", netns_fd=fd, CNI_WEAVEMESH_ENGINE=engine)] * 3)
    assert sum(asked.kwargs["deadline_s"] > 1 for asked in allocate.call_args_list) == long_waits
