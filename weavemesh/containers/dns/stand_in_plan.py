"""Expresses the agent's rules for forwarding as the routes of the `stand_in`."""

from collections.abc import Iterable, Iterator

from weavemesh.base.host_port import DNS_PORT, split_address
from weavemesh.base.types import IPNetwork
from weavemesh.containers.dns.forwarder import ENGINE_SUFFIX
from weavemesh.containers.dns.resolvers import Resolvers
from weavemesh.containers.dns.service_names import ServiceNames
from weavemesh.containers.dns.signed import WILDCARD, SignedDns
from weavemesh.containers.dns.stand_in import Routes, Servers
from weavemesh.containers.dns.zone import is_common_tld


def common_routes(
    resolvers: Resolvers, *, signed: SignedDns, domain: str, hosts: Iterable[str], mesh: Iterable[IPNetwork]
) -> Routes:
    """Return the routes of all clients. `hosts` has the labels by which hosts are known, as in `web.host1`."""
    state = resolvers.current()
    outside = _servers(sorted(state.servers, key=lambda server: server != state.answering))
    # systemd-resolved would send a name below one of the mesh file's back to the stand-in.
    beyond_stub = outside if (servers := resolvers.behind_stub()) is None else _servers(servers)
    routes: dict[str, Servers | None] = {".": None if signed.is_unknown else outside, ENGINE_SUFFIX: []}
    routes |= {f".{name}": beyond_stub for name in signed.public_domains() if not signed.domain_of(name)}
    routes |= {
        f".{name}": _servers(listed)
        for name, listed in signed.resolvers.items()
        if not f".{name}".endswith(f".{domain}")
    }
    # A wildcard does not match its own domain, so that one name keeps the route that it has so far.
    routes |= {name: routes.get(f".{signed.domain_of(name) or name}") for name in signed.wildcard_domains()}
    routes |= dict.fromkeys(signed.spared, beyond_stub)
    on_hosts = (f"*.{host}" for host in hosts if not is_common_tld(host) and host not in signed.resolvers)
    reverse = (f".{zone}" for network in mesh for zone in _reverse_zones(network))
    return routes | dict.fromkeys(("*.", f".{domain}", *_defined(signed), *on_hosts, *reverse), None)


def container_routes(services: ServiceNames) -> dict[str, Routes]:
    """Return the routes of each container on this host, by its address."""
    routes: dict[str, Routes] = {}
    for address in services.local:
        own: dict[str, Servers | None] = dict.fromkeys(services.own_dotted_names(address))
        if services.has_own_resolvers(address):
            own["."] = []
        routes[str(address)] = own
    return routes


def _defined(signed: SignedDns) -> Iterator[str]:
    """Yield the patterns that withhold what `names` defines outside the mesh domain.

    The most specific route wins, so each route that lies within a wildcard has to be replaced as well.
    """
    domains = signed.public_domains()
    yield from (name for name in (*domains, *signed.spared) if signed.public_match(name))
    yield from (f".{name}" for name in domains if signed.public_match(WILDCARD + name))


def _servers(texts: Iterable[str]) -> Servers:
    return [(host, port or DNS_PORT) for host, port in map(split_address, texts)]


def _reverse_zones(network: IPNetwork) -> Iterator[str]:
    """Yield the reverse zones that together cover exactly this network."""
    bits = 8 if network.version == 4 else 4
    for part in network.subnets(prefixlen_diff=-network.prefixlen % bits):
        yield part[0].reverse_pointer.split(".", (part.max_prefixlen - part.prefixlen) // bits)[-1]
