"""The kinds of problems with control links, membership and the address ring."""

from weavemesh.base.problem import Code

HAS_LEFT = Code(
    name="has-left",
    meaning="This host has left the mesh or was removed from it. Other hosts have its addresses, so it has no tunnels.",
    cause="Somebody ran `weavemesh down --leave` here, or `weavemesh rmpeer` on another host.",
    remedy="Run `weavemesh reset`, and then `weavemesh up HOST` to join as a new peer.",
)
LEFT = HAS_LEFT(
    "this peer has left the mesh, and others have its addresses",
    remedy="run `weavemesh reset` on this host, and then `weavemesh up HOST` to join as a new peer",
)
