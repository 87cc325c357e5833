"""Problem codes for DNS."""

from weavemesh.base import node_remedies as node
from weavemesh.base.problem import Code
from weavemesh.mesh.control.codes import LEASE_EXPIRED

DNS_PORT_TAKEN = Code(
    name="dns-port-taken",
    severity="fault",
    meaning="The agent's DNS server cannot listen, so containers cannot resolve names. Usually another DNS server "
    "listens on all addresses, and the kernel cannot share port 53.",
    cause="See `ss -lnptu sport = :53`.",
    remedy="Bind that process to its own addresses, or run `weavemesh set --no-dns` and restart the agent.",
    node_remedy=f"bind that process to its own addresses, or turn the mesh's DNS server off; {node.option('no-dns')}",
)
NO_RESOLVER = Code(
    name="no-resolver",
    severity="fault",
    meaning="Containers cannot resolve external names, because /etc/resolv.conf lists no usable resolver.",
    cause="The file is missing or unreadable, has no `nameserver` line, or lists only the agent.",
    remedy="Add `nameserver ADDRESS` for your network's resolver, or start the program that writes the file.",
)
RESOLVER_SILENT = Code(
    name="resolver-silent",
    severity="fault",
    meaning="Containers cannot resolve external names, because this host's resolvers do not respond.",
    cause="Test the reported resolver from this host with `dig @ADDRESS example.com`.",
    remedy="Fix the resolver, unblock port 53, or list another resolver in /etc/resolv.conf.",
)
RESOLVER_LOOP = Code(
    name="resolver-loop",
    severity="fault",
    meaning="Containers cannot resolve external names, because this host's resolver forwards their queries back to the "
    "agent.",
    cause="A resolver such as dnsmasq or systemd-resolved uses the agent for all names.",
    remedy="Forward only the mesh's domain to the agent, and everything else to your network's resolver.",
)
RESOLVECTL_FAILED = Code(
    name="resolvectl-failed",
    severity="fault",
    meaning="The agent cannot register the mesh's domain with systemd-resolved. Mesh names resolve in containers, but "
    "not on the host.",
    cause="The message includes the output of `resolvectl`.",
    remedy="Check that `resolvectl status` works as root, which needs D-Bus.",
)
DOMAIN_SERVER_SILENT = Code(
    name="domain-server-silent",
    severity="fault",
    meaning="A server in the mesh file's `resolvers` does not respond to this host. Its domain resolves only through "
    "the remaining servers. Other domains are unaffected.",
    cause="Test the server with `dig @ADDRESS NAME`, and the path with `weavemesh why ADDRESS`.",
    remedy="Start the server, add a route to it, and allow queries from its gateway. It must not forward the domain "
    "back to the mesh.",
    follows=(LEASE_EXPIRED,),
)
DNS_OVERLOAD = Code(
    name="dns-overload",
    severity="fault",
    meaning="This host's DNS server has reached a limit, and drops its busiest client's queries.",
    cause="A client floods it, many queries wait for a silent resolver, or the agent is short of CPU time. `weavemesh "
    "status --details` counts the dropped queries.",
    remedy="Reduce that client's concurrent queries, or cache responses. The problem clears after 30 s.",
)
