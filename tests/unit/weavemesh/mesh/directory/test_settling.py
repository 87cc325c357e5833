"""A lookup may be kept only while no name can change without a notification."""

from types import SimpleNamespace

import pytest

from weavemesh.mesh.directory.presence import START_GRACE_S
from weavemesh.mesh.directory.settling import SETTLE_S, Settling


def started(*, lost=(), is_up=False, namesakes=1):
    """Return a `Settling` at the end of the agent's start, and its clock."""
    presence = SimpleNamespace(unreachable=lambda _: lost, is_up=lambda _: is_up)
    hosts = SimpleNamespace(nickname=str, find=lambda name: [name] * namesakes)
    settling = Settling(SimpleNamespace(ranges={}), presence, hosts)
    assert not settling.is_settled()
    clock = SimpleNamespace(now=settling._clock() + START_GRACE_S + SETTLE_S)
    settling._clock = lambda: clock.now
    return settling, clock


async def test_names_settle_a_moment_after_a_change():
    settling, clock = started()
    assert settling.is_settled()
    settling.note_change()
    assert not settling.is_settled()
    clock.now += SETTLE_S
    assert settling.is_settled()


@pytest.mark.parametrize(("is_up", "namesakes", "is_settled"), [(True, 1, False), (False, 2, False), (False, 1, True)])
async def test_a_lost_host_unsettles_names_while_it_may_yet_lose_one(is_up, namesakes, is_settled):
    settling, _ = started(lost=["web1"], is_up=is_up, namesakes=namesakes)
    assert settling.is_settled() == is_settled
