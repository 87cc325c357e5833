"""Finds the API version in which the cluster serves ClusterNetworkPolicies, and reports their predecessors.

A request for a version that is not served gets the same 404 as in a cluster without the CustomResourceDefinition (CRD).
Taking that for "no policies" would open all pods. So they are read in the version that is served, and the parser closes
what it does not understand. AdminNetworkPolicies and BaselineAdminNetworkPolicies are not enforced.
"""

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Final

from weavemesh.base.formatting import abridged
from weavemesh.base.problem import Problem
from weavemesh.kube import cluster_api
from weavemesh.kube.cluster_api import (
    POLICY_GROUP,
    POLICY_VERSION,
    Cluster,
    ClusterError,
    Forbidden,
    Missing,
    Resource,
    jittered,
)
from weavemesh.kube.informer import Informer
from weavemesh.kube.objects import meta_of
from weavemesh.policy.codes import ADMIN_POLICY_IGNORED, POLICY_VERSION_UNSUPPORTED

CHECK_S: Final = 30.0
"""How often to ask the API server which versions of the policy API group it serves. In a cluster without the group's
CRDs, this is the only request.
"""
NAMED_MAX: Final = 5
"""Maximum number of ignored policies that a problem names."""


class PolicyVersions:
    """Checks which kinds and versions of the policy API group are in use. Call `run` in a dedicated thread."""

    def __init__(self, connected: Callable[[], Cluster], *, informer: Informer[bytes]) -> None:
        """`connected` returns the API server client or raises ClusterError. `informer` watches the
        ClusterNetworkPolicies.
        """
        self._connected, self._informer = connected, informer
        self.problems: tuple[Problem, ...] = ()
        self._versions: tuple[str, ...] = ()
        informer.locate = self._locate

    def _locate(self, cluster: Cluster) -> Resource | None:
        """Return the ClusterNetworkPolicies in a version that is served. Raises ClusterError if a request fails."""
        # Ask again before the informer first concludes that there are no policies, or forgets some.
        if self._informer.objects != ():
            self._versions = cluster.versions(POLICY_GROUP)
        for version in sorted(self._versions, key=lambda version: version != POLICY_VERSION):
            resource = cluster_api.cluster_network_policies(version)
            # A version of the API group may contain only other kinds.
            with suppress(Missing):
                if version != cluster_api.ADMIN_POLICY_VERSION and resource != self._informer.resource:
                    cluster.list(resource, not_older_than="0")
                    return resource
        return None

    def run(self) -> None:
        """Periodically look for policies that this release cannot read. Never returns.

        If a request fails, the last result is kept, because the informers report the failure.
        """
        while True:
            with suppress(ClusterError):
                self.problems = self._check(self._connected())
            time.sleep(jittered(CHECK_S))

    def _check(self, cluster: Cluster) -> tuple[Problem, ...]:
        self._versions = versions = cluster.versions(POLICY_GROUP)
        has_moved = self._informer.resource != cluster_api.CLUSTER_NETWORK_POLICIES and POLICY_VERSION not in versions
        problems = [_other_version() if has_moved and self._informer.objects else None]
        if cluster_api.ADMIN_POLICY_VERSION in versions:
            try:
                problems.append(_admin_policies(cluster))
            except Forbidden as error:
                problems.append(cluster_api.permission_missing("look for AdminNetworkPolicies", error))
        return tuple(filter(None, problems))


def _admin_policies(cluster: Cluster) -> Problem | None:
    """Return a problem if the cluster has policies of the kinds that ClusterNetworkPolicy has replaced.

    Raises ClusterError if a request fails.
    """
    names: list[str] = []
    for kind, resource in cluster_api.ADMIN_POLICIES.items():
        # Each kind has a CRD of its own. The version 0 lets the API server respond from its cache.
        with suppress(Missing):
            names += sorted(f"{kind}/{meta_of(item).name}" for item in cluster.list(resource, not_older_than="0").items)
    if not names:
        return None
    return ADMIN_POLICY_IGNORED(
        f"policies of a kind that weavemesh does not enforce deny nothing: {abridged(names, at_most=NAMED_MAX)}",
        remedy="rewrite each as a ClusterNetworkPolicy (docs/guides/network-policy.md), and then delete it",
    )


def _other_version() -> Problem:
    return POLICY_VERSION_UNSUPPORTED(
        f"the cluster does not serve ClusterNetworkPolicies as {POLICY_VERSION}, so this release reads another version "
        "as if it were that one",
        remedy=f"install a CustomResourceDefinition that also serves {POLICY_VERSION}, or upgrade weavemesh",
    )
