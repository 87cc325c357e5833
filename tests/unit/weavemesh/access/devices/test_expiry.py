"""A device's access ends at its expiry, and `device set` changes its labels and expiry but nothing else."""

import secrets
import time
from collections.abc import Mapping
from types import SimpleNamespace

import msgspec
import pytest

from tests.toolkit.waiting import until
from tests.unit.weavemesh.sample_agent import ADDRESSES, running_agent
from weavemesh.access.devices import service
from weavemesh.access.devices.requests import ADD_DEVICE, LIST_DEVICES, SET_DEVICE
from weavemesh.base import state_files
from weavemesh.base.errors import UserError
from weavemesh.base.types import DEVICE_IDENT, PublicKey
from weavemesh.mesh.directory.model import DEVICE_LABEL, INTERNET_LABEL
from weavemesh.policy.requests import APPLY

DAY_S = 86400
LAPTOP = f"{DEVICE_IDENT}laptop"
CONNECTED = """
    accept wmdevices laptop > wmv1      pod    established
    accept wmv1      pod    > wmdevices laptop established
"""
CUT_OFF = f"""{CONNECTED.replace("accept", "drop").rstrip()}
    drop wmdevices laptop > -         169.254.1.1 udp/53
    drop -         host   > wmdevices laptop      established
"""


@pytest.fixture
def clock(monkeypatch):
    """The wall clock of the agent and of its kernel."""
    clock, real = SimpleNamespace(ahead_s=0), time.time
    monkeypatch.setattr(time, "time", lambda: real() + clock.ahead_s)
    monkeypatch.setattr(service, "CLOCK_CHECK_S", 0.01)
    return clock


async def add(agent, name="laptop", **request):
    await agent.ask(ADD_DEVICE, name=name, public_key=PublicKey(secrets.token_bytes(32)).text(), **request)


async def test_the_kernel_ends_the_access_and_the_agent_then_withdraws_peer_and_name(tmp_path, clock):
    async with running_agent(tmp_path) as agent:
        await agent.add_pod()
        await add(agent, expires_s=DAY_S, labels={"role": "admin"})
        (peer,) = agent.devices
        await add(agent, "phone")
        agent.assert_verdicts(CONNECTED)
        clock.ahead_s = DAY_S + 1
        # The agent has had no turn since the step of the clock.
        agent.assert_verdicts(f"{CUT_OFF} accept wmdevices phone > wmv1 pod")
        await until(lambda: agent.host.directory.own(LAPTOP) is None)
        assert peer not in agent.devices and not agent.host.directory.resolve("laptop")
        (listed,) = await agent.ask(LIST_DEVICES, only_expired=True)
        assert (listed.name, listed.is_expired, listed.labels) == ("laptop", True, {"role": "admin"})
        with pytest.raises(UserError, match="renew it"):
            await add(agent)
        for expires_s in (DAY_S, "never"):
            await agent.ask(SET_DEVICE, name="laptop", expires_s=expires_s)
            assert peer in agent.devices and agent.host.directory.own(LAPTOP).labels["role"] == "admin"
            agent.assert_verdicts(CONNECTED)
        clock.ahead_s *= 9
        agent.assert_verdicts(CONNECTED)


async def test_neither_a_restart_nor_a_clock_that_goes_back_returns_the_access(tmp_path, clock):
    async with running_agent(tmp_path) as agent:
        await agent.add_pod()
        await add(agent, expires_s=DAY_S)
    for clock.ahead_s in (2 * DAY_S, 0):
        async with running_agent(tmp_path) as agent:
            await until(lambda: agent.device_interface.is_open)
            assert not agent.device_interface.had_peers
            assert agent.host.pool.address_of(LAPTOP) == ADDRESSES["laptop"][0]
            agent.assert_verdicts(CUT_OFF)
            await until(lambda: agent.services["DeviceService"]._devices["laptop"].expiry.has_passed)


async def test_a_clock_that_is_before_the_time_of_the_addition_admits_no_expiring_device(tmp_path, clock):
    async with running_agent(tmp_path) as agent:
        await agent.add_pod()
        await add(agent, expires_s=DAY_S)
        clock.ahead_s = -3600
        agent.assert_verdicts(CUT_OFF)
        await until(lambda: not agent.devices)
        (problem,) = await agent.services["DeviceService"].problems()
        assert "clock" in problem.sentence
        clock.ahead_s = 0
        await until(lambda: agent.devices)
        agent.assert_verdicts(CONNECTED)


