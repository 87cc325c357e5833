"""Stores this host's invitations, and responds to the joining hosts (guests) that redeem them."""

import asyncio
import secrets
import time
from collections.abc import Iterable, Iterator, Mapping
from functools import partial
from logging import INFO
from typing import Final

import msgspec
from msgspec.structs import replace

from weavemesh.access.admin.service import AdminService
from weavemesh.access.invitations import requests
from weavemesh.access.invitations.record import Record
from weavemesh.access.invitations.requests import LISTED_MAX, describe_use
from weavemesh.access.invitations.token import TARGETS_MAX, Grant, Invitation, Refusal
from weavemesh.access.routes.service import RouteService
from weavemesh.base import state_files, supervision
from weavemesh.base.autosave import Autosave, warnings
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import duration
from weavemesh.base.host_port import split_address
from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem
from weavemesh.base.request import Changed
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import KEY_BYTES
from weavemesh.config.agent_config import parse_target
from weavemesh.config.options import Options
from weavemesh.mesh.control.transport.guests import Guests
from weavemesh.mesh.host import Host
from weavemesh.mesh.peers.summary import summary_of
from weavemesh.policy.sources import PolicySources

OPEN_MAX: Final = 100
ENDED_MAX: Final = 100
"""Maximum number of expired, used or revoked invitations to keep, so that a host that presents one can be told why it
is refused.
"""


