"""Changes by other programs are reported at once, each with its kind."""

import asyncio

import pytest

from weavemesh.linux.netlink.host_monitor import HostWatch
from weavemesh.linux.nftables import ruleset


@pytest.mark.parametrize(
    ("kind", "before", "change"),
    [
        ("addresses", "true", "ip address add 192.0.2.1/32 dev lo"),
        ("addresses", "ip link set wm0 up", "ip route add default dev wm0"),
        ("tunnel", "true", "ip link set wm0 up"),
        ("tunnel", "true", "ip link set wm0 name other"),
        ("tunnel", "true", "ip link delete wm0"),
        ("tunnel", "ip route add unreachable 10.32.0.0/12 proto 87", "ip route flush proto 87"),
        ("tunnel", "sysctl -w net.ipv4.ip_forward=1", "sysctl -w net.ipv4.ip_forward=0"),
        ("tunnel", "sysctl -w net.ipv6.conf.all.forwarding=1", "sysctl -w net.ipv6.conf.all.forwarding=0"),
        ("pods", "ip link set wmv0 up", "ip link set wmv0 down"),
        ("pods", "ip link set wmv0 up; ip route add 10.32.0.1 dev wmv0 proto 87", "ip route del 10.32.0.1"),
        (
            "pods",
            "ip link set wmv0 up; ip neigh add 10.32.0.1 lladdr ee:ee:ee:ee:ee:ee dev wmv0 nud permanent",
            "ip neigh flush dev wmv0 nud permanent",
        ),
    ],
)
def test_a_change_by_another_program_is_reported(machine, kind, before, change):
    for name in ("wm0", "wmv0"):
        machine.ip("link", "add", name, "type", "veth", "peer", "name", f"{name}peer")
        machine.ip("link", "set", f"{name}peer", "up")
    machine.run("sh", "-c", before)

    async def scenario():
        watch = HostWatch.open("wm0", kind)
        await asyncio.to_thread(machine.run, "sh", "-c", change)
        async with asyncio.timeout(60):
            await watch.changed()
        watch.close()

    machine.call_async(scenario)


def test_the_link_local_address_of_a_new_interface_is_no_change(machine):
    async def scenario():
        watch = HostWatch.open("wm0", "addresses")
        await asyncio.to_thread(machine.ip, "address", "add", "fe80::7/64", "dev", "lo")
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.3):
                await watch.changed(settle_s=0)
        watch.close()

    machine.call_async(scenario)


def test_the_change_after_an_overflow_is_reported(machine):
    flood = "".join(f"route add blackhole 10.{number // 256}.{number % 256}.0/24\n" for number in range(5000))

    async def scenario():
        watch = HostWatch.open("wm0", "addresses")
        machine.run("ip", "-batch", "-", stdin=flood)
        async with asyncio.timeout(60):
            await watch.changed()
            machine.ip("address", "add", "192.0.2.1/32", "dev", "lo")
            await watch.changed()
        watch.close()

    machine.call_async(scenario)


def test_the_change_of_a_table_after_an_overflow_is_reported(machine, monkeypatch):
    monkeypatch.setattr(ruleset, "_EVENT_BUFFER_BYTES", 4096)

    async def scenario():
        changed = asyncio.Event()
        with ruleset.watch("wm_watched", changed.set):
            machine.run("nft", "-f", "-", stdin="".join(f"add table inet wm_{number}\n" for number in range(1000)))
            async with asyncio.timeout(60):
                await changed.wait()
                changed.clear()
                machine.nft("add table inet wm_watched")
                await changed.wait()

    machine.call_async(scenario)
