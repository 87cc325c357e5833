"""Tests for determining the hosts that create a mesh, from the targets or from an explicit count."""

import asyncio
from functools import partial
from ipaddress import ip_address
from pathlib import Path

import pytest

from ipam_crdt import Electorate
from tests.toolkit.fake_names import fake_names
from weavemesh.config.agent_config import check
from weavemesh.config.options import Options
from weavemesh.mesh.control.initial_peers import count_others, electorate, resolve, resolve_all

NAMES = {
    "host1": ("192.0.2.1",),
    "host1.example": ("192.0.2.1", "2001:db8::1"),
    "host2": ("192.0.2.2",),
    "alias2": ("192.0.2.2",),
    "all": ("192.0.2.1", "192.0.2.2", "192.0.2.3"),
    "dual-stack": ("192.0.2.1", "192.0.2.2", "2001:db8::1", "2001:db8::2"),
    "two-uplinks": ("192.0.2.2", "198.51.100.2"),
    "behind-nats": ("198.51.100.1", "198.51.100.2", "198.51.100.3"),
    "localhost": ("127.0.0.1", "::1"),
}
OWN = (ip_address("192.0.2.1"), ip_address("2001:db8::1"))


async def look_up(host):
    if host in NAMES:
        return frozenset(map(ip_address, NAMES[host]))
    try:
        return frozenset({ip_address(host)})
    except ValueError as error:
        raise OSError("no such host") from error


@pytest.mark.parametrize(
    ("targets", "others"),
    [
        ((), 0),
        (("host2:6783",), 1),
        (("host1:6783", "host2:6783", "192.0.2.3:6783"), 2),
        (("host1.example:6783", "localhost:6783", "[2001:db8::1]:6783"), 0),
        (("host1:7000", "192.0.2.1:6783"), 1),
        (("host2:6783", "alias2:6783", "192.0.2.2:6783"), 1),
        (("host2:6783", "host2:7000"), 2),
        (("nowhere:6783", "elsewhere:6783"), 2),
        (("all:6783",), 2),
        (("all:6783", "host2:6783", "192.0.2.4:6783"), 3),
        (("dual-stack:6783",), 1),
        (("two-uplinks:6783", "host1:6783"), 1),
        (("behind-nats:6783",), 2),
        (("all:6783", "behind-nats:6783"), 5),
    ],
)
async def test_each_other_host_is_counted_once(targets, others):
    assert count_others((await resolve_all(targets, resolve=look_up)), OWN, port=6783) == others


def chosen(options):
    config = check(options, state_dir=Path("/s"), run_dir=Path("/r"), environment={})
    return electorate(config, asyncio.run(resolve_all(config.targets, resolve=look_up)), OWN)


def test_electorate_follows_from_the_options():
    assert chosen(Options()) == Electorate.addressed(0)
    assert chosen(Options(targets=("host1", "host2"))) == Electorate.addressed(1)
    assert chosen(Options(targets=("host2",), initial_peers="3")) == Electorate.counted(3)
    assert chosen(Options(observer=True)) is None
    assert chosen(Options(targets=("host2",), observer=True)) is None


def test_host_with_too_many_targets_only_joins():
    assert chosen(Options(targets=tuple(f"10.0.{i // 200}.{i % 200 + 1}" for i in range(256)))) is None


async def test_name_that_resolves_slowly_counts_as_another_host(monkeypatch):
    names = fake_names(monkeypatch)
    names.records["host1"] = ["127.0.0.1"]
    with names.held():
        resolved = await resolve_all(("host1:6783",), resolve=partial(resolve, timeout_s=0.01))
    assert count_others(resolved, OWN, port=6783) == 1


def test_resolver_returns_addresses_of_names_and_ips():
    assert asyncio.run(resolve("::ffff:192.0.2.1")) == {ip_address("192.0.2.1")}
    assert all(address.is_loopback for address in asyncio.run(resolve("localhost")))
    with pytest.raises(OSError):
        asyncio.run(resolve("no-such-host.invalid"))
