"""Lets a test tell a real agent what it would read from the API server of Kubernetes.

Only an agent that `tests.toolkit.node_agent` has started has these requests. While 0.7.0 is adjacent, their paths and
fields must stay, because an agent of that release answers them itself.
"""

from collections.abc import Mapping

import msgspec
from msgspec import Struct

from weavemesh.base.request import Changed, Request
from weavemesh.base.service import Service
from weavemesh.mesh.directory.model import PodDetails
from weavemesh.mesh.directory.nodes import ClusterNodes
from weavemesh.policy.sources import Source


class PodsRequest(Struct):
    pods: tuple[PodDetails, ...]


class ClusterPoliciesRequest(Struct):
    objects: tuple[msgspec.Raw, ...]
    namespaces: Mapping[str, Mapping[str, str]]
    resolvers: tuple[str, ...] = ()


SET_PODS = Request("POST", "/v1/pods", PodsRequest, Changed)
SET_NODES = Request("POST", "/v1/kubelets/nodes", ClusterNodes, Changed)
SET_CLUSTER_POLICIES = Request("POST", "/v1/policies/kubernetes", ClusterPoliciesRequest, Changed, timeout_s=30.0)


class ToldCluster(Service):
    """Takes the place of the node's controller, and calls the same services."""

    def __init__(self, agent):
        self._agent = agent

    def answers(self):
        return {SET_PODS: self._set_pods, SET_NODES: self._set_nodes, SET_CLUSTER_POLICIES: self._set_policies}

    async def _set_pods(self, request):
        await self._agent.directory.set_pods(request.pods)
        return Changed()

    async def _set_nodes(self, request):
        self._agent.nodes.set_nodes(request)
        return Changed()

    async def _set_policies(self, request):
        source = Source(request.objects, request.namespaces, resolvers=request.resolvers)
        await self._agent.policy.set_cluster_policies(source)
        return Changed()
