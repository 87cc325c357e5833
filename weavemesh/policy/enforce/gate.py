"""Closes the pods and the host that policies select whenever the kernel lacks their rules, as after a flush.

No nftables table survives a flush, and a repair comes too late, or never while the agent is stopped. So the gate is in
the kernel's IPsec database, which no firewall touches. Its entries block the unmarked packets of each selected pod, and
only the policies' table marks them. Devices have a second gate, with a mark that only their own table sets. See
docs/internals/decisions/0042-a-gate-outlasts-a-flush.md.
"""

import asyncio
import socket
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import product
from typing import Final

from msgspec import Struct

import weavemesh
from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.base.types import IPAddress, IPNetwork
from weavemesh.base.version import release_of
from weavemesh.linux import claims
from weavemesh.linux.failures import problem_of
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.linux.netlink import xfrm
from weavemesh.linux.nftables import rules as nft
from weavemesh.policy import codes

RESYNC_S: Final = 30.0
"""Interval at which the entries are read again, because `ip xfrm policy flush` and some IPsec daemons remove them."""
_FIRST_RELEASE: Final = (0, 8, 0)
_MAPS: Final = {4: "gated", 6: "gated-6"}
_OPENING: Final = "through-gate"
LET_THROUGH: Final = nft.jump(_OPENING)
_WITH_PORTS: Final = (socket.IPPROTO_TCP, socket.IPPROTO_UDP, socket.IPPROTO_SCTP)


class GatedPod(Struct, frozen=True, kw_only=True):
    """A local pod that a policy selects, or might once its labels are known."""

    addresses: tuple[IPAddress, ...]
    """Its mesh addresses. Empty if they now belong to another host."""
    bridged: tuple[IPAddress, ...]
    """Its addresses on Docker's bridges."""
    has_egress_rules: bool


class GatedHost(Struct, frozen=True):
    """This host, if a policy selects it. Its entries spare ICMP, so that neighbor discovery and probes keep working."""

    pairs: frozenset[tuple[IPNetwork, IPNetwork | None]]
    """The sources and destinations of the packets to block. None stands for all addresses of the host."""

    def blocks(self) -> Iterator[xfrm.Block]:
        return (xfrm.to_host(*pair, protocol=protocol) for pair in self.pairs for protocol in _WITH_PORTS)


class GatedDevice(Struct, frozen=True):
    """A device of this host. All that it sends needs the devices' table."""

    addresses: tuple[IPAddress, ...]

    def blocks(self) -> Iterator[xfrm.Block]:
        for address, direction in product(self.addresses, (xfrm.INPUT, xfrm.FORWARD)):
            yield xfrm.from_address(address, direction=direction, opened_by=claims.DEVICE_GATE_MARK)


Gated = Mapping[str, GatedPod | GatedHost | GatedDevice]
"""What a gate closes, by ident."""


def gate_chains(stage: claims.Stage, mark: claims.Mark) -> Iterator[nft.Chain]:
    """Yield the chains that let packets through the gate that `mark` opens.

    A packet that has a mark keeps it, because other programs compare the whole mark, as in `ip rule add fwmark 2`.
    """
    lookups = ((nft.vmap(field[version], name),) for version, name in _MAPS.items() for field in (nft.SADDR, nft.DADDR))
    yield nft.base_chain(stage, lookups)
    yield nft.Chain(_OPENING, ((nft.meta_mark(0, xfrm.examined_bits(mark)), nft.set_mark(mark.mask, mark.mask)),))


def gate_maps(addresses: Collection[IPAddress]) -> Iterator[nft.Map]:
    """Yield the verdict maps that `gate_chains` use.

    Plain sets would not do. During a flush, the kernel empties the verdict maps that lead to the pods' rules, but runs
    the base chains with their plain sets for some more milliseconds.
    """
    verdict = nft.goto(_OPENING)
    for version, name in _MAPS.items():
        keys = ((address.packed,) for address in addresses if address.version == version)
        yield nft.Map(name, (nft.ADDRESS_TYPES[version],), nft.VERDICT, dict.fromkeys(keys, verdict))


