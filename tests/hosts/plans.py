"""Makes all plans that depend on a host's networks, as text. As a program, it prints a recording of this host."""

import sys
import time
from ipaddress import ip_address, ip_network
from pathlib import Path

import yaml

from tests.golden.ip_text import route_lines, rule_lines
from tests.hosts.model import DEFAULT_RANGE
from tests.unit.weavemesh.fake_kernel import dumps_of_this_host
from weavemesh.access.overlap.plan import Needs, plan
from weavemesh.access.overlap.surroundings import surroundings_in
from weavemesh.access.routes import host_routes
from weavemesh.access.routes.decision import Facts, decide
from weavemesh.base.public_networks import NOT_PUBLIC
from weavemesh.linux import host
from weavemesh.linux.firewalls.transit import transit_in
from weavemesh.linux.host_view import HostViewer, NetworkReader
from weavemesh.linux.internet import non_public_networks
from weavemesh.linux.original_settings import Enabled

RECORDED = Path(__file__).with_name("recorded")
CNI_GATEWAY = ip_address("10.39.0.1")
_TUNNEL, _RANGES, _GATEWAYS = "wm0", (DEFAULT_RANGE,), (CNI_GATEWAY.packed,)
_OFFICE = ip_network("172.20.0.0/24")
_NEARBY = "10.1.0.0/16", "10.88.0.0/24", "172.17.0.0/24", "192.168.0.0/16", "fd07::/48"
_ROUTED = _OFFICE, *map(ip_network, _NEARBY)
"""The networks that the mesh routes. Many hosts have a network in or around one of them."""


def plans(kernel):
    """Each reader gets only the routes that the agent asks for on its behalf."""
    viewer = HostViewer(_TUNNEL, kernel=kernel)
    view, own = viewer.read("default"), host_routes.read(viewer, _ROUTED)
    addresses, names = host.host_addresses(view), view.names()

    def around(routes):
        return surroundings_in(viewer.read(routes), ranges=_RANGES, gateways=_GATEWAYS)

    return {
        "advertised": _words(addresses),
        "on LANs": _words(host.lan_addresses(viewer.read("none"), addresses)),
        "MTU": host.underlay_mtu(view),
        "CNI bridges": _words(sorted(view.cni_bridges(_RANGES, gateways=_GATEWAYS).values())),
        "not the internet": _words(non_public_networks(viewer.read(()))[len(NOT_PUBLIC) :]),
        "transit": _transit(transit_in(view, _enabled(names), tunnel=_TUNNEL, mesh=_RANGES)),
        "first start": _first_start(around("all")),
        "routes": _decisions(own),
        "overlap": _overlap(around((*_RANGES, _OFFICE)), own, names),
    }


def _first_start(around):
    return {
        "addresses": _words(f"{address}%{name}" for address, name in around.addresses.items()),
        "routes": [around.describe(route) for route in around.routes if not route.destination.is_link_local],
        "routers": _words(around.routers),
        "bridges": _words(f"{address}%{name}" for name, address in around.bridges.items()),
    }


def _decisions(own):
    """Return how the host handles each routed network as a client and as a gateway, with the exits that it stores."""
    return {
        str(network): [
            *(_text(decide(Facts(network=network, is_gateway=is_gateway), own)) for is_gateway in (False, True)),
            _text(own.exits(network)),
        ]
        for network in _ROUTED
        if network == _OFFICE or own.touches(network)
    }


def _overlap(around, own, names):
    routed = (decide(Facts(network=_OFFICE), own).routed,)
    planned = plan(Needs(ranges=_RANGES, routed=routed, ssh_ports=(22,)), around)
    return {
        "bypass": _text(planned.bypass),
        "rules": [line.expandtabs(1) for line in rule_lines(planned.rules)],
        "routes": route_lines(planned.routes, interfaces=names),
        "overlapping": [around.describe(route) for route in planned.overlapping],
        "shadowed": _words(planned.shadowed),
        "colliding": {str(address): what for address, what in planned.colliding.items()},
    }


def _enabled(names):
    """The agent has enabled forwarding for IPv4 when the host had only eth0, and for IPv6 just now."""
    first = {index: name for index, name in names.items() if name in ("lo", "eth0")}
    return {4: Enabled(first, frozenset(), None), 6: Enabled(names, frozenset(), None)}


def _transit(rules):
    closed = {f"closed for IPv{version}": family.closed for version, family in rules.families.items()}
    sets = {**closed, "bridges": rules.bridges}
    return {title: _words(sorted(names)) for title, names in sets.items()}


def _words(values):
    return " ".join(map(str, values))


def _text(value):
    """Return a value like its `repr`, but without empty fields and the names of types."""
    if hasattr(value, "__struct_fields__"):
        fields = ((name, getattr(value, name)) for name in value.__struct_fields__)
        return f"({_words(f'{name}={_text(field)}' for name, field in fields if field)})"
    return f"[{_words(map(_text, value))}]" if isinstance(value, tuple) else str(value)


def _recording():
    """Return the dumps and the plans, once the host has stopped changing."""
    while True:
        before = dumps_of_this_host()
        time.sleep(2)
        planned = plans(NetworkReader())
        if dumps_of_this_host() == before:
            return {**before, "plans": planned}


if __name__ == "__main__":
    yaml.safe_dump(_recording(), sys.stdout, sort_keys=False, width=90)
