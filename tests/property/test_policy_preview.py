"""What `apply` says that a change opens and closes is what the evaluator says, for each pair of ends and each port."""

from functools import cache
from ipaddress import ip_address, ip_network
from itertools import product
from random import Random

from tests.toolkit.simulator import each_seed
from weavemesh.base.public_networks import NOT_PUBLIC
from weavemesh.mesh.directory.model import DEVICE_LABEL, INTERNET_LABEL, Description, Entry, NamedPort
from weavemesh.policy.endpoint import Endpoint
from weavemesh.policy.evaluation import evaluate
from weavemesh.policy.formats.read import read
from weavemesh.policy.model import Policies
from weavemesh.policy.preview.changes import Changes
from weavemesh.policy.preview.comparison import Comparison
from weavemesh.policy.preview.groups import Groups, Host
from weavemesh.policy.preview.requests import Member
from weavemesh.policy.twins import policy_with_twins

MESH = (ip_network("10.32.0.0/12"), ip_network("fd32::10.32.0.0/108"))
ROUTE = ip_network("172.20.0.0/16")
HOSTS = {"n1": "1" * 16, "n2": "2" * 16, "n3": "3" * 16}
SELECTORS = ["any", "app=a", "app=b", "app in (a, c)", "app!=a", "app=b,tier=x", "tier", "!tier", DEVICE_LABEL]
PEERS = [
    *SELECTORS,
    *("host:n1", "host:*", {"namespace": "shop"}, "10.32.0.0/24", "10.32.1.2", "fd32::10.32.0.0/126", "0.0.0.0/0"),
    *("198.51.100.0/24", "2001:db8::/32", "172.20.1.0/24", ["any", "!10.32.0.0/30", "!198.51.100.7"]),
]
DOMAINS = ["domain:a.example.com", "domain:*.example.com"]
PORTS = [None, None, "tcp/80", "tcp/80-90", ["tcp/85", "udp/53"], "udp", "sctp/9"]
PROBES = [("tcp", 79), ("tcp", 80), ("tcp", 85), ("tcp", 91), ("udp", 53), ("udp", 80), ("sctp", 9), ("gre", None)]
OUTSIDE = ["203.0.113.1", "198.51.100.1", "198.51.100.7", "192.168.0.1", "172.20.0.1", "172.20.1.1", "2001:db8::1"]
OUTSIDE += ["2600::1", "fd99::1"]


def short_form(rng, name, *, is_local):
    def rules(field, peers):
        def rule():
            items = [
                peer
                for item in rng.sample(peers, rng.randint(1, 2))
                for peer in (item if isinstance(item, list) else [item])
            ]
            return {field: items} | ({"ports": ports} if (ports := rng.choice(PORTS)) else {})

        return [rule() for _ in range(rng.randint(0, 2))] or "none"

    peers = [peer for peer in PEERS if not (is_local and str(peer).startswith("host:"))]
    if not is_local and rng.random() < 0.2:
        policy = {"for": rng.choice(["host:*", "host:n2"]), "in": rules("from", peers)}
    else:
        both = {"in": rules("from", peers), "out": rules("to", peers + DOMAINS)}
        policy = {"for": rng.choice(SELECTORS)} | {key: both[key] for key in rng.sample([*both], rng.randint(1, 2))}
    return {"policies": {name: policy}} | ({} if is_local else {"hosts": HOSTS})


def ordered(rng, name):
    def pods():
        return {"pods": {"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": rng.choice("ab")}}}}

    def rule(field):
        port = rng.choice([{"tcp": {"destinationPort": {"number": 80}}}, {"destinationNamedPort": "web"}, None])
        rule = {"action": rng.choice(["Accept", "Deny", "Pass"]), field: [pods()]}
        return rule | ({"protocols": [port]} if port else {})

    spec = {"tier": rng.choice(["Admin", "Baseline"]), "priority": rng.randint(1, 3), "subject": pods()}
    spec |= {"ingress": [rule("from"), rule("from")], "egress": [rule("to"), rule("to")]}
    return {"kind": "ClusterNetworkPolicy", "metadata": {"name": name}, "spec": spec}


def policy(rng, name, *, is_local=False):
    document = ordered(rng, name) if rng.random() < 0.2 else short_form(rng, name, is_local=is_local)
    return policy_with_twins(read(document, is_local=True, is_mesh_file=not is_local)[0], MESH)


