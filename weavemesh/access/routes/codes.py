"""Problem codes for routes to the networks behind hosts."""

from weavemesh.base import node_remedies as node
from weavemesh.base.problem import Code
from weavemesh.mesh.control.codes import LEASE_EXPIRED

GATEWAY_WITHDRAWN = Code(
    name="gateway-withdrawn",
    severity="fault",
    meaning="This gateway has lost its link or route to the network. Clients, including its own containers, use "
    "another gateway.",
    cause="Check `ip route` and `ip link`. A gateway that had a specific route to the network never falls back to its "
    "default route.",
    remedy="Restore the link or route. To use the default route instead, remove and re-add the mesh route.",
)
NO_GATEWAY = Code(
    name="no-gateway",
    severity="fault",
    meaning="A route has no usable gateway, so its packets are dropped.",
    cause="`weavemesh route list` gives the reason for each gateway. Gateways need the route too.",
    remedy="Start a gateway, repair its link to the network, or give it the route with `weavemesh apply`.",
    node_note=node.MESH_FILE,
    follows=(GATEWAY_WITHDRAWN, LEASE_EXPIRED),
)
ROUTE_UNSAFE = Code(
    name="route-unsafe",
    severity="open",
    meaning="A route excludes addresses that this host depends on. Their packets follow the host's own routes, "
    "unencrypted. `weavemesh route add` refuses such routes.",
    cause="When the route was added, its network contained a resolver, the API server, another host, or your ssh "
    "client.",
    remedy="Route smaller networks that exclude this address. If the host no longer needs it, remove and re-add the "
    "route.",
)
ROUTE_OVERLAP = Code(
    name="route-overlap",
    severity="fault",
    meaning="A local network overlaps a route, so part of one of them is unreachable.",
    cause="Docker allocates a network per Compose project, from 172.17.0.0/16 upwards. A bridge's name contains its "
    "ID from `docker network ls`.",
    remedy="Renumber the local network. For Docker, set `default-address-pools` in daemon.json.",
)
ROUTE_SHADOWED = Code(
    name="route-shadowed",
    severity="fault",
    meaning="A local route overlaps a different route in the mesh file, which overrides it.",
    cause="The local route comes from `weavemesh route add`, `--route` or the host's invitation.",
    remedy="Remove the local route, or change the mesh file.",
    node_note=node.option("route"),
)
