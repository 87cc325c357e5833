"""Handles API requests that add, change, list and remove devices, lets devices expire, and reports them."""

import asyncio
import re
import secrets
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from ipaddress import ip_network
from typing import Final, Literal

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey
from msgspec.structs import replace

from weavemesh.access.devices import codes, requests, saved
from weavemesh.access.devices.expiry import Expiry
from weavemesh.access.devices.interface import DeviceInterface
from weavemesh.access.devices.label_notes import selection_changes, spelling_warnings
from weavemesh.access.devices.other_hosts import OtherHosts
from weavemesh.access.devices.requests import DEVICES_MAX, PORT
from weavemesh.access.devices.saved import AUTOMATIC_LABELS, Device
from weavemesh.access.devices.tunnel import DeviceTunnel
from weavemesh.base import state_files, supervision, types
from weavemesh.base.autosave import Autosave, warnings
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import abridged
from weavemesh.base.host_port import join_address, split_address
from weavemesh.base.notifier import Notifier
from weavemesh.base.problem import Problem
from weavemesh.base.request import Changed
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import DEVICE_IDENT, KEY_BYTES, IPAddress, IPNetwork, PresharedKey, PublicKey
from weavemesh.config.routes import parse_network
from weavemesh.containers.pods.service import ALLOCATION_DEADLINE_S, PodService
from weavemesh.mesh.control.address_pool import AllocationRefused, NotDurable
from weavemesh.mesh.control.initial_peers import resolve, resolve_all
from weavemesh.mesh.directory.model import DEVICE_LABEL, usable_labels
from weavemesh.mesh.host import Host
from weavemesh.policy.enforce.enforcer import Enforcer
from weavemesh.policy.enforce.gate import Gate

CLOCK_CHECK_S: Final = 10.0
"""Maximum time until the agent notices a step of the clock or a suspend. The kernel's rules notice them at once."""
_EVERYTHING: Final = (ip_network("0.0.0.0/0"), ip_network("::/0"))
_SPLIT_INTERNET: Final = (*types.without(_EVERYTHING[0], [ip_network("0.0.0.0/8")]), *_EVERYTHING[1].subnets())
"""Replaces the default routes in a file with exclusions. Windows blocks all other traffic if a /0 remains, and macOS
mishandles any other route that covers 0.0.0.0/8.
"""
_LOOKUP_S: Final = 30.0
"""Timeout for resolving the endpoint. It allows for silent name servers, because the device's file is written once."""
_LABEL: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")


