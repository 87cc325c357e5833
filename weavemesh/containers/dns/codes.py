"""Problem codes for DNS."""

from weavemesh.base.problem import Code

DNS_PORT_TAKEN = Code(
    name="dns-port-taken",
    meaning="The DNS server of the agent cannot listen, so containers find no names. Usually another name server "
    "listens at all addresses, and the kernel cannot share port 53.",
    cause="The message names the process if the agent can see it. `ss -lnptu sport = :53` shows it, too.",
    remedy="Let that process listen only at its own addresses, or start the agent with `--no-dns`.",
)
NO_RESOLVER = Code(
    name="no-resolver",
    meaning="Containers find no names outside the mesh, because /etc/resolv.conf names no resolver that the agent can "
    "ask.",
    cause="The file is missing or unreadable, has no line `nameserver`, or names only the agent itself.",
    remedy="Add a line `nameserver ADDRESS` with a resolver of your network, or start the program that writes it.",
)
RESOLVER_SILENT = Code(
    name="resolver-silent",
    meaning="Containers find no names outside the mesh, because the resolvers of this host do not answer.",
    cause="`dig @ADDRESS example.com` on this host asks the resolver that the message names.",
    remedy="Check that the resolver works and that no firewall blocks port 53, or name another one in "
    "/etc/resolv.conf.",
)
RESOLVER_LOOP = Code(
    name="resolver-loop",
    meaning="Containers find no names outside the mesh, because the resolver of this host passes their queries back "
    "to the agent.",
    cause="A resolver such as dnsmasq or systemd-resolved has the agent as its server for all names.",
    remedy="Give it a resolver of your network, and let it ask the agent only about the domain of the mesh.",
)
RESOLVECTL_FAILED = Code(
    name="resolvectl-failed",
    meaning="The agent cannot tell systemd-resolved about the domain of the mesh. Programs of this host find no names "
    "of the mesh; containers do.",
    cause="The message has the output of `resolvectl`.",
    remedy="Check that `resolvectl status` works as root, which needs D-Bus.",
)
DOMAIN_SERVER_SILENT = Code(
    name="domain-server-silent",
    meaning="A server that the mesh file names under `resolvers` does not answer this host. Its domain resolves only "
    "through the domain's other servers. All other names are not affected.",
    cause="`dig @ADDRESS NAME` on this host asks that server, and `weavemesh why ADDRESS` explains the path to it.",
    remedy="Start the server, add a route to it, and let it serve the address of its gateway. It must not pass the "
    "domain's queries back to the mesh.",
)
DNS_OVERLOAD = Code(
    name="dns-overload",
    meaning="This host's DNS server has reached a limit, and drops queries of the client that has the most.",
    cause="A client floods it, many queries wait for a silent resolver, or the agent is short of CPU time. "
    "`weavemesh status --details` counts the dropped queries.",
    remedy="Make that client send fewer queries at once, or cache the answers. The problem ends after 30 s.",
)
