"""Finds the cluster's DNS servers, whose responses are trusted for policies with domain rules.

The trusted servers are the node-local DNS cache and the Services with port 53 in the system namespaces, which only
administrators can change. Pods with `dnsPolicy: Default` use the same resolvers as the agent's own pod, and
`weavemesh.policy.domains` finds those resolvers separately.
"""

import threading
import time
from collections.abc import Callable
from math import inf
from typing import Final

import msgspec

from weavemesh.base.host_port import DNS_PORT
from weavemesh.base.logs import Event, FailureLog
from weavemesh.base.problem import Problem
from weavemesh.kube.cluster_api import WATCH_S, Cluster, ClusterError, Forbidden, jittered, remedy_for, services_in
from weavemesh.kube.services import Service
from weavemesh.policy.codes import CLUSTER_DNS_UNKNOWN
from weavemesh.policy.domain_check import DNS_NAMESPACES
from weavemesh.policy.domains.node_dns_cache import cache_addresses

CHECK_S: Final = 5.0
"""How often to look for a node-local DNS cache. The cluster's DNS Services are looked up as often, until one is found.
"""
SERVICES_S: Final = WATCH_S
"""Interval between refreshes of the known DNS Services, which rarely change. A watch would have to be renewed just as
often, so polling causes no more requests.
"""


class Resolvers:
    """Tracks the addresses of the cluster's DNS resolvers. Call `run` in a dedicated thread."""

    def __init__(self, connected: Callable[[], Cluster], changed: Callable[[], None]) -> None:
        """Prepare to track the addresses of the cluster's DNS servers.

        `connected` returns the API server client or raises ClusterError. `changed` is called whenever the addresses
        change.
        """
        self._connected, self._changed = connected, changed
        self.needed = threading.Event()
        """Set while a policy has rules for domain names, which need the addresses of the cluster's DNS servers.

        Otherwise, those addresses only serve to show names in `weavemesh flows`, and are polled less often.
        """
        self.addresses: tuple[str, ...] | None = None
        """The addresses of the cluster's DNS servers, or None until the API server has responded. They are kept while
        the API server is unreachable.
        """
        self.failure: ClusterError | msgspec.DecodeError | None = None
        """The error from the last attempt to list the DNS Services, or None if it succeeded."""
        self._services: tuple[str, ...] | None = None
        self._failures = FailureLog(Event.CLUSTER_FAILED)

    def run(self) -> None:
        """Keep `addresses` up to date by polling for the cluster's DNS servers. Never returns."""
        services_at = -inf
        while True:
            before = self.addresses
            if (self.needed.is_set() and not self._services) or time.monotonic() >= services_at:
                services_at = time.monotonic() + SERVICES_S
                self._list_services()
            if self._services is not None:
                self.addresses = tuple(sorted({*self._services, *map(str, cache_addresses())}))
            if self.addresses != before:
                self._changed()
            if self.needed.is_set():
                time.sleep(jittered(CHECK_S))
            else:
                self.needed.wait(SERVICES_S)

    def problem(self) -> Problem | None:
        """Return a problem if the cluster's DNS servers cannot be found, or else None.

        Policy rules for domain names trust only the responses of known DNS servers.
        """
        if isinstance(self.failure, Forbidden):
            return CLUSTER_DNS_UNKNOWN(
                "rules with domains ignore the answers of the cluster's DNS Service, because the agents "
                "lack permission to list `services`",
                remedy="apply the whole manifest of this release, which grants it",
            )
        if self.failure is not None and self.addresses is None:
            return CLUSTER_DNS_UNKNOWN(
                f"changes of network policies wait until the API server lists its DNS Services: {self.failure}",
                remedy=remedy_for(self.failure),
            )
        if self.addresses == ():
            return CLUSTER_DNS_UNKNOWN(
                "no DNS server of the cluster is known, so rules with domains ignore its answers",
                remedy=f"give the cluster's DNS a Service with port {DNS_PORT} in the namespace {DNS_NAMESPACES[0]}",
            )
        return None

    def _list_services(self) -> None:
        try:
            listed = [item for name in DNS_NAMESPACES for item in self._connected().list(services_in(name)).items]
            services = [msgspec.json.decode(content, type=Service) for content in listed]
        except (ClusterError, msgspec.DecodeError) as error:
            if self.needed.is_set():
                self._failures.failed(f"the API server, the DNS Services: {error}")
            self.failure = error
            if isinstance(error, Forbidden):
                self._services = ()
            return
        self._failures.succeeded()
        self.failure = None
        self._services = tuple(
            address
            for service in services
            if any(offered.port == DNS_PORT for offered in service.spec.ports)
            for address in service.addresses
        )