class DeviceService(Service):
    """Validates and stores changes to the devices, and applies them through `DeviceTunnel`.

    Each request handler raises UserError if the request is invalid or cannot be applied.
    """

    def __init__(
        self, host: Host, *, interface: DeviceInterface, pods: PodService, enforcer: Enforcer, gate: Gate
    ) -> None:
        self._enforcer = enforcer
        self._host, self._addresses = host, pods.addresses
        self._tunnel = DeviceTunnel(
            host, interface=interface, saved=saved.read(host.folder), pods=pods, enforcer=enforcer, gate=gate
        )
        self._host_key = X25519PrivateKey.from_private_bytes(bytes(self._tunnel.saved.host_key))
        self._changing = asyncio.Lock()
        self._changed = Notifier[()]("a change of the devices")
        self._other_hosts = OtherHosts(host.directory)
        self._other_hosts.publish(self._devices, now=time.time())
        self._is_urgent = False
        self._file = Autosave(
            lambda: saved.encode(self._tunnel.saved),
            lambda content: host.folder.write(state_files.DEVICES, content, is_urgent=self._is_urgent),
        )
        self._file.mark_loaded()

    @property
    def _devices(self) -> Mapping[str, Device]:
        return self._tunnel.saved.devices

    async def run(self) -> None:
        try:
            await supervision.supervise(
                self._tunnel.run, self._finish_interrupted_change, self._follow_clock, self._file.run
            )
        finally:
            await self._file.save_now()

    async def close(self) -> None:
        await self._tunnel.close()

    def answers(self) -> Answers:
        return {
            requests.LIST_DEVICES: self._list,
            requests.ADD_DEVICE: self._add,
            requests.ADD_EXPIRING_DEVICE: self._add,
            requests.SET_DEVICE: self._set,
            requests.REMOVE_DEVICE: self._remove,
        }

    def status_lines(self) -> Iterable[tuple[str, str]]:
        if not self._devices:
            return
        expired = self._expired(time.time())
        yield "Devices", f"{len(self._devices)} at UDP port {PORT}" + f", {len(expired)} expired" * bool(expired)
        networks, domain = self._networks(), self._host.config.dns_domain
        if outdated := [name for name, device in self._devices.items() if device.dns_domain not in (None, domain)]:
            effect = "--dns-domain changed, so short names" if domain else "--no-dns was given, so all names"
            yield "Note", f"the device {abridged(outdated, at_most=1)} was added before {effect} may fail there"
        own = self._host.peers.own_address
        moved = [name for name, device in self._devices.items() if device.dns_server not in (None, own)]
        if moved and own and domain:
            names = abridged(moved, at_most=1)
            yield "Note", f"names may fail on the device {names} until you set its DNS server to this host's {own}"
        if lacking := [
            full_name for full_name, device in sorted(self._devices.items()) if _missing_networks(device, networks)
        ]:
            names = abridged(lacking, at_most=1)
            yield (
                "Note",
                f"routes are newer than the file of the device {names}; see `weavemesh device list`",
            )

    async def problems(self) -> Iterable[Problem]:
        return (*self._tunnel.problems, *self._clock_problems(), *self._file.unstored("the devices"))

    def _clock_problems(self) -> Iterator[Problem]:
        now = time.time()
        if names := [name for name, expiry in self._running_expiries().items() if now < expiry.not_before]:
            yield codes.DEVICE_BLOCKED(
                f"the device {abridged(names, at_most=1)} counts as expired, because this host's clock has gone back "
                "to before the expiry was set",
                remedy=f"correct the clock; if it is right, run `weavemesh device set {names[0]} --expires 30d`",
                subject="clock",
            )

    def _running_expiries(self) -> dict[str, Expiry]:
        expiries = ((full_name, device.expiry) for full_name, device in self._devices.items())
        return {full_name: expiry for full_name, expiry in expiries if expiry and not expiry.has_passed}

    def _expired(self, now: float) -> set[str]:
        return {full_name for full_name, device in self._devices.items() if device.is_expired(now)}

    async def _follow_clock(self) -> None:
        """Disconnect each device when it expires, and store that it has."""
        expired: set[str] = set()
        while True:
            devices, now = self._devices, time.time()
            before, expired = expired, self._expired(now)
            if expired != before:
                self._tunnel.wake()
                self._other_hosts.publish(devices, now=now)
            waits_s = [expiry.at - now for expiry in self._running_expiries().values()]
            if any(wait_s <= 0 for wait_s in waits_s):
                await self._mark_passed(now)
            else:
                await self._wait_for_change(devices, timeout_s=min(CLOCK_CHECK_S, *waits_s) if waits_s else None)

    async def _wait_for_change(self, devices: Mapping[str, Device], *, timeout_s: float | None) -> None:
        await self._changed.wait_until(lambda: self._devices is not devices, timeout_s=timeout_s)

    async def _mark_passed(self, now: float) -> None:
        async with self._changing:
            passed = {
                full_name: replace(self._devices[full_name], expiry=replace(expiry, has_passed=True))
                for full_name, expiry in self._running_expiries().items()
                if expiry.at <= now
            }
            await self._store({**self._devices, **passed}, is_urgent=True)
            self._tunnel.wake()

    async def _finish_interrupted_change(self) -> None:
        # A failure here is reported as a problem in the status.
        with suppress(UserError):
            async with self._changing:
                await self._tunnel.apply()
                await self._tunnel.release_removed()

    async def _list(self, query: requests.DevicesQuery) -> list[requests.DeviceStatus]:
        peers = {} if query.only_expired else await self._tunnel.peers()
        statuses = await self._other_hosts.devices(only_expired=query.only_expired) if query.all_hosts else []
        networks, own_name, now = self._networks(), self._host.directory.own_name, time.time()
        for full_name, device in self._devices.items():
            if query.only_expired and not device.is_expired(now):
                continue
            peer = peers.get(device.public_key)
            status = requests.DeviceStatus(
                name=full_name,
                addresses=self._addresses_of(device),
                labels=device.labels,
                public_key=device.public_key.text(),
                last_seen_s=max(0.0, now - peer.last_handshake) if peer and peer.last_handshake else None,
                endpoint=peer.endpoint.text() if peer and peer.endpoint else None,
                missing_networks=_missing_networks(device, networks),
                excluded_networks=device.excluded,
                has_internet=device.has_internet,
                expires_at=device.expiry.at if device.expiry else None,
                is_expired=device.is_expired(now),
                peer=own_name,
                nickname=self._host.directory.nickname(own_name),
            )
            statuses.append(status)
        return sorted(statuses, key=lambda status: (not status.is_local, status.name, status.nickname))

    async def _add(self, request: requests.AddDeviceRequest) -> requests.DeviceSettings:
        full_name, endpoint = self._full_name(request.name), request.endpoint or self._default_endpoint()
        outer = (await resolve_all([endpoint], resolve=partial(resolve, timeout_s=_LOOKUP_S)))[endpoint]
        if any(address in mesh for address in outer for mesh in self._addresses.mesh()):
            raise UserError(f"{endpoint} is inside the mesh", remedy="name this host's public address with --endpoint")
        # The endpoint must be excluded from AllowedIPs, because a tunnel cannot carry its own packets.
        chosen = [*map(self._excluded, request.excluded)]
        inside = [ip for ip in outer if any(ip in network for network in self._networks())]
        excluded = (*chosen, *map(ip_network, inside))
        if request.has_internet:
            if not self._host.config.masquerade:
                remedy = "add the device on another host"
                raise UserError("this host does not masquerade, so the internet could not reply", remedy=remedy)
            # A WireGuard app keeps its endpoint out of the tunnel automatically only if AllowedIPs covers all
            # addresses. With `--exclude`, the file itself must omit the endpoint, which requires a fixed IP address.
            if chosen and split_address(endpoint)[0] not in map(str, outer):
                raise UserError(
                    "with --internet and --exclude, the file must leave out the endpoint, and a name can change",
                    remedy="give --endpoint an address, or omit --exclude",
                )
            inside, excluded = [], (*chosen, *map(ip_network, outer)) if chosen else ()
        async with self._changing:
            self._check_addition(full_name)
            notes = list(self._notes(full_name, endpoint, inside=inside))
            device = await self._create(full_name, request, excluded=excluded)
        if not request.endpoint and not any(ip.is_global for ip in outer) and not self._host.mesh.own.is_behind_nat():
            notes.insert(
                1, "that address is private; if this host is behind a NAT, name its public address with --endpoint"
            )
        if device.expiry is not None:
            notes.append(f"the device {_when_it_expires(device)}; `weavemesh device set` changes that")
        notes += spelling_warnings(self._enforcer.policies, full_name, device.labels)
        domain = self._host.config.dns_domain
        networks = _SPLIT_INTERNET if device.has_internet and excluded else map(ip_network, device.networks)
        offered = (network for network in networks if device.has_ipv6 or network.version == 4)
        return requests.DeviceSettings(
            addresses=self._addresses_of(device),
            networks=tuple(str(part) for network in offered for part in types.without(network, excluded)),
            endpoint=endpoint,
            host_key=PublicKey(self._host_key.public_key().public_bytes_raw()).text(),
            preshared_key=device.preshared_key.text(),
            dns=None if domain is None else (str(self._host.peers.own_address), domain),
            notes=tuple(notes),
            has_internet=device.has_internet,
        )

    def _excluded(self, text: str) -> IPNetwork:
        network = parse_network(text)
        if any(types.overlap(network, mesh) for mesh in self._addresses.mesh()):
            remedy = "name a routed network; policies restrict what a device reaches in the mesh"
            raise UserError(f"{network} overlaps the mesh's range", remedy=remedy, exit_status=2)
        return network

    def _addresses_of(self, device: Device) -> tuple[str, ...]:
        return tuple(map(str, self._addresses.with_ipv6(device.address).all()))[: None if device.has_ipv6 else 1]

    async def _create(
        self, full_name: str, request: requests.AddDeviceRequest, *, excluded: Iterable[IPNetwork]
    ) -> Device:
        before, public_key = self._devices, self._public_key(request.public_key)
        try:
            address = await self._addresses.allocate(DEVICE_IDENT + full_name, (), deadline_s=ALLOCATION_DEADLINE_S)
            await self._addresses.durable()
            device = Device(
                address=address.ipv4,
                public_key=public_key,
                preshared_key=PresharedKey(secrets.token_bytes(KEY_BYTES)),
                labels=usable_labels(request.labels),
                networks=tuple(map(str, _EVERYTHING if request.has_internet else self._networks())),
                excluded=tuple(map(str, excluded)),
                has_ipv6=request.has_ipv6,
                has_internet=request.has_internet,
                dns_domain=self._host.config.dns_domain,
                dns_server=self._host.peers.own_address,
                expiry=_expiry(request.expires_s),
            )
            if failure := await self._store({**before, full_name: device}):
                raise failure
            await self._tunnel.apply(full_name)
        except (AllocationRefused, NotDurable, UserError) as error:
            with suppress(UserError):
                # Undoing the first addition, which was never stored, must not use up the reserve.
                is_stored = state_files.DEVICES.path(self._host.folder.path).exists()
                await self._store(before, is_urgent=is_stored and self._devices is not before)
                await self._tunnel.apply()
            await self._tunnel.release_removed()
            raise UserError.of(error.problem) from error
        return device

    async def _remove(self, request: requests.RemoveDeviceRequest) -> Changed:
        full_name = self._full_name(request.name)
        async with self._changing:
            self._check_exists(full_name)
            kept = {other: device for other, device in self._devices.items() if other != full_name}
            await self._store(kept, is_urgent=True)
            await self._tunnel.apply()
            await self._tunnel.release_removed()
        return Changed(sentences=(f"the device {full_name} is removed", *warnings(self._file.unstored("the devices"))))

    async def _set(self, request: requests.SetDeviceRequest) -> Changed:
        full_name = self._full_name(request.name)
        async with self._changing:
            self._check_exists(full_name)
            before, old, now = self._devices, self._devices[full_name], time.time()
            expiry = old.expiry if request.expires_s is None else _expiry(request.expires_s)
            new = replace(old, labels=_changed_labels(full_name, old.labels, request.labels), expiry=expiry)
            is_renewal = old.is_expired(now) and not new.is_expired(now)
            if is_renewal:
                self._check_name(full_name, remedy="rename that, or add the device again under another name")
            # Even an added label can take access away, because a policy may select it.
            is_shortened = expiry is not None and (old.expiry is None or expiry.at < old.expiry.at)
            may_restrict = not is_renewal and (is_shortened or new.labels != old.labels)
            if (failure := await self._store({**before, full_name: new}, is_urgent=may_restrict)) and not may_restrict:
                await self._store(before)
                self._tunnel.wake()
                raise failure
            await self._tunnel.apply(full_name)
        labels = ",".join(f"{key}={value}" for key, value in new.labels.items())
        sentence = f"the device {full_name} has {f'the labels {labels}' if labels else 'no labels'}, and "
        policies, given = self._enforcer.policies, {key: new.labels[key] for key in new.labels.keys() & request.labels}
        notes = *selection_changes(policies, full_name, old, new), *spelling_warnings(policies, full_name, given)
        unstored = warnings(self._file.unstored("the devices"))
        return Changed(sentences=(sentence + _when_it_expires(new), *notes, *unstored))

    def _check_exists(self, full_name: str) -> None:
        if full_name not in self._devices:
            raise UserError(f"this host has no device {full_name}", remedy="`weavemesh device list` shows all devices")

    async def _store(self, devices: Mapping[str, Device], *, is_urgent: bool = False) -> UserError | None:
        """Replace the list of laptops and phones that may connect through this host, and write it to disk.

        If the write fails, return the error. The write is then retried later. `is_urgent` says that the change takes
        access away, and so may use the reserved disk space.
        """
        self._is_urgent = is_urgent
        self._tunnel.saved = replace(self._tunnel.saved, devices=devices)
        self._other_hosts.publish(devices, now=time.time())
        self._changed.notify()
        self._file.changed()
        await self._file.save_now()
        return self._file.problem

    def _full_name(self, text: str) -> str:
        if self._addresses.host() is None:
            raise UserError("this host has no address in the mesh yet", remedy="see `weavemesh status`")
        is_node = self._host.config.node is not None
        parts = text.lower().split("/", 1 if is_node else 0)
        if not all(map(_LABEL.fullmatch, parts)):
            remedy = "use up to 63 letters, digits and hyphens"
            raise UserError(f"{text!r} cannot be the name of a device", remedy=remedy, exit_status=2)
        return "/".join(["default", *parts][-2:]) if is_node else parts[0]

    def _check_addition(self, full_name: str) -> None:
        self._enforcer.check_new_pod()
        if full_name in self._devices:
            remedy = f"choose another name, or run `weavemesh device remove {full_name}` first"
            if self._devices[full_name].is_expired(time.time()):
                remedy = f"renew it with `weavemesh device set {full_name} --expires 30d`, or {remedy}"
            raise UserError(f"this host already has a device {full_name}", remedy=remedy)
        self._check_name(full_name, remedy="choose another name")
        if len(self._devices) >= DEVICES_MAX:
            raise UserError(f"this host already has {DEVICES_MAX} devices", remedy="add it on another host")
        if not self._devices and self._host.kernel.udp_port_is_taken(PORT):
            raise UserError(f"UDP port {PORT} is taken", remedy="free it, or add the device on another host")

    def _check_name(self, full_name: str, *, remedy: str) -> None:
        directory, name = self._host.directory, full_name.rpartition("/")[2]
        users = (directory.user(entry.address) for entry in directory.resolve(name) + directory.resolve_service(name))
        if any(user is None or DEVICE_LABEL not in user[1].labels for user in users):
            raise UserError(f"something else in the mesh is called {name}", remedy=remedy)

    def _public_key(self, text: str) -> PublicKey:
        try:
            key = PublicKey.from_text(text)
            # The key exchange fails for a low-order point, which is not a usable public key.
            self._host_key.exchange(X25519PublicKey.from_public_bytes(bytes(key)))
        except ValueError:
            raise UserError(
                "this is not a WireGuard public key", remedy="copy it from the app", exit_status=2
            ) from None
        holders = {bytes(device.public_key): f"the device {full_name}" for full_name, device in self._devices.items()}
        if holder := (holders | {self._host_key.public_key().public_bytes_raw(): "this host"}).get(bytes(key)):
            raise UserError(f"{holder} already has this public key", remedy="give each device its own key")
        return key

    def _networks(self) -> tuple[IPNetwork, ...]:
        routed = (route.network for route in self._host.peers.routes)
        return tuple(
            dict.fromkeys((*self._addresses.mesh(), *map(ip_network, self._host.nodes.service_ranges), *routed))
        )

    def _default_endpoint(self) -> str:
        own = self._host.mesh.own
        # When choosing the address that a laptop or phone connects to, put private addresses of interfaces without the
        # default route last. Other hosts may use them, but a laptop or phone is less likely to reach them.
        secondary = {endpoint for endpoint in own.own_endpoints()[1:] if not endpoint.address.is_global}
        secondary -= set(own.advertised_endpoints())
        for endpoint in sorted(own.public_endpoints(), key=secondary.__contains__):
            return join_address(str(endpoint.address), PORT)
        raise UserError("this host has no address at which a device could reach it", remedy="name one with --endpoint")

    def _notes(self, full_name: str, endpoint: str, *, inside: Iterable[IPAddress]) -> Iterator[str]:
        yield f"the device connects to {endpoint}; open UDP port {PORT} in this host's firewalls"
        if self._host.mesh.own.is_behind_nat():
            yield f"this host is behind a NAT; forward UDP port {PORT} to it, or add the device on a public host"
        for address in inside:
            yield (
                f"its file leaves {address} out of the routed network, because the tunnel itself uses that address; "
                "if the device connects from outside, add it again with the public address as --endpoint"
            )
        if self._host.directory.resolve(name := full_name.rpartition("/")[2]):
            yield (
                f"another host has a device {name}, too, so that name has both addresses although only one tunnel can "
                "be up; give each its own name if others connect to it"
            )
        if self._host.config.node is not None and not self._host.nodes.service_ranges:
            yield "the cluster does not report its Service range; add that to AllowedIPs to reach Services"


