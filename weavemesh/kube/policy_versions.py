"""Finds ClusterNetworkPolicies that the API server offers only in a version that this release cannot read.

To a request for the supported version, such a cluster gives the same 404 as one without the CustomResourceDefinition.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from weavemesh.base.problem import Problem
from weavemesh.kube import cluster_api
from weavemesh.kube.cluster_api import POLICY_GROUP, POLICY_VERSION, Cluster, ClusterError, Missing
from weavemesh.kube.informer import Informer
from weavemesh.policy.codes import POLICY_VERSION_UNSUPPORTED

CHECK_S: Final = 30.0
"""Interval between two checks. A check sends requests only while the supported version is missing."""


class PolicyVersions:
    """Checks the versions of the policies' API group in a thread."""

    def __init__(
        self, connected: Callable[[], Cluster], changed: Callable[[], None], *, informer: Informer[bytes]
    ) -> None:
        """`connected` returns the API server, or raises ClusterError. `changed` is called when `problem` changes.

        `informer` follows the policies in the supported version.
        """
        self._connected, self._changed, self._informer = connected, changed, informer
        self.problem: Problem | None = None

    def run(self) -> None:
        """Check for ever. While the API server fails, the last result stays, and the informers report the failure."""
        while True:
            with suppress(ClusterError):
                problem = _unread_policies(self._connected()) if self._informer.is_missing else None
                if problem != self.problem:
                    self.problem = problem
                    self._changed()
            time.sleep(CHECK_S)


def _unread_policies(cluster: Cluster) -> Problem | None:
    """Return a problem if the cluster has policies in an unsupported version. Raises ClusterError."""
    for version in cluster.versions(POLICY_GROUP):
        # Other kinds of the group, such as AdminNetworkPolicy, have versions of their own.
        with suppress(Missing):
            if version != POLICY_VERSION and cluster.list(cluster_api.cluster_network_policies(version)).items:
                return POLICY_VERSION_UNSUPPORTED(
                    f"ClusterNetworkPolicies are not enforced, because the cluster serves them as {version}, and this "
                    f"release reads only {POLICY_VERSION}",
                    remedy=f"install a CustomResourceDefinition that also serves {POLICY_VERSION}, or upgrade "
                    f"weavemesh to a release that reads {version}",
                )
    return None
