"""Tests the budget for the DNS queries of other hosts. Time is simulated."""

import asyncio
from types import SimpleNamespace

import pytest

from tests.toolkit import simloop
from weavemesh.containers.dns.client_queues import TASK_S
from weavemesh.containers.dns.other_hosts import OtherHosts
from weavemesh.containers.dns.redirect import TUNNEL_PACKETS_PER_S

HOST = ("first", "busy")


@pytest.mark.parametrize(
    ("per_second", "seconds", "named"),
    [(1000, 1, set()), (300, 60, set()), (TUNNEL_PACKETS_PER_S, 10, {HOST})],
    ids=["a burst", "a steady load", "all that the kernel passes"],
)
def test_queries_are_admitted_or_their_host_is_named(per_second, seconds, named):
    noted = set()

    async def scenario():
        others = OtherHosts(lambda _: HOST, SimpleNamespace(note=lambda largest, _: noted.add(largest)))
        for _ in range(seconds):
            for _ in range(per_second):
                if others.may_query(HOST):
                    others.spend(HOST, TASK_S)
            await asyncio.sleep(1)

    simloop.run(0, scenario())
    assert noted == named