def blocks(pod: GatedPod, *, veth_index: int | None) -> Iterator[xfrm.Block]:
    """Yield a pod's entries. They spare what no ingress rule restricts: packets to its host, and Docker's ports."""
    for address in pod.addresses:
        yield xfrm.from_address(address, direction=xfrm.FORWARD)
        # After destination NAT, only the interface shows that a packet is for the pod.
        if veth_index is not None:
            yield xfrm.to_interface(veth_index, version=address.version)
    for address in (*pod.addresses, *pod.bridged):
        yield xfrm.to_address(address)
        if pod.has_egress_rules:
            yield xfrm.from_address(address, direction=xfrm.FORWARD)
            yield xfrm.from_address(address, direction=xfrm.INPUT)


class Gate:
    """Keeps one gate's entries in the kernel. They stay when the agent stops.

    An entry without its rule in the table would drop allowed packets. So call `release` before a change of the table,
    and `hold` after it. Both take the pods by their idents.
    """

    def __init__(
        self, kernel: HostKernel, opened_by: claims.Mark, *, veth_of: Callable[[str], str], is_enabled: bool
    ) -> None:
        """`veth_of` names the host interface for an ident. A gate that is not enabled only removes entries."""
        self._kernel, self._opened_by, self._veth_of = kernel, opened_by, veth_of
        self.is_enabled = is_enabled and not kernel.lacks_xfrm()
        self._pods: Gated | None = None
        """The pods whose entries may stay. None until the first call, while those of an earlier agent stay."""
        self._may_add = False
        self._reconciler = Reconciler(self._reconcile)

    @property
    def problems(self) -> tuple[Problem, ...]:
        return self._reconciler.problems

    async def is_present(self) -> bool:
        """Return whether an earlier agent has left entries in the kernel."""
        with suppress(OSError):
            return bool(await asyncio.to_thread(self._present))
        return False

    async def run(self) -> None:
        await self._reconciler.run()

    async def release(self, pods: Gated) -> None:
        """Remove the entries that these pods do not need."""
        pods = pods if self.is_enabled else {}
        if self._pods is None or not self._pods.items() <= pods.items():
            self._pods, self._may_add = pods, False
            await self._update()

    async def hold(self, pods: Gated) -> None:
        """Give these pods their entries."""
        if self.is_enabled and (pods != self._pods or not self._may_add):
            self._pods, self._may_add = pods, True
            await self._update()

    async def add_veth(self, ident: str) -> None:
        """Complete the entries of a pod that has just received its interface."""
        if ident in (self._pods or ()):
            await self._update()

    async def close(self) -> None:
        """Remove all entries if the next agent will not know them."""
        if _is_downgraded():
            with suppress(OSError):
                await asyncio.to_thread(self._apply, {}, may_add=False)

    async def _update(self) -> None:
        self._reconciler.wake()
        await self._reconciler.wait_attempted()

    async def _reconcile(self) -> Iterable[Problem]:
        self._reconciler.resync_s = RESYNC_S if self._pods else None
        try:
            await asyncio.to_thread(self._apply, self._pods or {}, may_add=self._may_add)
        except OSError as error:
            return (problem_of(codes.POLICY_GATE_FAILED, "updating the gate", error),)
        return ()

    def _apply(self, pods: Gated, *, may_add: bool) -> None:
        # Do not wait for `close`, which a crash would skip.
        if _is_downgraded():
            pods = {}
        indexes = {name: index for index, name in self._kernel.interface_names()} if pods else {}
        wanted = set[xfrm.Block]()
        for ident, pod in pods.items():
            if isinstance(pod, GatedPod):
                wanted.update(blocks(pod, veth_index=indexes.get(self._veth_of(ident))))
            else:
                wanted.update(pod.blocks())
        present = self._present()
        self._kernel.change_xfrm_blocks(add=wanted - present if may_add else (), remove=present - wanted)

    def _present(self) -> set[xfrm.Block]:
        return {block for block in self._kernel.xfrm_blocks() if block.opened_by == self._opened_by}


def _is_downgraded() -> bool:
    """Return whether the files of a release without the gate have replaced ours.

    While 0.7.0 is adjacent, a downgrade must remove the entries, because that release marks no packets and would leave
    all selected pods cut off. Then delete this function, `_FIRST_RELEASE`, `Gate.close` and
    tests/released/test_gate_downgrade.py.
    """
    installed = weavemesh.installed_version()
    return installed != weavemesh.__version__ and (release_of(installed) or _FIRST_RELEASE) < _FIRST_RELEASE


# While 0.7.0 is adjacent, the Debian package runs this module before a downgrade. Then delete this entry point.
if __name__ == "__main__":
    xfrm.remove_all()
