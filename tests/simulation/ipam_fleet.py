"""A mesh of permanent and ephemeral hosts, in which nobody ever removes a host."""

from ipaddress import IPv4Address

import ipam_crdt
from ipam_crdt.block import Block
from ipam_crdt.wire import decode_statement
from tests.simulation.ipam_simulator import IpamHost, IpamSimulator

LEASE_S = 120
NOTICE_S = 10.0
"""Hosts notice a partition about this late, so what they publish meanwhile is lost."""


class Fleet(IpamSimulator):
    """The first hosts are permanent. Its law has no exception: no two running hosts ever use the same address."""

    def __init__(self, *, seed=1, permanent: int, ephemeral: int, universe="10.32.0.0/24") -> None:
        super().__init__(
            seed=seed, host_count=permanent + ephemeral, universe=universe, lease_s=LEASE_S, interval_s=2 * NOTICE_S
        )
        self.permanent, self.ephemeral = self.hosts[:permanent], self.hosts[permanent:]
        self.joins: dict[IpamHost, IpamHost] = {}
        """The host that each one was told to join."""
        for host in self.ephemeral:
            host.is_ephemeral = True
        for host in self.permanent:
            host.lease_s = 86_400
            self.add(host, self.permanent[0])

    def add(self, host: IpamHost, target: IpamHost) -> None:
        """Start a host, and wait until it has an address."""
        self.joins[host] = target
        self.start(host)
        assert self.allocate(host, "host"), host.core.status().pending

    def allocate(self, host: IpamHost, ident: str) -> IPv4Address | None:
        host.told.pop(ident, None)
        self.feed(host, ipam_crdt.Allocate(ident, self.now + 60))
        self.run_until(lambda: ident not in host.waiting, at_most_s=61)
        return host.told.get(ident)

    def vanish(self, host: IpamHost) -> None:
        self.crash(host)
        host.is_dead = True

    def split(self, *side: IpamHost) -> None:
        self.heal()
        self.part(side, [host for host in self.hosts if host not in side])

    def targets(self, host):
        return [] if self.joins[host] is host else [self.joins[host].name]

    def successors(self, host: IpamHost):
        return decode_statement(host.statement, Block.of(self.universe)).successors

    def in_use(self, host: IpamHost) -> int:
        """Return the addresses that a host uses or may assign, as a bit mask."""
        if host.core.has_left:
            return 0
        unusable = host.core.unusable()
        held = (address for ident, address in host.core.allocations().items() if ident not in unusable)
        base = int(self.universe.network_address)
        return self.mask(host.core.usable()) | sum(1 << (int(address) - base) for address in held)

    def check(self, host):
        for ident in host.core.unusable():
            host.told.pop(ident, None)
        state = host.core.usable(), host.core.unusable(), len(host.core.allocations())
        if state == host.checked:
            return
        host.checked = state
        assert not host.core.check()
        for other in self.hosts:
            if other is not host and other.is_up:
                twice = self.in_use(host) & self.in_use(other)
                assert not twice, f"{host.name} and {other.name} both use {self._first(twice)}"

    def _check_address(self, host, ident, address):
        assert any(address in network for network in host.core.usable()), f"{ident} on {host.name} got {address}"


def run_partitions(seed: int) -> Fleet:
    """Split the mesh at random, for less and for much more than a lease, while agents restart."""
    fleet = Fleet(seed=seed, permanent=1 + seed % 4, ephemeral=3)
    with fleet.reporting():
        for host in fleet.ephemeral:
            fleet.add(host, fleet.rng.choice([other for other in fleet.hosts if other.is_up]))
        for _ in range(10):
            fleet.split(*(host for host in fleet.hosts if fleet.rng.random() < 0.4))
            restarted = fleet.rng.choice(fleet.hosts)
            if fleet.rng.random() < 0.3:
                fleet.crash(restarted)
            fleet.run(LEASE_S * fleet.rng.choice((0.1, 0.9, 1.4, 1.6, 1.9, 2.5)) * fleet.rng.uniform(0.9, 1.1))
            fleet.start(restarted)
            for host in fleet.hosts:
                if "host" not in host.waiting:
                    fleet.feed(host, ipam_crdt.Allocate("host", fleet.now + 60))
        fleet.heal()
        fleet.run(3 * LEASE_S)
        for host in fleet.hosts:
            assert fleet.allocate(host, "host"), f"{host.name} has not rejoined"
        fleet.run(LEASE_S)
        assert sum(map(fleet.in_use, fleet.hosts)) == fleet.mask([fleet.universe]), "addresses are lost"
        assert not any(host.core.status().findings for host in fleet.hosts)
    return fleet
