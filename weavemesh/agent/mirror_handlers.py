"""Answers the requests about traffic mirroring (`weavemesh.api.messages.MirrorApi`)."""

from ipaddress import IPv4Address

from msgspec import Struct

from gossip import PeerName
from weavemesh.agent.policy_handlers import PolicyHandlers
from weavemesh.agent.ring_handlers import RingHandlers
from weavemesh.api.messages import (
    Changed,
    ConnectionRequest,
    LookupRequest,
    MirrorRequest,
    UnmirrorRequest,
)
from weavemesh.base.errors import UserError
from weavemesh.base.formatting import printable
from weavemesh.base.problem import Problem
from weavemesh.base.types import HOST_IDENT
from weavemesh.directory.service import Directory
from weavemesh.mirror.devices import VXLAN_PORT, vni
from weavemesh.mirror.service import Mirror, MirrorService
from weavemesh.policy.judge import judge
from weavemesh.status.report import MirrorStatus


class MirrorHandlers(Struct, frozen=True, kw_only=True):
    """The parts of a running agent that these requests need."""

    mirrors: MirrorService
    directory: Directory
    ring: RingHandlers
    policy: PolicyHandlers

    async def start(self, request: MirrorRequest) -> Changed:
        """Copy the packets of a pod of this host to a collector."""
        pod = self.directory.pods().get(request.ident)
        if pod is None:
            raise UserError("this pod does not run now", remedy="`weavemesh ps` lists the pods of this host")
        address = IPv4Address((await self.ring.lookup(LookupRequest(subject=request.collector))).address)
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
        if collector.kind == "host" and host == self.ring.own_name:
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

    async def stop(self, request: UnmirrorRequest) -> Changed:
        """No longer copy the packets of a pod."""
        await self.mirrors.remove(request.pod)
        return Changed(sentences=(f"packets of {request.pod} are no longer copied",))

    def status(self) -> tuple[MirrorStatus, ...]:
        """All mirrors of this host."""
        return tuple(
            MirrorStatus(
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

    async def problems(self) -> list[Problem]:
        """The collectors for which network policies deny the copies."""
        collectors = {address: one for one in self.mirrors.mirrors if (address := self.mirrors.collector(one))}
        denials = [await self._denial(one.host, one.collector, address) for address, one in collectors.items()]
        return [denial for denial in denials if denial is not None]

    async def _denial(self, host: PeerName, collector: str, address: IPv4Address) -> Problem | None:
        """Why network policies deny that this host sends copies to the collector. None if they do not."""
        own = self.ring.pool.address_of(HOST_IDENT)
        if own is None:
            return None
        request = ConnectionRequest(client=str(own), server=str(address), protocol="udp", port=VXLAN_PORT)
        found = (await self.policy.judge(request)).ingress
        if found.allowed is None:  # the policies of the collector's host decide
            policy = self.policy.policy
            ends = policy.end(own), policy.end(address)
            found = judge(await policy.sources.published(host), *ends, request.protocol, request.port, "ingress")
        if found.allowed:
            return None
        return Problem(
            sentence=f"network policies deny the copies to {collector}: {found.sentence}", remedy=found.remedy
        )
