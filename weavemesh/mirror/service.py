"""Copies the packets of pods to collectors, and answers the requests about that."""

from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address

from gossip import PeerName
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.problem import Problem, plain
from weavemesh.base.request import Changed
from weavemesh.base.service import Answers, Service
from weavemesh.base.types import HOST_IDENT
from weavemesh.directory.search import address_of
from weavemesh.host import Host
from weavemesh.mirror import requests
from weavemesh.mirror.devices import VXLAN_PORT, vni
from weavemesh.mirror.mirrors import Mirror, Mirrors
from weavemesh.policy.judge import judge
from weavemesh.policy.requests import ConnectionRequest
from weavemesh.policy.service import PolicyService


class MirrorService(Service):
    """Checks requests, and passes them to `Mirrors`."""

    def __init__(self, host: Host) -> None:
        self._host, self.directory, self.policy = host, host.directory, host.service(PolicyService)
        self.mirrors = Mirrors(host.directory, host.pool, host.folder, own_name=host.identity.name)

    async def run(self) -> None:
        await self.mirrors.run()

    def answers(self) -> Answers:
        return {requests.START: self.start, requests.STOP: self.stop}

    async def start(self, request: requests.MirrorRequest) -> Changed:
        """Copy the packets of a pod of this host to a collector."""
        pod = self.directory.pods().get(request.ident)
        if pod is None:
            raise UserError("this pod does not run now", remedy="`weavemesh ps` lists the pods of this host")
        address = await address_of(self.directory, self._host.pool, request.collector)
        found = self.directory.user(address)
        if found is None:
            raise UserError(
                f"nothing in the mesh has the address {address}", remedy="`weavemesh ps --all` lists all addresses"
            )
        host, collector = found
        if collector.address == pod.address:
            raise UserError(
                f"{printable(pod.title)} cannot get copies of its own packets, because each copy would be copied again",
                remedy="name another collector",
            )
        if collector.kind == "host" and host == self._host.identity.name:
            raise UserError(
                "the collector cannot be this host itself",
                remedy=f"use `weavemesh capture {printable(pod.title)}` instead",
            )
        await self.mirrors.add(Mirror(pod.title, collector.title, host, request.port))
        copied = f"packets of {pod.title} are copied to {collector.title} ({address})"
        sentences = [f"{copied}: VXLAN with identifier {vni(address)}, at UDP port {VXLAN_PORT}"]
        if not self.mirrors.has_egress:
            sentences.append(f"only packets that {pod.title} sends are copied, because others need Linux 5.16")
        if denial := await self._denial(host, collector.title, address):
            sentences.append(f"{denial.sentence}; {denial.remedy}")
        return Changed(sentences=tuple(sentences))

    async def stop(self, request: requests.UnmirrorRequest) -> Changed:
        """No longer copy the packets of a pod."""
        await self.mirrors.remove(request.pod)
        return Changed(sentences=(f"packets of {request.pod} are no longer copied",))

    def status_lines(self) -> Iterable[tuple[str, str]]:
        return [("Mirror", f"{mirror.pod} is copied to {mirror.collector}") for mirror in self.mirrors.mirrors]

    async def status(self) -> Mapping[str, object]:
        mirrors = tuple(
            requests.MirrorStatus(
                pod=one.pod,
                collector=one.collector,
                host=one.host,
                address=None if address is None else str(address),
                vni=None if address is None else vni(address),
                port="" if one.port is None else "/".join(str(part) for part in one.port if part is not None),
                directions="from" if self.mirrors.has_egress is False else "both",
            )
            for one in self.mirrors.mirrors
            for address in [self.mirrors.collector(one)]
        )
        return {"mirrors": mirrors}

    async def problems(self) -> list[Problem]:
        collectors = {address: one for one in self.mirrors.mirrors if (address := self.mirrors.collector(one))}
        denials = [await self._denial(one.host, one.collector, address) for address, one in collectors.items()]
        return [*filter(None, denials), *plain(self.mirrors.failures)]

    async def _denial(self, host: PeerName, collector: str, address: IPv4Address) -> Problem | None:
        """Why network policies deny that this host sends copies to the collector. None if they do not."""
        own = self._host.pool.address_of(HOST_IDENT)
        if own is None:
            return None
        request = ConnectionRequest(client=str(own), server=str(address), protocol="udp", port=VXLAN_PORT)
        found = (await self.policy.judge(request)).ingress
        if found.allowed is None:  # the policies of the collector's host decide
            policy = self.policy.enforcer
            ends = policy.end(own), policy.end(address)
            found = judge(await policy.sources.published(host), *ends, request.protocol, request.port, "ingress")
        if found.allowed:
            return None
        return Problem(
            sentence=f"network policies deny the copies to {collector}: {found.sentence}", remedy=found.remedy
        )