def _expiry(expires_s: int | Literal["never"]) -> Expiry | None:
    return None if expires_s == "never" else Expiry.after(expires_s, now=time.time())


def _when_it_expires(device: Device) -> str:
    if device.expiry is None:
        return "never expires"
    if device.is_expired(time.time()):
        return "has expired; renew it with --expires"
    return time.strftime("expires on %Y-%m-%d at %H:%M:%S UTC", time.gmtime(device.expiry.at))


def _changed_labels(full_name: str, labels: Mapping[str, str], changes: Mapping[str, str | None]) -> Mapping[str, str]:
    """Return a device's labels after the changes. Raises UserError for a change that would have no effect."""
    if automatic := [key for key in changes if key in AUTOMATIC_LABELS]:
        remedy = "to turn --internet on or off, remove the device and add it again"
        raise UserError(f"the label {automatic[0]} is automatic", remedy=remedy, exit_status=2)
    removed = usable_labels({key: "" for key, value in changes.items() if value is None})
    if absent := [key for key in removed if key not in labels]:
        remedy = f"its labels are {', '.join(labels)}" if labels else "it has none to remove"
        raise UserError(f"the device {full_name} has no label {absent[0]}", remedy=remedy)
    kept = {key: value for key, value in labels.items() if key not in removed}
    return usable_labels(kept | {key: value for key, value in changes.items() if value is not None})


def _missing_networks(device: Device, networks: Iterable[IPNetwork]) -> tuple[str, ...]:
    """Return the networks that the device's configuration file does not fully cover and does not exclude on purpose."""
    known = [*map(ip_network, (*device.networks, *device.excluded))]
    wanted = (network for network in networks if device.has_ipv6 or network.version == 4)
    return tuple(str(network) for network in wanted if types.without(network, known))
