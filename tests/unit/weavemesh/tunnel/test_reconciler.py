"""The reconciler applies one plan for each burst of changes, and retries after a failure."""

import asyncio

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.recording_tunnel import RecordingTunnel
from weavemesh.base.types import PrivateKey, PublicKey
from weavemesh.connectivity import pace
from weavemesh.linux.codes import TUNNEL_DEVICE_FAILED
from weavemesh.tunnel import reconciler
from weavemesh.tunnel.reconciler import Reconciler
from weavemesh.tunnel.state import DesiredState, WireGuardPeer

BUSY = TUNNEL_DEVICE_FAILED("the device is busy", remedy="wait")
DESIRED = DesiredState(
    interface="wm0", mtu=1420, private_key=PrivateKey(bytes(32)), listen_port=6783, addresses=(), peers=(), routes=()
)


def run(tunnel, plan, *, applies):
    """Run until this many plans have been applied."""

    async def scenario():
        tested = Reconciler(tunnel, plan)
        enough = asyncio.Event()

        def count():
            if len(tunnel.applied) >= applies:
                enough.set()

        tunnel.on_apply = count
        async with asyncio.TaskGroup() as group:
            running = group.create_task(tested.run())
            for _ in range(5):
                tested.changed()
            async with asyncio.timeout(5):
                await enough.wait()
            await asyncio.sleep(0)
            running.cancel()
        return tested

    return asyncio.run(scenario())


def test_a_burst_of_changes_is_applied_once():
    tunnel = RecordingTunnel()
    tested = run(tunnel, lambda: DESIRED, applies=1)
    assert tunnel.applied == [DESIRED]
    assert tested.problems == ()


def test_a_failure_is_retried(monkeypatch):
    monkeypatch.setattr(reconciler, "RETRY_S", 0.01)
    tunnel = RecordingTunnel((BUSY,), ())
    tested = run(tunnel, lambda: DESIRED, applies=2)
    assert tested.problems == ()


def test_settle_waits_for_a_plan_that_is_made_after_the_call():
    """A plan that was being applied at the time of the call does not count, nor does one that fails."""
    tunnel = RecordingTunnel((), (BUSY,), ())
    plans = iter(range(100))

    async def scenario():
        tested = Reconciler(tunnel, lambda: replace(DESIRED, mtu=1280 + next(plans)))
        settled = []

        async def settle():
            await tested.settle()
            settled.append(len(tunnel.applied))

        async with asyncio.TaskGroup() as group:
            waiting = []

            def ask_during_the_first():
                if len(tunnel.applied) == 1:
                    waiting.append(group.create_task(settle()))

            tunnel.on_apply = ask_during_the_first
            running = group.create_task(tested.run())
            tested.changed()
            async with asyncio.timeout(5):
                await tested.settle()
                await waiting[0]
            running.cancel()
        assert settled == [3]

    monkeypatched = pytest.MonkeyPatch()
    with monkeypatched.context() as patch:
        patch.setattr(reconciler, "RETRY_S", 0.01)
        asyncio.run(scenario())


def test_without_a_plan_nothing_is_applied():
    tunnel = RecordingTunnel()
    plans = [None, DESIRED]

    async def scenario():
        planned = asyncio.Event()

        def plan():
            planned.set()
            return plans.pop(0)

        tested = Reconciler(tunnel, plan)
        async with asyncio.TaskGroup() as group:
            running = group.create_task(tested.run())
            tested.changed()
            await planned.wait()
            assert tunnel.applied == []
            tested.changed()
            async with asyncio.timeout(5):
                await tested.settle()
            running.cancel()

    asyncio.run(scenario())
    assert tunnel.applied == [DESIRED]


def test_changes_of_a_heavy_user_wait_and_those_of_others_do_not(monkeypatch):
    monkeypatch.setattr(pace, "ITEMS_PER_SECOND", 0.0001)
    monkeypatch.setattr(pace, "PROMPT_S", 0.0)
    monkeypatch.setattr(reconciler, "CHECK_INTERVAL_S", 10_000.0)
    monkeypatch.setattr(reconciler, "PLAN_INTERVAL_S", 0.0)
    tunnel = RecordingTunnel()
    desired = replace(DESIRED, peers=(WireGuardPeer(PublicKey(bytes(32)), None, None, ()),))

    async def scenario():
        tested = Reconciler(tunnel, lambda: desired)
        applied = asyncio.Event()
        async with asyncio.TaskGroup() as group, asyncio.timeout(60):
            running = group.create_task(tested.run())
            for _ in range(1000):
                tested.peer_changed("mallory")
            await tested.settle()
            tunnel.on_apply = applied.set
            tested.peer_changed("mallory")
            tested.changed()
            await asyncio.sleep(0.2)
            assert not applied.is_set()
            tested.peer_changed("anne")
            await applied.wait()
            running.cancel()

    asyncio.run(scenario())
