"""Answers the requests about traffic mirrors, and reports them in the status."""

from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address
from typing import TYPE_CHECKING

from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.on_demand import OnDemand
from weavemesh.base.problem import Problem
from weavemesh.base.request import Changed
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import HOST_IDENT
from weavemesh.directory.search import address_of
from weavemesh.host import Host
from weavemesh.mirror import codes, devices, requests, saved
from weavemesh.mirror.devices import VXLAN_PORT, vni
from weavemesh.mirror.saved import Mirror
from weavemesh.policy.requests import ConnectionRequest
from weavemesh.policy.service import PolicyService

if TYPE_CHECKING:
    from weavemesh.mirror.mirrors import Mirrors


class MirrorService(Service):
    """Checks requests, and passes them to `Mirrors`, which starts with the first mirror."""

    def __init__(self, host: Host, *, policy: PolicyService) -> None:
        self._host, self._policy = host, policy
        self._saved = saved.read(host.folder)
        self._mirrors = OnDemand(self._build_mirrors)

    def _build_mirrors(self) -> "Mirrors":
        from weavemesh.mirror.mirrors import Mirrors  # not at the top: most agents have no mirrors

        return Mirrors(self._host, self._saved)

    async def open(self) -> None:
        if self._saved or devices.present():  # those of an earlier agent continue, or are removed
            self._mirrors.get()

    async def run(self) -> None:
        mirrors = await self._mirrors.wait()
        await mirrors.run()

    def answers(self) -> Answers:
        return {requests.START: self.start, requests.STOP: self.stop}

    async def status(self) -> Mapping[str, object]:
        return {"mirrors": tuple(map(self._status_of, self._mirrors.built or ()))}

    def status_lines(self) -> Iterable[tuple[str, str]]:
        return [("Mirror", f"{mirror.pod} is copied to {mirror.collector}") for mirror in self._mirrors.built or ()]

    async def problems(self) -> Iterable[Problem]:
        if (mirrors := self._mirrors.built) is None:
            return ()
        collectors = {address: mirror for mirror in mirrors if (address := mirrors.collector(mirror))}
        denials = [await self._denial(mirror, address) for address, mirror in collectors.items()]
        return (*filter(None, denials), *mirrors.problems())

    async def start(self, request: requests.MirrorRequest) -> Changed:
        """Copy the packets of a pod of this host to a collector. UserError."""
        mirror, address = await self._checked(request)
        mirrors = self._mirrors.get()
        await mirrors.add(mirror)
        copied = f"packets of {mirror.pod} are copied to {mirror.collector} ({address})"
        sentences = [f"{copied}: VXLAN with identifier {vni(address)}, at UDP port {VXLAN_PORT}"]
        if not mirrors.has_egress:
            sentences.append(f"only packets that {mirror.pod} sends are copied, because others need Linux 5.16")
        if denial := await self._denial(mirror, address):
            sentences.append(str(denial))
        return Changed(sentences=tuple(sentences))

    async def stop(self, request: requests.UnmirrorRequest) -> Changed:
        """No longer copy the packets of a pod. UserError."""
        await self._mirrors.get().remove(request.pod)
        return Changed(sentences=(f"packets of {request.pod} are no longer copied",))

    async def _checked(self, request: requests.MirrorRequest) -> tuple[Mirror, IPv4Address]:
        """The mirror, and the address of its collector. UserError if there cannot be such a mirror."""
        directory = self._host.directory
        pod = directory.pods().get(request.ident)
        if pod is None:
            raise UserError("this pod does not run now", remedy="`weavemesh ps` lists the pods of this host")
        address = await address_of(directory, self._host.pool, request.collector)
        user = directory.user(address)
        if user is None:
            raise UserError(
                f"nothing in the mesh has the address {address}", remedy="`weavemesh ps --all` lists all addresses"
            )
        peer, collector = user
        if collector.address == pod.address:
            raise UserError(
                f"{printable(pod.title)} cannot get copies of its own packets, because each copy would be copied again",
                remedy="name another collector",
            )
        if collector.kind == "host" and peer == self._host.identity.name:
            raise UserError(
                "the collector cannot be this host itself",
                remedy=f"use `weavemesh capture {printable(pod.title)}` instead",
            )
        return Mirror(pod.title, collector.title, peer, request.port), address

    def _status_of(self, mirror: Mirror) -> requests.MirrorStatus:
        mirrors = self._mirrors.get()
        address = mirrors.collector(mirror)
        return requests.MirrorStatus(
            pod=mirror.pod,
            collector=mirror.collector,
            host=mirror.host,
            address=None if address is None else str(address),
            vni=None if address is None else vni(address),
            port="/".join(str(part) for part in mirror.port or () if part is not None),
            directions="from" if mirrors.has_egress is False else "both",
        )

    async def _denial(self, mirror: Mirror, address: IPv4Address) -> Problem | None:
        """Why network policies deny that this host sends copies to the collector. None if they do not."""
        own = self._host.pool.address_of(HOST_IDENT)
        if own is None:
            return None
        copies = ConnectionRequest(client=str(own), server=str(address), protocol="udp", port=VXLAN_PORT)
        decision = await self._policy.judge_ingress(copies, host=mirror.host)
        if decision.allowed:
            return None
        return codes.MIRROR_DENIED(
            f"network policies deny the copies to {mirror.collector}: {decision.sentence}",
            remedy=decision.remedy,
            subject=mirror.collector,
        )