def host(rng, number, name):
    def labels():
        return rng.choice([{}, *({"app": app} for app in "aabc")]) | rng.choice([{}, {}, {"tier": rng.choice("xy")}])

    base, is_node = int(MESH[0][256 * number]), number == 2 and rng.random() < 0.5
    members = [Member(base + 1, name, "host")]
    for index in range(2, rng.randint(3, 5)):
        own, label_sets = labels() | {"id": f"{number}{index}"}, ()
        if is_node:
            ports = (NamedPort("web", "TCP", rng.choice([80, 85])),)
            members.append(Member(base + index, f"pod{index}", "pod", "shop", own, ports))
            continue
        if rng.random() < 0.25:
            own |= {DEVICE_LABEL: "true"} | rng.choice([{}, {INTERNET_LABEL: "true"}])
        elif rng.random() < 0.1:
            label_sets = (own, own | labels())
        members.append(
            Member(base + index, f"c{number}{index}", "container", "", own, (), rng.random() < 0.8, label_sets)
        )
    local = (policy(rng, "local", is_local=True),) if rng.random() < 0.3 and not is_node else ()
    follows_file = not is_node and rng.random() < 0.9
    return Host(peer=HOSTS[name], members=members, local=local, is_node=is_node, follows_file=follows_file)


def ends(hosts, groups, policies):
    """Yield each end with its name and its host."""
    for own in hosts:
        for member in own.members:
            description = Description("", label_sets=member.label_sets)
            fields = member.name, member.kind, member.namespace, member.labels, member.ports
            entry = Entry(ip_address(member.address), *fields, description=description)
            name = f"host:{entry.name}" if entry.kind == "host" else entry.display_name
            for address in (entry.address, ip_address(f"fd32::{entry.address}"))[: 1 + member.has_ipv6]:
                yield name, Endpoint(address, entry, is_mesh=True, owner=own.peer, is_node=own.is_node), own
    for address in map(ip_address, OUTSIDE):
        yield groups.groups[groups.at(address).group].members[0][0], Endpoint(address), None
    for domain in {domain for one in policies for domain in one.domains}:
        for address in ("203.0.113.1", "2600::1"):
            yield f"domain:{domain}", Endpoint(ip_address(address), names=(domain.replace("*", "b"),)), None
    yield "DNS", Endpoint(ip_address("169.254.1.1"), is_resolver=True), None


def is_allowed(policies_on, client, server, port):
    """Ask the evaluator as `why` does, which also knows where devices can connect, and whom hosts ignore."""
    (_, source, source_host), (_, target, target_host) = client, server
    if source.is_device and not (target.is_mesh or target.is_resolver or target.address in ROUTE):
        is_public = not any(target.address in network for network in NOT_PUBLIC)
        if not (is_public and INTERNET_LABEL in source.entry.labels):
            return False
    if not evaluate(policies_on(source_host and source_host.peer), source, target, *port, "egress").allowed:
        return False
    if target.is_host and not source.is_mesh:
        return True
    return evaluate(policies_on(target_host and target_host.peer), source, target, *port, "ingress").allowed


def is_exempt(client, server):
    return client[0] == server[0] or (client[1].is_host and client[2] is server[2])


def covers(texts, protocol, port):
    for text in texts:
        name, _, numbers = text.partition("/")
        first, _, last = numbers.partition("-")
        if name == ("other" if port is None else protocol) and (not first or int(first) <= port <= int(last or first)):
            return True
    return False


@each_seed(100, quick=10)
def test_no_change_is_missing_and_none_is_invented(seed):
    rng = Random(seed)
    hosts = [host(rng, number, name) for number, name in enumerate(HOSTS)]
    before = [policy(rng, f"p{number}") for number in range(rng.randint(0, 4))]
    after = [one for one in before if rng.random() < 0.7] + [
        policy(rng, f"q{number}") for number in range(rng.randint(1, 3))
    ]
    groups = Groups(hosts, before + after, mesh=MESH, routes=[ROUTE])
    changes = Changes(Comparison(groups, before, after)).as_json()

    def on_hosts(signed):
        enforced = {own.peer: Policies((*own.local, *(signed if own.follows_file else ()))) for own in hosts}
        return cache(lambda peer: enforced.get(peer, Policies()))

    versions = on_hosts(before), on_hosts(after)
    every = [*ends(hosts, groups, [*before, *after, *(one for own in hosts for one in own.local)])]
    for client, server in product(every, every):
        version = server[1].address.version
        is_client = not (client[1].names or client[1].is_resolver)
        if (
            not is_client
            or client[1].address.version != version
            or is_exempt(client, server)
            or not (client[2] or server[2])
        ):
            continue
        about = [
            change
            for change in changes
            if client[0] in change.clients.names and server[0] in change.servers.names
            if change.family in (None, f"IPv{version}")
        ]
        for port in [("udp", 53)] if server[1].is_resolver else PROBES:
            # No policy for hosts governs DNS, and the lines do not mention that.
            if server[1].is_host and port == ("udp", 53):
                continue
            old, new = (is_allowed(policies_on, client, server, port) for policies_on in versions)
            said = [change for change in about if covers(change.ports, *port)]
            expected = [] if old == new else ["opens" if new else "closes"]
            assert [change.effect for change in said] == expected, (client[0], server[0], version, port)
    for change in changes:
        clients, servers = ([end for end in every if end[0] in side.names] for side in (change.clients, change.servers))
        pairs = [pair for pair in product(clients, servers) if not is_exempt(*pair)]
        assert change.clients.names and change.servers.names and (pairs or not (clients and servers)), change
