"""Handles API requests that start and stop traffic mirrors, and reports the mirrors in the status."""

import shlex
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address

from weavemesh.base.autosave import warnings
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.grace import Finding
from weavemesh.base.own_pod import WORKLOAD
from weavemesh.base.problem import Problem
from weavemesh.base.request import Changed
from weavemesh.base.service import Answers, Service
from weavemesh.base.state_directory import StateDirectory
from weavemesh.base.types import HOST_IDENT
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.mesh.control.address_pool import AddressPool
from weavemesh.mesh.directory.search import address_of
from weavemesh.mesh.directory.service import Directory
from weavemesh.operations.mirror import codes, requests
from weavemesh.operations.mirror.devices import VXLAN_PORT, vni
from weavemesh.operations.mirror.mirrors import Mirrors
from weavemesh.operations.mirror.saved import Mirror
from weavemesh.policy.requests import ConnectionRequest
from weavemesh.policy.service import PolicyService


class MirrorService(Service):
    """Validates mirroring requests and passes them to `Mirrors`."""

    def __init__(
        self,
        *,
        kernel: HostKernel,
        directory: Directory,
        pool: AddressPool,
        folder: StateDirectory,
        policy: PolicyService,
    ) -> None:
        self._directory, self._pool, self._policy = directory, pool, policy
        self._mirrors = Mirrors(kernel=kernel, directory=directory, pool=pool, folder=folder)

    async def run(self) -> None:
        await self._mirrors.run()

    def answers(self) -> Answers:
        return {requests.START: self.start, requests.STOP: self.stop}

    async def status(self) -> Mapping[str, object]:
        return {"mirrors": tuple(map(self._status_of, self._mirrors))}

    def status_lines(self) -> Iterable[tuple[str, str]]:
        return [("Mirror", f"{mirror.pod} is copied to {mirror.collector}") for mirror in self._mirrors]

    async def problems(self) -> Iterable[Finding]:
        collectors = {address: mirror for mirror in self._mirrors if (address := self._mirrors.collector(mirror))}
        denials = [await self._denial(mirror, address) for address, mirror in collectors.items()]
        return (*filter(None, denials), *self._mirrors.problems())

    async def start(self, request: requests.MirrorRequest) -> Changed:
        """Start mirroring a local pod to a collector. Raises UserError if either is invalid or the setup fails."""
        mirror, address = await self._checked(request)
        await self._mirrors.add(mirror)
        copied = f"packets of {mirror.pod} are copied to {mirror.collector} ({address})"
        sentences = [f"{copied}: VXLAN with identifier {vni(address)}, at UDP port {VXLAN_PORT}"]
        if not self._mirrors.has_egress:
            sentences.append(f"only packets that {mirror.pod} sends are copied, because others need Linux 5.16")
        if denial := await self._denial(mirror, address):
            sentences.append(str(denial))
        return Changed(sentences=tuple(sentences))

    async def stop(self, request: requests.UnmirrorRequest) -> Changed:
        """Stop mirroring a pod. Raises UserError if the pod has no mirror."""
        unstored = await self._mirrors.remove(request.pod)
        return Changed(sentences=(f"packets of {request.pod} are no longer copied", *warnings(unstored)))

    async def _checked(self, request: requests.MirrorRequest) -> tuple[Mirror, IPv4Address]:
        """Validate the request, and return the mirror and its collector's address.

        Raises UserError if the pod or collector is unknown, or if the collector is the pod itself or this host.
        """
        pod = self._directory.pods().get(request.ident)
        if pod is None:
            raise UserError(
                f"this {WORKLOAD} is not running", remedy=f"`weavemesh ps` lists the {WORKLOAD}s of this host"
            )
        address = await address_of(self._directory, self._pool, request.collector)
        user = self._directory.user(address)
        if user is None:
            raise UserError(
                f"nothing in the mesh has the address {address}", remedy="`weavemesh ps --all` lists all addresses"
            )
        peer, collector = user
        if collector.address == pod.address:
            raise UserError(
                f"{printable(pod.display_name)} cannot get copies of its own packets, "
                "because each copy would be copied again",
                remedy="name another collector",
            )
        if collector.kind == "host" and peer == self._directory.own_name:
            raise UserError(
                "the collector cannot be this host itself",
                remedy=f"use `weavemesh capture {shlex.quote(printable(pod.display_name))}` instead",
            )
        return Mirror(pod.display_name, collector.display_name, peer, request.port), address

    def _status_of(self, mirror: Mirror) -> requests.MirrorStatus:
        address = self._mirrors.collector(mirror)
        return requests.MirrorStatus(
            pod=mirror.pod,
            collector=mirror.collector,
            host=mirror.host,
            address=None if address is None else str(address),
            vni=None if address is None else vni(address),
            port="/".join(str(part) for part in mirror.port or () if part is not None),
            directions="from" if self._mirrors.has_egress is False else "both",
        )

    async def _denial(self, mirror: Mirror, address: IPv4Address) -> Problem | None:
        """Return a problem if network policies prevent mirrored packets from reaching `address`, otherwise None."""
        own = self._pool.address_of(HOST_IDENT)
        if own is None:
            return None
        copies = ConnectionRequest(client=str(own), server=str(address), protocol="udp", port=VXLAN_PORT)
        decision = await self._policy.evaluate_ingress(copies, host=mirror.host)
        if decision.allowed:
            return None
        return codes.MIRROR_DENIED(
            f"network policies deny the copies to {mirror.collector}: {decision.sentence}",
            remedy=decision.remedy,
            subject=mirror.collector,
        )
