import pytest

from weavemesh.mesh.limits import link_budget
from weavemesh.mesh.limits.link_budget import LinkBudget, RateLimit


def flood(limits, *, size, frames, seconds):
    """Return the cost of the data delivered within `seconds` if the remote ends of the links send continuously."""
    cost, free_at = 0.0, [0.0] * len(limits)
    while (now := min(free_at)) < seconds:
        at = free_at.index(now)
        free_at[at] += limits[at].take(size=size, frames=frames, now=now)
        cost += (size + frames * link_budget.COST_PER_FRAME) * (
            free_at[at] <= min(seconds, now + link_budget.PAUSE_S_MAX)
        )
    return cost


def test_documents_of_two_busy_hosts_are_not_limited():
    limit = RateLimit(LinkBudget(), "192.0.2.1")
    assert not any(limit.take(size=42 * 1024, frames=2, now=number / 8) for number in range(5000))


def test_state_of_a_large_mesh_is_not_limited():
    limit = RateLimit(LinkBudget(), "192.0.2.1")
    assert sum(limit.take(size=64 * 1024, frames=4, now=0.0) for _ in range(100)) == 0
    assert not limit.is_excessive


@pytest.mark.parametrize(("size", "frames"), [(64 * 1024, 1), (1500, 100), (64 * 1024, 10_000)])
@pytest.mark.parametrize("networks", [1, 10])
def test_many_links_are_hardly_faster_than_one(size, frames, networks):
    budget = LinkBudget()
    limits = [RateLimit(budget, f"192.0.2.{number % networks}") for number in range(10)]
    shared = (
        1.25 * link_budget.COST_BURST + 60 * link_budget.COST_PER_S
        if networks > 1
        else link_budget.NETWORK_COST_BURST + 60 * link_budget.NETWORK_COST_PER_S
    )
    most = shared + 10 * (link_budget.LINK_COST_BURST + 60 * link_budget.LINK_COST_PER_S)
    assert flood(limits, size=size, frames=frames, seconds=60) < 1.1 * most
    assert all(limit.is_excessive for limit in limits)


def test_link_from_the_same_network_still_carries_heartbeats_while_others_flood():
    budget = LinkBudget()
    flood([RateLimit(budget, "192.0.2.1") for _ in range(10)], size=64 * 1024, frames=100, seconds=60)
    honest = RateLimit(budget, "192.0.2.1")
    assert all(honest.take(size=1000, frames=1, now=60 + second / 2) == 0 for second in range(20))


def test_link_from_another_network_is_not_slowed_while_many_networks_flood():
    budget = LinkBudget()
    flood([RateLimit(budget, f"192.0.2.{number}") for number in range(10)], size=1000, frames=1, seconds=60)
    assert RateLimit(budget, "198.51.100.1").take(size=256 * 1024, frames=10, now=60) == 0