async def test_release_0_7_0_finds_only_the_permanent_devices_in_the_file(tmp_path):
    class Released(msgspec.Struct):
        devices: Mapping[str, dict]

    async with running_agent(tmp_path) as agent:
        await add(agent, expires_s=DAY_S)
        await add(agent, "phone")
        content = agent.host.folder.read(state_files.DEVICES)
    assert [*msgspec.msgpack.decode(content, type=Released).devices] == ["phone"]


async def test_labels_are_added_changed_and_removed_and_the_rest_stays(tmp_path):
    async with running_agent(tmp_path) as agent:
        await agent.add_pod()
        await agent.ask(APPLY, documents=[{"policies": {"guests": {"for": "role=guest", "out": "none"}}}])
        await add(agent, expires_s=DAY_S, labels={"role": "admin", "team": "a", "os": "mac"})
        peers, (before,) = agent.devices, await agent.ask(LIST_DEVICES)
        for wrong in ({"tema": None}, {INTERNET_LABEL: "true"}, {DEVICE_LABEL: None}):
            with pytest.raises(UserError, match="label"):
                await agent.ask(SET_DEVICE, name="laptop", labels=wrong | {"os": "linux"})
        await agent.ask(SET_DEVICE, name="laptop", labels={"role": "guest", "team": None, "new": ""})
        agent.assert_verdicts("drop wmdevices laptop > wmv1 pod")
        labels = {"new": "", "os": "mac", "role": "guest"}
        assert agent.devices == peers
        assert await agent.ask(LIST_DEVICES) == [msgspec.structs.replace(before, labels=labels)]


async def test_on_a_full_disk_access_is_taken_away_but_not_prolonged(tmp_path, clock):
    async with running_agent(tmp_path) as agent:
        await agent.add_pod()
        await add(agent, expires_s=9 * DAY_S, labels={"role": "admin"})
        agent.fill_disk()
        with pytest.raises(UserError):
            await agent.ask(SET_DEVICE, name="laptop", expires_s="never")
        assert (await agent.ask(LIST_DEVICES))[0].expires_at is not None
        await agent.ask(SET_DEVICE, name="laptop", labels={"role": None}, expires_s=DAY_S)
        assert "role" not in agent.host.directory.own(LAPTOP).labels
        clock.ahead_s = 2 * DAY_S
        await until(lambda: not agent.devices)


async def test_labels_that_were_taken_away_do_not_return_with_an_older_file_of_names(tmp_path):
    async with running_agent(tmp_path) as agent:
        await add(agent, labels={"role": "admin"})
        await agent.ask(SET_DEVICE, name="laptop", labels={"role": None})
        host, pods, enforcer = agent.host, agent.services["PodService"], agent.services["Enforcer"]
        host.directory.put(LAPTOP, msgspec.structs.replace(host.directory.own(LAPTOP), labels={"role": "admin"}))
        service.DeviceService(host, interface=agent.device_interface, pods=pods, enforcer=enforcer, gate=None)
        assert host.directory.own(LAPTOP).labels == {DEVICE_LABEL: "true"}


async def test_a_change_of_labels_names_the_policies_that_it_affects_and_likely_typos(tmp_path):
    policies = {"guests": {"for": "role=guest", "out": "none"}, "db": {"for": "app=db", "in": [{"from": "vip"}]}}
    async with running_agent(tmp_path) as agent:
        await agent.ask(APPLY, documents=({"policies": policies},))

        async def said(**labels):
            return (await agent.ask(SET_DEVICE, name="laptop", labels=labels)).sentences[1:]

        key = PublicKey(secrets.token_bytes(32)).text()
        added = await agent.ask(ADD_DEVICE, name="laptop", public_key=key, labels={"role": "geust", "old": "a, b"})
        advice = "if you mean `role=guest`, run `weavemesh device set laptop --label role=guest`"
        assert added.notes[-1] == f"warning: no policy names `role=geust`; {advice}"
        opened = "warning: guests no longer selects the device, so no policy restricts it"
        for value in ("geust", "Guest", "family", None):
            assert await said(role="guest") == ("guests now selects the device",)
            typos = (f"warning: no policy names `role={value}`; {advice}",) if value in ("geust", "Guest") else ()
            assert await said(role=value) == (opened, *typos)
        assert await said(team="sales", vip="yes") == ()
        assert "--label role=guest --label rol-`" in (await said(rol="guest"))[0]
        assert "if you mean `vip=yes`" in (await said(Vip="yes"))[0]
