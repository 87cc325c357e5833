"""Publishes the host ports that have not come with a pod's ADD, on a node without `portmap`.

A runtime sends them only when the pod starts, and only to a plugin that has declared the capability by then. So they
are taken from the pod's spec if it has started under an earlier release or with `portmap`, or if the state was lost.
The rules of a former `portmap` go, because no DEL would remove them, and they would lead to an address's next user.
"""

import asyncio
from collections.abc import Iterable

from weavemesh.base.problem import Problem
from weavemesh.base.reconciler import Reconciler
from weavemesh.containers.cni.installation import NAME
from weavemesh.containers.pods import portmap_rules
from weavemesh.kube.cluster_watch import ClusterWatch
from weavemesh.kube.pod import WatchedPod
from weavemesh.linux import codes
from weavemesh.linux.failures import FAILURES, problem_of
from weavemesh.linux.host_kernel import HostKernel
from weavemesh.mesh.directory.model import Description, Entry
from weavemesh.mesh.directory.service import Directory


class RunningHostPorts:
    """Gives the entries of running pods the host ports of their specs."""

    def __init__(self, *, watch: ClusterWatch, directory: Directory, kernel: HostKernel) -> None:
        self._watch, self._directory, self._kernel = watch, directory, kernel
        self._has_removed_rules = False
        self._reconciler = Reconciler(self._reconcile)
        watch.changed.watch(self._reconciler.wake)
        directory.own_changed.watch(self._reconciler.wake)
        self._reconciler.wake()

    async def run(self) -> None:
        await self._reconciler.run()

    @property
    def problems(self) -> Iterable[Problem]:
        return self._reconciler.problems

    async def _reconcile(self) -> Iterable[Problem]:
        self._publish()
        if self._watch.pods.objects is not None and not self._has_removed_rules:
            try:
                await asyncio.to_thread(portmap_rules.remove_all, self._kernel)
            except FAILURES as error:
                return (problem_of(codes.FIREWALL_UNREADABLE, "removing the rules of the former portmap", error),)
            self._has_removed_rules = True
        return ()

    def _publish(self) -> None:
        # Host ports lead to the pod's own address, which is not ours if the mesh is only one of its further networks.
        pods = {address: pod for pod in self._watch.pods.objects or () for address in pod.host_port_targets}
        for ident, entry in tuple(self._directory.pods().items()):
            pod = pods.get(str(entry.address))
            if pod is not None and ident.startswith(f"{NAME}/") and _lacks_ports_of(entry, pod):
                self._directory.set_description(ident, Description(ident.split("/")[1], published=pod.host_ports))


def _lacks_ports_of(entry: Entry, pod: WatchedPod) -> bool:
    """The address alone does not identify the pod, because its status keeps an address that it has released."""
    is_same = (entry.namespace, entry.name) == (pod.details.namespace, pod.details.name)
    return is_same and entry.uid in ("", pod.details.uid) and not (entry.description and entry.description.published)
