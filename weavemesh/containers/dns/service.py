"""Runs this host's DNS server on the pods' gateway address and on the host's own mesh address."""

import asyncio
import socket
import time
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import IPv4Address
from logging import WARNING
from typing import Final, NamedTuple

from gossip import NO_ADDRESSES, Lineage
from weavemesh.base import supervision
from weavemesh.base.autosave import warnings
from weavemesh.base.errors import UserError
from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.logs import Event, log
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.request import Changed
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import EXPOSED_IDENT, IPAddress
from weavemesh.containers.dns import (
    codes,
    fallback,
    redirect,
    requests,
    stand_in,
    stand_in_plan,
    standby,
    systemd_resolved,
)
from weavemesh.containers.dns.forwarder import Forwarder
from weavemesh.containers.dns.last_responses import LastResponses
from weavemesh.containers.dns.other_hosts import OtherHosts
from weavemesh.containers.dns.requests import DnsStatus, NameRequest, Replicas, ReplicasQuery, check_destination
from weavemesh.containers.dns.resolvers import Resolvers
from weavemesh.containers.dns.server import Allow, Server
from weavemesh.containers.dns.service_names import ServiceNames
from weavemesh.containers.dns.signed import SignedDns
from weavemesh.containers.dns.sockets import open_first_free, open_sockets
from weavemesh.containers.dns.zone import Zone
from weavemesh.containers.pods import exposed_address
from weavemesh.containers.pods.addresses import PodAddresses
from weavemesh.containers.pods.model import GATEWAY_IPV4, PodAddress, WiringFailed
from weavemesh.linux import claims
from weavemesh.linux.nftables import ruleset
from weavemesh.linux.nftables.rules import Table
from weavemesh.linux.nftables.ruleset import NftablesError
from weavemesh.linux.nftables.table_guard import NftTableGuard
from weavemesh.mesh import dependencies
from weavemesh.mesh.directory.model import NAME_CHARACTERS_MAX, Entry
from weavemesh.mesh.directory.names import is_dns_name, relative
from weavemesh.mesh.directory.requests import NameStatus
from weavemesh.mesh.host import Host

CHECK_INTERVAL_S: Final = 5.0
"""Interval between checks of the DNS sockets, the route for the pods' gateway address, and systemd-resolved's settings.

This interval applies while a socket, the route or the standby shell is missing. It also applies on hosts that have
systemd-resolved, which may start or lose its settings at any time. Health checks of failing upstream resolvers use the
same interval.
"""
IDLE_INTERVAL_S: Final = 120.0
"""Interval between the DNS service's periodic checks while nothing is failing and systemd-resolved is not installed.
These checks notice if systemd-resolved is installed later.
"""
GATEWAY_SETTLE_S: Final = 2.0
"""Delay between a change to the host's addresses or routes and restoring the route for the pods' gateway address. It
batches the many changes that occur when the host joins a mesh.
"""
TEST_PAUSE_S: Final = 1.0
"""Minimum time between two health checks of the host's resolvers."""
BACKUP_TEST_INTERVAL_S: Final = 30.0
"""Interval between health checks while a backup resolver would get the queries if the agent stopped."""
CATCH_UP_S, CATCH_UP_POLL_S = 4.0, 0.05
"""How long negative answers may wait after a start. glibc retries after 5 s."""


class _Served(NamedTuple):
    """What serves one address."""

    port: int
    datagrams: socket.socket
    task: asyncio.Task[None]