class InvitationService(Service):
    """Creates, redeems and revokes the invitations with which new hosts join the mesh.

    Each use of an invitation is written to disk before the new host receives the cluster secret. A revocation takes
    effect even if it cannot be stored.
    """

    def __init__(
        self, host: Host, *, guests: Guests, routes: RouteService, policies: PolicySources, admin: AdminService
    ) -> None:
        self._host, self._guests, self._routes, self._policies, self._admin = host, guests, routes, policies, admin
        self._secrets = host.mesh.secrets
        self._changing = asyncio.Lock()
        self._set(host.folder.load(state_files.INVITATIONS, dict[str, Record]) or {})
        self._fingerprints: tuple[str, ...] = ()
        self._outdated: set[str] = set()
        """IDs of the invitations that became invalid during this run because the cluster secret changed. The state file
        may not record that yet.
        """
        self._is_revocation = False
        self._file = Autosave(
            self._encode, lambda data: host.folder.write(state_files.INVITATIONS, data, is_urgent=self._is_revocation)
        )
        self._file.mark_loaded()
        self._invalidate_on_secret_change()
        host.peers.watch(self._invalidate_on_secret_change)

    async def run(self) -> None:
        try:
            await supervision.supervise(self._answer_guests, self._file.run)
        finally:
            await self._file.save_now()

    async def problems(self) -> Iterable[Problem]:
        return self._file.unstored("the invitations")

    async def _answer_guests(self) -> None:
        while True:
            name, connection = await self._guests.accept()
            try:
                # An invitation that was deleted during the handshake has no key, and gets only a refusal.
                record = self._records.get(name)
                answer = await self._redeem(name, connection.peer, split_address(connection.remote_address)[0])
                encoded = msgspec.msgpack.encode(answer)
                connection.send(record.invitation.seal(encoded) if record else encoded)
            finally:
                connection.close("an invitation gets one answer")

    def answers(self) -> Answers:
        return {requests.INVITE: self._invite, requests.REVOKE: self._revoke}

    def status_lines(self) -> Iterable[tuple[str, str]]:
        listed = {name: record for name, record in self._records.items() if self._refusal(record) is None}
        for name, record in [*listed.items()][-LISTED_MAX:]:
            left, within = record.uses - len(record.guests), duration(record.expires_at - time.time())
            used = f"{describe_use(record.guests.values())}, and " if record.guests else ""
            yield (
                "Invitation",
                f"{name} {used}is open for {left} more within {within}",
            )
            if record.port not in (None, self._host.config.port):
                yield "Note", f"the invitation {name} is for the former port {record.port}; revoke it, and invite again"
        if len(listed) > LISTED_MAX:
            yield "Invitation", f"and {len(listed) - LISTED_MAX} earlier ones, which `status --json` lists"

    async def status(self) -> Mapping[str, object]:
        invitations = tuple(
            requests.InvitationStatus(
                id=name,
                state=self._refusal(record) or "open",
                uses=record.uses,
                expires_at=record.expires_at,
                used_from=tuple(record.guests.values()),
            )
            for name, record in self._records.items()
        )
        return {"invitations": invitations}

    def _invalidate_on_secret_change(self) -> None:
        """When the cluster secret is replaced, permanently invalidate the invitations that were created under the old
        secret. Aborting the rotation then cannot revive them.
        """
        if self._fingerprints != (fingerprints := self._secrets.fingerprints()):
            self._fingerprints = fingerprints
            for name, record in self._records.items():
                if not record.is_revoked and self._refusal(record) == "secret-changed":
                    self._outdated.add(name)
                    self._is_revocation = True
                    self._file.changed(is_urgent=True)

    def _encode(self) -> bytes:
        ended = {
            name: replace(record, is_revoked=True, is_outdated=True)
            for name, record in self._records.items()
            if name in self._outdated
        }
        return state_files.INVITATIONS.encode(self._records | ended)

    def _refusal(self, record: Record, *, guest: str | None = None) -> Refusal | None:
        if record.invitation.name in self._outdated:
            return "secret-changed"
        return record.refusal(guest, now=time.time(), fingerprints=self._secrets.fingerprints())

    async def _redeem(self, name: str, guest: str, address: str) -> Grant | Refusal:
        async with self._changing:
            if (record := self._records.get(name)) is None:
                return "expired"
            if refusal := self._refusal(record, guest=guest):
                return refusal
            # Read the secret before writing this use of the invitation to disk, because the secret may be rotated while
            # the write is in progress.
            secret, options = self._secrets.newest, self._host.config.options
            try:
                await self._store(self._records | {name: replace(record, guests={**record.guests, guest: address})})
            except UserError:
                return "not-stored"
        log(INFO, Event.INVITATION_USED, id=name, address=address)
        return Grant(
            secret=secret.text(),
            ipalloc_range=options.ipalloc_range,
            ipalloc_range6=options.ipalloc_range6,
            ipalloc_default_subnet=options.ipalloc_default_subnet,
            admin=self._anchor(),
        )

    async def _invite(self, request: requests.InviteRequest) -> requests.Invited:
        if len(self._secrets.fingerprints()) > 1:
            raise UserError("the cluster secret is being changed", remedy="finish that first; see `weavemesh status`")
        own = self._host.mesh.own
        # This host accepts no control link from a neighbour in the mesh's range.
        usable = (
            endpoint for endpoint in own.public_endpoints() if endpoint.address not in self._host.config.ipalloc_range
        )
        targets = [endpoint.text() for endpoint in usable]
        if request.endpoint is not None:
            targets = [parse_target(request.endpoint, default_port=own.port)]
        if not targets:
            raise UserError(
                "this host has no address outside the mesh's range at which others could reach it",
                remedy="name one with --endpoint, or invite from another host",
            )
        key, fingerprint = secrets.token_bytes(KEY_BYTES), self._secrets.newest.fingerprint()
        invitation = Invitation(key, fingerprint, tuple(targets[:TARGETS_MAX]))
        async with self._changing:
            ended = [name for name, record in self._records.items() if self._refusal(record)]
            if len(self._records) - len(ended) >= OPEN_MAX:
                raise UserError(f"{OPEN_MAX} invitations are open", remedy="end them with `weavemesh invite --revoke`")
            kept = {name: record for name, record in self._records.items() if name not in ended[:-ENDED_MAX]}
            new = Record(invitation=invitation, uses=request.uses, expires_at=time.time() + request.expires_s)
            await self._store(kept | {invitation.name: replace(new, port=self._host.config.port)})
        notes = () if request.endpoint or own.advertised_endpoints() else tuple(self._notes(invitation))
        if self._host.config.is_ephemeral:
            notes += (
                "this host is ephemeral, and the invitation ends with it; a permanent host is the better inviter",
            )
        notes += tuple(self._warnings())
        return requests.Invited(id=invitation.name, invitation=invitation.text(), options=self._options(), notes=notes)

    def _notes(self, invitation: Invitation) -> Iterator[str]:
        own = self._host.mesh.own
        if own.is_behind_nat():
            yield f"this host is behind a NAT; unless the NAT forwards port {own.port}, invite from a public host"
        elif not any(endpoint.address.is_global for endpoint in own.public_endpoints()):
            yield f"the new host must reach {' or '.join(invitation.targets)}; --endpoint names another address"

    def _warnings(self) -> Iterator[str]:
        """Yield a warning for each kind of network policy that existing hosts enforce but that the invited host will
        not receive.
        """
        core, own = self._host.mesh.core, self._host.mesh.own
        views = [*filter(None, map(core.peer, self._host.peers.ranges))]
        configs = [summary.config for view in views if (summary := summary_of(view)) and summary.node is None]
        if self._anchor() is None and any(config and not config.is_empty for config in configs):
            yield "warning: this host trusts no admin key, so the new host will not get the mesh file"
        has_own = any(self._host.directory.policies(view.name) for view in views)
        if own.node is None and (has_own or self._policies.has_own_policies):
            create = "" if self._anchor() else "`weavemesh admin create` and "
            yield (
                "warning: the new host will not get the policies of `policy apply`, so its containers may be open; "
                f"give policies to all hosts with {create}`weavemesh apply`"
            )

    def _anchor(self) -> str | None:
        anchor = self._admin.anchor
        return str(anchor) if anchor and anchor.revision else None

    def _options(self) -> tuple[str, ...]:
        """Return the new host's `weavemesh up` options. They refer to hosts by peer ID, which cannot be forged."""
        config = self._host.config
        routes = (
            f"{route.network}={','.join(peer or name for name, peer in zip(route.gateways, route.peers, strict=True))}"
            for route in self._routes.statuses()
            if "mesh file" not in route.sources
        )
        options = Options(
            dns_domain=config.options.dns_domain,
            route=tuple(routes),
            # The new host already gets the admin key when it redeems the invitation. Pass the key as an option too, so
            # that the operator sees who gets power over the new host.
            admin=None if self._admin.is_empty else self._anchor(),
            force_weak_secret=config.force_weak_secret,
        )
        return tuple(options.arguments())

    async def _revoke(self, request: requests.RevokeRequest) -> Changed:
        async with self._changing:
            if request.id and request.id not in self._records:
                remedy = "revoke it on the host that issued it; `weavemesh status` lists a host's open invitations"
                raise UserError("this host has no such invitation", remedy=remedy)
            revoked = {
                name: replace(record, is_revoked=True)
                for name, record in self._records.items()
                if request.id in ("", name) and self._refusal(record) in (None, "used", "secret-changed")
            }
            self._set(self._records | revoked)
            self._is_revocation = True
            self._file.changed()
            await self._file.save_now()
        done = [f"the invitation {name} is revoked" for name in revoked] or ["none was open on this host"]
        return Changed(sentences=(*done, *warnings(await self.problems())))

    async def _store(self, records: dict[str, Record]) -> None:
        """Replace the invitation records and store them. Raises UserError, after rolling back, if that fails."""
        undo = partial(self._set, self._records)
        self._set(records)
        self._is_revocation = False
        self._file.changed()
        await self._file.save_or_undo(undo)

    def _set(self, records: dict[str, Record]) -> None:
        self._records, known = records, self._guests.issuers
        self._guests.issuers = {
            name: known.get(name) or record.invitation.issuer(self._host.identity) for name, record in records.items()
        }
