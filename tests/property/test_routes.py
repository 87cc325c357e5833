"""For any local networks, a route gives way only to on-link networks, and fails closed."""

from ipaddress import ip_address, ip_network

from hypothesis import given
from hypothesis import strategies as st

from weavemesh.access.routes.decision import Facts, HostNetworks, HostRoute, decide
from weavemesh.base.types import without

BASES = (ip_address("172.20.0.0"), ip_address("fd20::"))
BITS = 6
"""All examples lie in a space of this many bits, so that each of its addresses can be tried."""


def addresses_in(base):
    return st.integers(0, 2**BITS - 1).map(lambda offset: base + offset)


def prefixes_in(base):
    def prefix(address, host_bits):
        return ip_network((address, base.max_prefixlen - host_bits), strict=False)

    return st.builds(prefix, addresses_in(base), st.integers(0, BITS))


@st.composite
def situations(draw):
    base = draw(st.sampled_from(BASES))
    addresses, prefixes = addresses_in(base), prefixes_in(base)
    routes = st.builds(
        HostRoute,
        prefixes,
        st.sampled_from(("lan0", "lan1")),
        router=st.none() | addresses,
        has_carrier=st.booleans(),
        containers=st.just(()),
        is_container_bridge=st.just(False),
        has_address=st.booleans(),
    ) | st.builds(
        HostRoute,
        prefixes,
        st.just("docker0"),
        router=st.none(),
        has_carrier=st.booleans(),
        containers=st.lists(addresses, max_size=2).map(tuple),
        is_container_bridge=st.just(True),
        has_address=st.just(True),
    )
    host = HostNetworks(
        tuple(draw(st.lists(routes, max_size=4))), draw(st.dictionaries(addresses, st.just("lan0"), max_size=1))
    )
    network = draw(prefixes)
    needed = tuple(address for address in draw(st.lists(addresses, max_size=2)) if address in network)
    facts = Facts(network=network, is_gateway=draw(st.booleans()), had_own_route=draw(st.booleans()), needed=needed)
    return facts, host


@given(situations())
def test_a_client_tunnels_each_address_unless_it_has_a_reason_to_keep_it(situation):
    facts, host = situation
    routed, network = decide(facts, host).routed, facts.network
    live = [route for route in host.routes if route.has_carrier or route.is_container_bridge]
    for address in network if routed.role == "client" else ():
        covering = [route for route in live if address in route.destination and route.is_on_link]
        is_kept = (
            any(route.destination.prefixlen >= network.prefixlen for route in covering)
            or any(
                address == route.router and route.interface == link.interface
                for route in host.routes
                for link in covering
            )
            or any(address in route.containers and route.destination.supernet_of(network) for route in live)
            or address in facts.needed
        )
        assert any(address in prefix for prefix in routed.prefixes) == (not is_kept)
        assert routed.leads_to(address) == (not is_kept and address not in host.addresses)


@given(situations())
def test_only_a_host_in_the_network_uses_its_own_routes_without_a_report(situation):
    facts, host = situation
    decision = decide(facts, host)
    role, network = decision.routed.role, facts.network
    assert (role == "gateway") == (facts.is_gateway and decision.outage is None)
    if role == "skipped" and not decision.collision:
        assert not without(network, (exception.prefix for exception in decision.routed.exceptions))
    if role == "inside":
        on_link = any(route.destination == network and route.is_on_link for route in host.paths(network))
        assert on_link or [*network] == [*host.addresses]


@given(
    st.sampled_from(BASES).flatmap(lambda base: st.tuples(prefixes_in(base), st.lists(prefixes_in(base), max_size=4)))
)
def test_the_rest_of_a_network_has_each_other_address_once(example):
    network, parts = example
    rest = sorted(address for piece in without(network, parts) for address in piece)
    assert rest == [address for address in network if not any(address in part for part in parts)]