class DnsService(Service):
    """The agent service that runs the DNS server and manages the names that users add."""

    def __init__(self, host: Host, *, addresses: PodAddresses, allow: Allow) -> None:
        config, directory, peers = host.config, host.directory, host.peers
        self._host, self._signed = host, SignedDns()
        self._directory, self._pods, self._peers = directory, addresses, peers
        self._services = services = ServiceNames(directory)
        self._domain, self._interface = config.dns_domain, config.interface
        self._resolvers = Resolvers(self._addresses)
        self._forwarder = Forwarder(self._resolvers)
        # If no mesh domain is configured, the server opens no sockets, so the placeholder domain is never used.
        self._zone = zone = Zone(directory, services=services, domain=self._domain or "invalid", mesh=addresses.mesh)
        zone.host_search = self._resolvers.search_domains
        self._last = LastResponses(zone, config.run_dir / stand_in.RESPONSES_FILE, plan=self._stand_in_plan)
        others = OtherHosts(self._lineage, peers.excess)
        self._server = Server(zone, self._forwarder, others, last=self._last, serves=self._serves, allow=allow)
        self._allow = allow
        self._changed = asyncio.Event()
        self._standby = standby.Standby(config.run_dir, on_lost=self._changed.set)
        self._socket_problems: dict[IPv4Address, Problem] = {}
        self._table = NftTableGuard(claims.DNS, kernel=host.kernel)
        self._can_redirect: bool | None = None
        """True if the kernel accepts the nftables rules that redirect port 53 to the DNS server, or None until they are
        tried.
        """
        self._fallback = NftTableGuard(claims.FALLBACK, kernel=host.kernel)
        self._can_fall_back: bool | None = None
        """True if the kernel accepts the nftables rules that divert containers' DNS queries while no agent is running.
        None until the rules are tried, which first happens when the host has a container.
        """
        self._served: dict[IPv4Address, _Served] = {}
        self._is_gateway_due = True
        """True if the route for the pods' gateway address may be missing and has to be added again."""
        self._resolved = systemd_resolved.Resolved(self._interface)
        self._device: tuple[IPv4Address | None, int] | None = None
        """This host's mesh address and the tunnel device's interface index, as of the last change to the peer table.
        They are kept so that changes that affect neither can be ignored.
        """
        self._listened = Notifier[()]("a change of the DNS server's sockets")
        peers.watch(self._on_peers_changed)
        for notifier in (directory.changed, directory.own_changed, host.pool.changed):
            notifier.watch(self._server.short_path.forget)
            notifier.watch(self._last.changed.set)
        self._forwarder.changed.watch(self._last.changed.set)
        directory.own_changed.watch(self._review_resolvers)
        directory.own_changed.watch(self._resolvers.changed.set)
        host.mesh.targets_changed.watch(self._apply_signed)

    def answers(self) -> Answers:
        return {
            requests.ADD_NAME: self.add_name,
            requests.REMOVE_NAME: self.remove_name,
            requests.REPLICAS: self._replicas,
        }

    def set_signed(self, signed: SignedDns) -> None:
        """Apply the `names` and `resolvers` sections of the mesh file."""
        self._signed = signed.within(self._domain)
        self._apply_signed()

    def _apply_signed(self) -> None:
        self._zone.host_addresses = self._addresses()
        if (signed := self._signed.sparing(self._needed_names())) != self._zone.signed:
            self._zone.signed = signed
            self._forwarder.set_signed(signed)
            self._changed.set()

    def _needed_names(self) -> Iterable[str]:
        """Yield the names of this host's targets and proxy, if the host's own lookups can reach the agent."""
        file = self._resolvers.current().file
        if self._signed != SignedDns() and (self._addresses() & {*file.servers} or systemd_resolved.is_running()):
            for host in dependencies.names(self._host):
                yield from (f"{host}.{domain}".lower().rstrip(".") for domain in ("", *file.search))

    def signed_names(self) -> list[NameStatus]:
        """Return the names of the mesh file with their current addresses."""
        row = partial(NameStatus, kind="mesh-file", namespace="", labels={}, ports=(), peer="", nickname="")
        rows = []
        for name, targets in self._signed.names.items():
            addresses = tuple(map(str, sorted(self._zone.signed_addresses(name), key=int)))
            conflict = None if addresses else f"{targets[0]} has no address"
            rows.append(row(name=name, addresses=addresses, conflict=conflict))
        return rows

    async def _replicas(self, query: ReplicasQuery) -> Replicas:
        name, signed = relative(query.name, self._domain), self._zone.signed
        if query.as_target:
            return Replicas(
                addresses=_preferring_ipv4([one.address for one in self._services.resolve(name, None).entries])
            )
        order, project = self._directory.lookup.order(name), query.project.lower()
        entries = self._services.in_project(name, project) if project and "project" in order else None
        if (key := signed.match(name)) and (entries is None or order[0] == "mesh file"):
            source = f"stands for {', '.join(signed.names[key])} in the mesh file"
            source = source if key == name else f"matches {key}, which {source}"
            return Replicas(addresses=_preferring_ipv4(self._zone.signed_addresses(key)), source=source)
        if entries is None and name == relative(query.name, None) and (domain := signed.domain_of(name)):
            source = f"is in the domain {domain}, for which the mesh file names {', '.join(signed.resolvers[domain])}"
            return Replicas(addresses=_preferring_ipv4(await self._server.look_up(name, GATEWAY_IPV4)), source=source)
        return Replicas(addresses=None if entries is None else _preferring_ipv4([entry.address for entry in entries]))

    async def add_name(self, request: NameRequest) -> Changed:
        """Add a name for an address, and persist it before returning. Raises UserError if the name or address is
        invalid.
        """
        name, address = self._relative(request.name), _ipv4(request.address)
        if address is None:
            raise UserError("no address was given", remedy="see `weavemesh dns add --help`", exit_status=2)
        check_destination(address)
        entry = Entry(address, name, "custom")
        await self._directory.add(entry)
        if conflict := self._directory.conflict(entry):
            return Changed(
                sentences=(f"{name} is stored for {address}, but does not answer now: {conflict}; choose another name",)
            )
        if self._zone.signed.match(name):
            return Changed(sentences=(f"{name} is stored for {address}, but does not answer: the mesh file has it",))
        if "." not in name or self._domain is None:
            return Changed(sentences=(f"{name} is now a name of {address}",))
        rest = f"{name} itself can still resolve as before; to change that, add it to `names` in the mesh file"
        return Changed(sentences=(f"{name}.{self._domain} is now a name of {address}", rest))

    async def remove_name(self, request: NameRequest) -> Changed:
        """Remove a name that was added on this host. If the removal cannot be persisted, it still applies, with a
        warning.
        """
        name = self._relative(request.name)
        unstored = await self._directory.remove(name, _ipv4(request.address))
        return Changed(sentences=(f"{name} is removed", *warnings(unstored)))

    async def status(self) -> Mapping[str, object]:
        if self._domain is None:
            return {"dns": None}
        status = DnsStatus(
            domain=self._domain,
            upstream=self._resolvers.current().servers,
            entries=self._directory.count(),
            answered=self._server.answered,
            dropped=self._server.dropped,
            shared_names=self._directory.host_names.shared(),
            problem=self._resolver_problem(),
        )
        return {"dns": status}

    def status_lines(self) -> Iterable[tuple[str, str]]:
        if self._domain is None and self._signed_domains():
            yield "Note", "because of --no-dns, the names and domains of the mesh file go to this host's own resolvers"
        for name in (name for name in self._signed.resolvers if f".{name}".endswith(f".{self._domain}")):
            yield "Note", f"the mesh file's resolvers for {name} are not asked: that is inside this host's --dns-domain"

    async def problems(self) -> Iterable[Problem]:
        self._review_resolvers()
        of_resolvers = filter(None, (self._resolver_problem(), self._resolved.problem))
        of_tables = (*self._table.problems, *self._fallback.problems, *self._overloads())
        return (*of_resolvers, *self._forwarder.domains.problems(), *self._socket_problems.values(), *of_tables)

    def _overloads(self) -> Iterable[Problem]:
        for limit, source in self._server.overloads().items():
            user = self._directory.at(IPv4Address(source))
            client = "this host" if source == str(GATEWAY_IPV4) else f"{user[1].name} ({source})" if user else source
            sentence = f"DNS queries are dropped at the limit on {limit}, of which {client} has the most"
            yield codes.DNS_OVERLOAD(sentence, remedy="make it send fewer at once, or cache the answers", subject=limit)

    def _relative(self, name: str) -> str:
        """Normalize a user-supplied name and strip the mesh domain. Raises UserError if it is not a valid DNS name or
        is too long.
        """
        domain = self._domain or ""
        short = name.rstrip(".").lower().removesuffix(f".{domain}")
        if not is_dns_name(short) or len(short) + 1 + len(domain) > NAME_CHARACTERS_MAX:
            raise UserError(f"{name!r} is not a DNS name", remedy="write it like web, or web.shop", exit_status=2)
        return short

    async def run(self) -> None:
        """Serve DNS until cancelled. The sockets are opened only once this host has a mesh address, because the agent's
        startup can still fail before that.
        """
        if self._domain is None:
            self._table.declare(None)
            self._fallback.declare(None)
            await self._resolved.withdraw()
            await asyncio.to_thread(standby.remove, self._host.config.run_dir)
            await asyncio.gather(self._table.run(), self._fallback.run())
            return
        self._served, self._is_gateway_due = {}, True
        try:
            async with asyncio.TaskGroup() as group:
                self._zone.catching_up = group.create_task(self._catch_up())
                group.create_task(self._table.run())
                group.create_task(self._fallback.run())
                group.create_task(self._maintain_fallback_table())
                group.create_task(self._test_resolvers())
                group.create_task(self._watch_gateway())
                group.create_task(self._forwarder.domains.run())
                group.create_task(self._prepare_stand_in())
                while True:
                    self._apply_signed()
                    self._changed.clear()
                    await self._listen(group)
                    self._listened.notify()
                    self._resolvers.changed.set()
                    self._review_resolvers()
                    own = self._peers.own_address
                    if own is not None and not self._signed.is_unknown and (index := self._device_index()):
                        await self._resolved.update(index, own, (self._domain, *self._signed_domains()))
                    is_failing = self._socket_problems or self._is_gateway_due or self._standby.is_missing
                    is_idle = not (is_failing or systemd_resolved.is_installed())
                    with suppress(TimeoutError):
                        async with asyncio.timeout(IDLE_INTERVAL_S if is_idle else CHECK_INTERVAL_S):
                            await self._changed.wait()
        finally:
            # systemd-resolved goes on to ask the stand-in. Even without one, it must not send the mesh file's names to
            # other resolvers.
            if not (self._standby.is_running() or self._signed_domains() or self._signed.is_unknown):
                await self._resolved.withdraw()

    async def _catch_up(self) -> None:
        """Wait for current documents, because the stored ones lack the containers that have started since."""
        await self._listened.wait_until(lambda: self._served)
        with suppress(TimeoutError):
            async with asyncio.timeout(CATCH_UP_S):
                while len(self._peers.ranges) > 1 and not self._host.mesh.core.has_current_documents():  # noqa: ASYNC110
                    await asyncio.sleep(CATCH_UP_POLL_S)
        self._zone.catching_up = None
        self._last.changed.set()

    def _signed_domains(self) -> tuple[str, ...]:
        return tuple(sorted({*self._zone.signed.resolvers, *self._zone.signed.public_domains()}))

    async def serving(self) -> None:
        if self._domain is None:
            return
        self._changed.set()
        await self._listened.wait_until(lambda: self._addresses() <= {*self._served, *self._socket_problems})
        if self._can_redirect:
            await self._table.wait_applied()

    # The resolvers of the host

    def _resolver_problem(self) -> Problem | None:
        # On Kubernetes, pods query the cluster's DNS server rather than the agent, so there is no problem to report.
        return None if self._domain is None or self._directory.is_node else self._resolvers.current().problem()

    def _review_resolvers(self) -> None:
        """Schedule a health check of the resolvers in resolv.conf if they are failing, or if they might forward
        containers' queries back to the agent.
        """
        if not self._served or self._directory.is_node:
            return
        state = self._resolvers.current()
        if state.problem() or (state.may_loop and self._directory.pods()):
            self._resolvers.test_due.set()

    async def _test_resolvers(self) -> None:
        """Run a health check of the resolvers in resolv.conf whenever one is scheduled, and periodically while they
        fail or a backup stands in for the first.
        """
        while True:
            idle_s = BACKUP_TEST_INTERVAL_S if self._resolvers.current().needs_backup else None
            with suppress(TimeoutError):
                async with asyncio.timeout(CHECK_INTERVAL_S if self._resolver_problem() else idle_s):
                    await self._resolvers.test_due.wait()
            if self._served:
                await self._forwarder.test()
            await asyncio.sleep(TEST_PAUSE_S)

    async def _maintain_fallback_table(self) -> None:
        """Keep the fallback table up to date. It handles containers' queries while no agent is running."""
        while True:
            await self._resolvers.changed.wait()
            self._resolvers.changed.clear()
            self._last.changed.set()
            # Leave the previous agent's rules in place until this agent knows its own. Each time that they are deleted,
            # the kernel drops the packets in all netfilter queues.
            has_listened = GATEWAY_IPV4 in {*self._served, *self._socket_problems} and self._can_redirect is not None
            if not has_listened or self._signed.is_unknown:
                continue
            self._fallback.declare(table := self._fallback_table())
            if table is not None and self._can_fall_back is None:
                self._can_fall_back = await self._fallback.wait_attempted()
                if not self._can_fall_back:
                    log(WARNING, Event.KERNEL_FAILED, reason="containers find no names while no agent runs")
                    self._fallback.declare(None)

    def _fallback_table(self) -> Table | None:
        # In Kubernetes, pods use the cluster's DNS server instead.
        if self._domain is None or self._directory.is_node or not self._can_redirect or self._can_fall_back is False:
            return None
        resolver, is_needed = self._resolvers.fallback_resolver(), self._can_fall_back or self._directory.pods()
        if resolver is None or not is_needed or GATEWAY_IPV4 not in self._served:
            return None
        signed = self._zone.signed
        return fallback.table(
            resolver,
            port=self._served[GATEWAY_IPV4].port,
            domains=tuple(dict.fromkeys((self._domain, *signed.resolvers, *signed.wildcard_domains()))),
            names=tuple(signed.exact_public_names()),
            mesh=self._pods.mesh(),
        )

    # The stand-in

    async def _prepare_stand_in(self) -> None:
        """Keep the stand-in's file up to date, and start the stand-in when cancelled."""
        if self._directory.is_node:
            return
        try:
            await self._last.run()
        finally:
            self._standby.release()

    def _stand_in_plan(self) -> stand_in.Plan:
        hosts, mesh = self._directory.host_names.labels(), self._pods.mesh()
        return stand_in.Plan(
            interface=self._interface,
            clients=[str(network) for network in (GATEWAY_IPV4, *self._peers.owned(self._peers.own_name))],
            routes=stand_in_plan.common_routes(
                self._resolvers, signed=self._zone.signed, domain=self._domain or "", hosts=hosts, mesh=mesh
            ),
            containers=stand_in_plan.container_routes(self._services),
            uses_tcp="use-vc" in self._resolvers.current().file.options,
        )

    # Sockets

    async def _watch_gateway(self) -> None:
        """Watch the host's addresses and routes, and have the route for the pods' gateway address added again after
        each change. Another process may have removed that route.
        """

        async def restore() -> None:
            self._is_gateway_due = True
            self._changed.set()

        restorer = Reconciler(restore, delay=partial(asyncio.sleep, GATEWAY_SETTLE_S))
        await supervision.supervise(restorer.run, partial(self._host.viewer.follow_addresses, restorer.wake))

    async def _listen(self, group: asyncio.TaskGroup) -> None:
        """Open and close sockets so that the DNS server listens on the pods' gateway address and the host's mesh
        address.

        Also update the nftables rules that redirect port 53 to these sockets.
        """
        before = {*self._served}
        if self._addresses():
            if not self._served and not self._directory.is_node:
                await self._relieve_stand_in(group)
            if self._is_gateway_due:
                await self._take_gateway()
            if self._can_redirect is None:
                # Test whether the kernel accepts the redirect table, because minimal kernels lack the nft_socket
                # module.
                ports = dict.fromkeys(self._addresses(), redirect.SOCKET_PORTS[0]) | self._ports()
                self._can_redirect = await _try_table(
                    redirect.table(ports, tunnel=self._interface),
                    loss=f"no other name server can share port {DNS_PORT} with the agent",
                )
        for address in self._served.keys() - self._addresses():
            self._served.pop(address).task.cancel()
        for address in self._addresses() - self._served.keys():
            if (sockets := await self._open(address)) is not None:
                self._start_serving(address, sockets, group)
        if self._can_redirect:
            ports = self._ports()
            self._table.declare(
                redirect.table(ports, tunnel=self._interface), is_stale=partial(redirect.missed_nat, ports)
            )
        # A stand-in on port 53 itself would be in the way of other servers. A node's agent runs in a container, with
        # which the stand-in would end.
        is_due = self._served.keys() != before or self._standby.is_missing
        if is_due and self._can_redirect and not self._directory.is_node:
            await self._standby.hold([served.datagrams for served in self._served.values()])

    async def _relieve_stand_in(self, group: asyncio.TaskGroup) -> None:
        """Serve on the stand-in's sockets, so that no query is lost and the kernel's rules need not change."""
        taken, connection = await asyncio.to_thread(standby.take_sockets, self._host.config.run_dir)
        if connection is not None:
            group.create_task(self._allow_forwarded(connection))
        self._last.load()
        for address, datagrams in taken.items():
            if address not in self._addresses():
                datagrams.close()
                continue
            with suppress(UserError):
                sockets = open_sockets(address, port=datagrams.getsockname()[1], datagrams=datagrams)
                self._start_serving(address, sockets, group)

    async def _allow_forwarded(self, connection: socket.socket) -> None:
        """Allow the addresses that clients got from the stand-in. They may still be trying to connect."""
        async for client, response in standby.forwarded_responses(connection):
            self._allow(client, response, asked_at=time.monotonic(), is_repeated=False)
            await asyncio.sleep(0)

    def _start_serving(
        self, address: IPv4Address, sockets: tuple[socket.socket, socket.socket], group: asyncio.TaskGroup
    ) -> None:
        self._served[address] = _Served(
            sockets[0].getsockname()[1], sockets[0], group.create_task(self._serve(*sockets))
        )

    def _ports(self) -> dict[IPv4Address, int]:
        return {address: served.port for address, served in self._served.items()}

    async def _serve(self, datagrams: socket.socket, listener: socket.socket) -> None:
        with datagrams, listener:
            await self._server.serve(datagrams, listener)

    def _addresses(self) -> set[IPv4Address]:
        own = self._peers.own_address
        return set() if own is None else {GATEWAY_IPV4, own}

    def _serves(self, client: IPAddress) -> bool:
        """Return whether `client` may use the DNS server. Clients outside the mesh may do so only after `weavemesh
        expose`.
        """
        return self._is_inside(client) or self._pods.address_of(EXPOSED_IDENT) is not None

    def _is_inside(self, client: IPAddress) -> bool:
        """Return whether `client` is a pod or host in the mesh, or a process on this host."""
        return client == GATEWAY_IPV4 or any(client in network for network in self._pods.mesh())

    def _lineage(self, client: IPAddress) -> Lineage | None:
        """Return the lineage of the client's host, or None if the client is on this host.

        Peers cannot spoof local clients, because a tunnel accepts only packets from the addresses of its peer.
        """
        if not self._is_inside(client):
            return NO_ADDRESSES, str(client)
        owner = self._directory.owner(client) if client.version == 4 else None
        return None if owner is None or owner == self._peers.own_name else self._peers.lineages.of(owner)

    async def _take_gateway(self) -> None:
        """Make the host accept packets for the pods' gateway address, which is not assigned to any device."""
        self._is_gateway_due = False
        try:
            await asyncio.to_thread(exposed_address.expose, self._host.kernel, PodAddress(GATEWAY_IPV4, None))
        except WiringFailed as error:
            self._is_gateway_due = True
            log(WARNING, Event.KERNEL_FAILED, reason=f"{GATEWAY_IPV4}: {error.reason}")

    async def _open(self, address: IPv4Address) -> tuple[socket.socket, socket.socket] | None:
        ports = redirect.SOCKET_PORTS if self._can_redirect else (DNS_PORT,)
        try:
            sockets = await asyncio.to_thread(open_first_free, address, ports)
        except UserError as error:
            if self._socket_problems.get(address) != error.problem:
                log(WARNING, Event.KERNEL_FAILED, reason=str(error))
            self._socket_problems[address] = error.problem
            return None
        self._socket_problems.pop(address, None)
        return sockets

    def _device_index(self) -> int:
        try:
            return socket.if_nametoindex(self._interface)
        except OSError:
            return 0

    def _on_peers_changed(self) -> None:
        before, self._device = self._device, (self._peers.own_address, self._device_index())
        if self._device != before:
            self._changed.set()


async def _try_table(table: Table, *, loss: str) -> bool:
    """Apply an nftables table and return whether the kernel accepted it. If it did not, log `loss`, which describes
    what will not work without the table.
    """
    try:
        await ruleset.take_over(table)
    except NftablesError as error:
        log(WARNING, Event.KERNEL_FAILED, reason=f"{loss}: {error}")
        return False
    return True


def _ipv4(text: str | None) -> IPv4Address | None:
    """Parse an optional IPv4 address. Raises UserError if `text` is neither None nor a valid address."""
    try:
        return None if text is None else IPv4Address(text)
    except ValueError as error:
        raise UserError(f"{text!r} is not an IPv4 address", remedy="write it like 10.32.0.7", exit_status=2) from error


def _preferring_ipv4(addresses: Collection[IPAddress]) -> tuple[str, ...]:
    ipv4 = [address for address in addresses if address.version == 4]
    return tuple(map(str, sorted(ipv4 or addresses, key=int)))
