"""Detects ClusterNetworkPolicies that the API server serves only in a version that this release cannot read.

Such a cluster answers a request for the supported version with the same 404 as a cluster that lacks the
CustomResourceDefinition.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from weavemesh.base.problem import Problem
from weavemesh.kube import cluster_api
from weavemesh.kube.cluster_api import POLICY_GROUP, POLICY_VERSION, Cluster, ClusterError, Missing, jittered
from weavemesh.kube.informer import Informer
from weavemesh.policy.codes import POLICY_VERSION_UNSUPPORTED

CHECK_S: Final = 30.0
"""How often to ask the API server which versions of ClusterNetworkPolicy it serves. No request is sent while it serves
the version that this release reads.
"""


class PolicyVersions:
    """Checks which versions of the ClusterNetworkPolicy API are served. Call `run` in a dedicated thread."""

    def __init__(
        self, connected: Callable[[], Cluster], changed: Callable[[], None], *, informer: Informer[bytes]
    ) -> None:
        """`connected` returns the API server client or raises ClusterError. `changed` is called when `problem` changes.

        `informer` is the informer that watches the policies in the supported version.
        """
        self._connected, self._changed, self._informer = connected, changed, informer
        self.problem: Problem | None = None

    def run(self) -> None:
        """Periodically look for ClusterNetworkPolicies in an API version that this release cannot read. Never returns.

        If a request fails, the last result is kept, because the informers report the failure.
        """
        while True:
            with suppress(ClusterError):
                problem = _unread_policies(self._connected()) if self._informer.is_missing else None
                if problem != self.problem:
                    self.problem = problem
                    self._changed()
            time.sleep(jittered(CHECK_S))


def _unread_policies(cluster: Cluster) -> Problem | None:
    """Return a problem if the cluster has policies in an unsupported version.

    Raises ClusterError if a request fails.
    """
    for version in cluster.versions(POLICY_GROUP):
        # Ignore a 404, because a version of the API group may contain only other kinds, such as AdminNetworkPolicy.
        with suppress(Missing):
            if version != POLICY_VERSION and cluster.list(cluster_api.cluster_network_policies(version)).items:
                return POLICY_VERSION_UNSUPPORTED(
                    f"ClusterNetworkPolicies are not enforced, because the cluster serves them as {version}, and this "
                    f"release reads only {POLICY_VERSION}",
                    remedy=f"install a CustomResourceDefinition that also serves {POLICY_VERSION}, or upgrade "
                    f"weavemesh to a release that reads {version}",
                )
    return None
