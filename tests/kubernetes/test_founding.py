"""Agents that start at the same time create one mesh."""

import pytest

from tests.kubernetes.reset import forget_everything

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

TIMES = 3


def test_agents_that_start_at_the_same_time_create_one_mesh(mesh):
    found = []
    for _ in range(TIMES):
        forget_everything(mesh)
        mesh.install()
        mesh.wait()
        rings = mesh.rings()
        assert len(set(rings.values())) == 1 and all(rings.values()), rings
        assert {mesh.status(name)["ipam"]["ring_id"] for name in rings} == set(rings.values())
        assert all(mesh.status(name)["ok"] for name in rings)
        found.append(rings["n1"])
    assert len(set(found)) == TIMES
