"""Releases the fixed addresses that no Docker container has in its settings any more."""

from weavemesh.base.reconciler import Reconciler
from weavemesh.containers.docker import decisions
from weavemesh.containers.docker.containers import Containers
from weavemesh.containers.pods.model import host_ifname
from weavemesh.containers.pods.service import PodService
from weavemesh.mesh.directory.service import Directory


def reservation_collector(containers: Containers, *, pods: PodService, directory: Directory) -> Reconciler:
    """Return a reconciler that ends a reservation once its container is removed or disconnected."""

    async def collect() -> None:
        for ident in filter(pods.addresses.is_reserved, pods.addresses.idents()):
            async with pods.lock.take(host_ifname(ident)):
                settle(ident)

    def settle(ident: str) -> None:
        address = pods.addresses.address_of(ident)
        # The container may have started while the lock was awaited.
        if address is None or not pods.addresses.is_reserved(ident):
            return
        decision = decisions.reservation(
            address.ipv4,
            running=containers.running.values(),
            stopped=containers.stopped.values(),
            is_current=containers.is_current,
        )
        if isinstance(decision, decisions.ReservedFor):
            pods.stopped[ident] = decision.container
        elif decision is decisions.Unclaimed.RELEASE:
            pods.stopped.pop(ident, None)
            pods.addresses.forget(ident)

    reconciler = Reconciler(collect)
    containers.changed.watch(reconciler.wake)
    directory.own_changed.watch(reconciler.wake)
    return reconciler
