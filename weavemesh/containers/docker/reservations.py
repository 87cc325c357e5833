"""Releases the fixed addresses that no Docker container has in its settings any more."""

from weavemesh.base.reconciler import Reconciler
from weavemesh.containers.docker.containers import Containers
from weavemesh.containers.pods.model import host_ifname
from weavemesh.containers.pods.service import PodService
from weavemesh.mesh.directory.service import Directory


def reservation_collector(containers: Containers, *, pods: PodService, directory: Directory) -> Reconciler:
    """Return a reconciler that ends a reservation once its container is removed or disconnected."""

    async def collect() -> None:
        for ident in filter(pods.addresses.is_reserved, pods.addresses.idents()):
            async with pods.lock.take(host_ifname(ident)):
                address = pods.addresses.address_of(ident)
                if address is None or not containers.is_current or not pods.addresses.is_reserved(ident):
                    continue
                known = (containers.running | containers.stopped).values()
                if names := [container.name for container in known if str(address.ipv4) in container.fixed_addresses]:
                    pods.stopped[ident] = names[0]
                else:
                    pods.stopped.pop(ident, None)
                    pods.addresses.forget(ident)

    reconciler = Reconciler(collect)
    containers.changed.watch(reconciler.wake)
    directory.own_changed.watch(reconciler.wake)
    return reconciler
