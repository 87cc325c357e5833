"""Collects what the plan of this host's tunnels depends on.

`weavemesh.tunnel.plan` makes the plan, and `weavemesh.tunnel.reconciler` applies it.
"""

from weavemesh.config.agent_config import AgentConfig
from weavemesh.connectivity.path_mtu import PathMtus
from weavemesh.control.address_pool import AddressPool
from weavemesh.credentials.identity import Identity
from weavemesh.peers.peer import ProbeName
from weavemesh.peers.table import PeerTable
from weavemesh.tunnel.plan import PlanInput, Tunnels, plan
from weavemesh.tunnel.state import DesiredState


class TunnelPlanner:
    """Makes a new plan on request."""

    def __init__(
        self, config: AgentConfig, identity: Identity, peers: PeerTable, pool: AddressPool, mtus: PathMtus
    ) -> None:
        self._config, self._identity = config, identity
        self._peers, self._pool, self._mtus = peers, pool, mtus
        self._tunnels: Tunnels = {}

    def plan(self) -> DesiredState | None:
        """The desired state of the kernel. None before this host has an address, empty after it has left the mesh."""
        table = self._peers
        if table.own_address is None and not table.has_left:
            return None
        peers = () if table.has_left else table.planned()
        known = PlanInput(
            interface=self._config.interface,
            mtu=self._mtus.device_mtu,
            listen_port=self._config.port,
            name=self._identity.name,
            private_key=self._identity.wireguard_key,
            public_key=self._identity.wireguard_public_key,
            address=None if table.has_left else table.own_address,
            universe=self._config.ipalloc_range,
            ula_prefix=self._pool.ula,
            ranges=table.ranges,
            peers=peers,
            mtus={peer.name: self._mtus.mtu(ProbeName(peer.name), table.owned(peer.name)) for peer in peers},
            unproven={peer.name for peer in peers} - table.lineages.answered,
        )
        return plan(known, self._tunnels)
