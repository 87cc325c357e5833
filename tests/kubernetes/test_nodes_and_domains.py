"""The peers `nodes` and `domainNames` of ClusterNetworkPolicy, with kube-proxy and a DNS Service.

The DNS servers are dnsmasq. Each answers a name like 10-200-0-130.example.com with the address in it.
"""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import product

import dns.exception
import dns.message
import dns.query
import pytest

from tests.kubernetes.cluster_policy import cluster_policy, install_kind
from tests.kubernetes.image import BOX
from tests.kubernetes.pod import apply, delete, start_pods, web
from tests.kubernetes.waiting import wait_until
from tests.toolkit.lab import running
from tests.toolkit.policy_recipes import recipes

pytestmark = [pytest.mark.root, pytest.mark.plain, pytest.mark.timeout(900)]

OUTSIDE, OUTSIDE_RANGE = "10.200.0.100", "10.200.0.128/25"
"""A machine that is no node, and its further addresses. It is also the resolver of the nodes."""
CLUSTER_DNS, NODE_CACHE = "10.96.0.10", "169.254.20.10"
ALLOWED, OTHER = "example.com", "example.org"
DNSMASQ = (
    *("dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--no-resolv", "--no-hosts", "--pid-file="),
    *("--user=root", "--log-queries", "--log-facility=-", "--local-ttl=5"),
    *(f"--synth-domain={domain},{OUTSIDE_RANGE}" for domain in (ALLOWED, OTHER)),
)
DENIED_S = 2
"""A connection without an answer in this time counts as denied."""
LINUX = {"nodes": {"matchLabels": {"kubernetes.io/os": "linux"}}}
_unused = (f"10.200.0.{number}" for number in range(129, 255))


@pytest.fixture(scope="module")
def cluster(cluster):
    """The agents know the kind from their start."""
    install_kind(cluster)
    for node in cluster.nodes.values():
        node.machine.write_file("/etc/resolv.conf", f"nameserver {OUTSIDE}\n", mode=0o644)
    return cluster


@pytest.fixture(scope="module")
def pods(mesh):
    """A client on each node, and last the pod behind the DNS Service."""
    server = web("dns", replicas=1, node="n1")
    server["metadata"]["namespace"] = "kube-system"
    server["spec"]["template"]["metadata"]["labels"]["k8s-app"] = "kube-dns"
    ports = [{"name": protocol.lower(), "port": 53, "protocol": protocol} for protocol in ("UDP", "TCP")]
    service = {
        "apiVersion": "v1",
        "kind": "Service",
        "metadata": {"name": "kube-dns", "namespace": "kube-system"},
        "spec": {"selector": {"app": "dns"}, "ports": ports, "clusterIP": CLUSTER_DNS},
    }
    return start_pods(mesh.cluster, web("client"), server, service)


@pytest.fixture
def clients(mesh, pods):
    yield pods[:-1]
    mesh.cluster.kubectl("delete", "clusternetworkpolicies", "--all")
    for node in mesh.cluster.nodes:
        wait_until(lambda node=node: mesh.status(node)["policy"]["policies"] == 0, what="no policies")


def egress(tier, *rules):
    selector = {"matchExpressions": [{"key": "app", "operator": "In", "values": ["client", "job"]}]}
    subject = {"pods": {"namespaceSelector": {}, "podSelector": selector}}
    return cluster_policy(tier.lower(), {"tier": tier, "priority": 10, "subject": subject, "egress": list(rules)})


def rule(action, peer, *ports):
    protocols = [{protocol: {"destinationPort": {"number": number}}} for protocol, number in ports]
    return {"action": action, "to": [peer]} | ({"protocols": protocols} if ports else {})


@contextmanager
def restarted_without_api_server(mesh, node):
    mesh.cluster.control.stop_api()
    try:
        mesh.wait_for_restart(node, mesh.kill_agent(node))
        yield
    finally:
        mesh.cluster.control.start_api()


# Nodes


def addresses_of(mesh, *names):
    """Of each node the InternalIP, and both addresses in the mesh."""
    addresses = set()
    for name in names:
        (own,) = [peer["addresses"] for peer in mesh.status(name)["peers"] if peer["ourselves"]]
        assert len(own) == 2
        addresses |= {mesh.cluster.nodes[name].address, *own}
    return addresses


def wait_until_reached(clients, addresses, ports, wanted):
    """Wait until each client reaches exactly the wanted pairs of address and port."""
    tries = list(product(clients, addresses, ports))

    def is_right(attempt):
        client, address, (protocol, port) = attempt
        is_reached = client.network.reaches(address, port, protocol=protocol, seconds=DENIED_S)
        return is_reached == ((address, (protocol, port)) in wanted)

    def are_right():
        with ThreadPoolExecutor(len(tries)) as pool:
            return all(list(pool.map(is_right, tries)))

    wait_until(are_right, what=f"exactly these to be reached: {sorted(wanted)}")


@pytest.mark.parametrize("tier", ["Admin", "Baseline"])
def test_rules_accept_pass_and_deny_nodes(mesh, clients, tier):
    """What the two conformance tests of the API about nodes check, for all addresses and the pod's own node, too."""
    accepted, passed, denied = ports = ("tcp", 36363), ("udp", 34345), ("tcp", 36364)
    addresses = addresses_of(mesh, *mesh.cluster.nodes)
    wait_until_reached(clients[:1], addresses, [denied], set(product(addresses, [denied])))
    rules = rule("Accept", LINUX, accepted), rule("Pass", LINUX, passed), rule("Deny", LINUX)
    apply(mesh.cluster, egress(tier, *rules))
    wait_until_reached(clients[:1], addresses, ports, set(product(addresses, [accepted, passed])))
    assert clients[0].network.reaches(clients[1].address, denied[1])
    assert not [problem for problem in mesh.status("n1")["problems"] if problem["code"].startswith("polic")]


def test_nodes_follow_labels_but_not_annotations_and_survive_a_restart(mesh, clients):
    port, client = ("tcp", 36363), clients[2]
    addresses = {*addresses_of(mesh, *mesh.cluster.nodes), clients[0].address}

    def wait_until_denied(*nodes):
        wait_until_reached([client], addresses, [port], set(product(addresses - addresses_of(mesh, *nodes), [port])))

    mesh.cluster.kubectl("label", "node", "n1", "example.com/role=vault")
    apply(mesh.cluster, egress("Admin", rule("Deny", {"nodes": {"matchLabels": {"example.com/role": "vault"}}})))
    wait_until_denied("n1")
    mesh.cluster.kubectl("annotate", "node", "n2", "--overwrite", f"weavemesh.io/address={clients[0].address}")
    mesh.cluster.kubectl("label", "node", "n2", "example.com/role=vault")
    mesh.cluster.kubectl("label", "node", "n1", "example.com/role-")
    wait_until_denied("n2")
    with restarted_without_api_server(mesh, client.node):
        why = partial(mesh.run_on_node, client.node, "why", client.name)
        for address in addresses_of(mesh, "n2"):
            assert "egress is denied" in why(address, "tcp/80").stdout
        wait_until_denied("n2")


# Domains


@pytest.fixture(scope="module")
def questions(mesh, pods, tmp_path_factory):
    """Starts the DNS servers. This is the log of the cluster's one."""
    outside, log = mesh.cluster.add_host("outside"), tmp_path_factory.mktemp("dns") / "log"
    outside.ip("route", "add", "local", OUTSIDE_RANGE, "dev", "lo")
    with ExitStack() as stack:
        stack.enter_context(running(outside.start(*DNSMASQ)))
        stack.enter_context(running(pods[-1].start(*DNSMASQ, stdout=stack.enter_context(log.open("w")).fileno())))
        for client, server in product(pods[:-1], (CLUSTER_DNS, OUTSIDE)):
            wait_until_answered(client, server)
        yield log


@pytest.fixture
def restricted(mesh, clients, questions):  # noqa: ARG001
    """The clients may ask any DNS server, and connect to one domain."""
    everything = {"networks": ["0.0.0.0/0", "::/0"]}
    rules = rule("Accept", everything, ("udp", 53), ("tcp", 53)), rule("Accept", {"domainNames": [f"*.{ALLOWED}"]})
    apply(mesh.cluster, egress("Admin", *rules, rule("Deny", everything)))
    for client in clients:
        wait_until_allowed(client)
        assert not client.network.reaches(OUTSIDE, 443, seconds=DENIED_S)
    return clients


def look_up(client, address, *, server=CLUSTER_DNS, domain=ALLOWED, ask=dns.query.udp, seconds=60):
    question = dns.message.make_query(f"{address.replace('.', '-')}.{domain}", "A")
    answer = client.network.call(lambda: ask(question, server, timeout=seconds))
    assert answer.answer[0][0].address == address
    return address


def wait_until_answered(client, server):
    def is_answered():
        with suppress(dns.exception.Timeout, OSError):
            return look_up(client, "10.200.0.128", server=server, domain=OTHER, seconds=2)
        return None

    wait_until(is_answered, what=f"an answer of {server}")


def wait_until_allowed(client, *, server=CLUSTER_DNS):
    """Wait until the policy is in force, and answers of this server count."""
    address = next(_unused)
    wait_until(lambda: not client.network.reaches(address, 443, seconds=DENIED_S), what="the policy")
    wait_until(
        lambda: client.network.reaches(look_up(client, address, server=server), 443, seconds=DENIED_S),
        what=f"answers of {server} to count",
    )


def first_packet_passes(client, **how):
    """Whether a new address is allowed right after its look-up. UDP does not send the packet again."""
    address = look_up(client, next(_unused), **how)
    return client.network.reaches(address, 443, protocol="udp", seconds=30)


def is_denied(client, **how):
    return not client.network.reaches(look_up(client, next(_unused), **how), 443, seconds=DENIED_S)


def dns_problems(mesh, node):
    return [problem["sentence"] for problem in mesh.status(node)["problems"] if "dns" in problem["code"]]


def test_the_dns_service_allows_domains_and_sees_the_address_of_the_pod(mesh, restricted, questions):
    for client in restricted:
        for ask in (dns.query.udp, dns.query.tcp):
            assert first_packet_passes(client, ask=ask)
        assert is_denied(client, domain=OTHER)
        wait_until(lambda client=client: f"{ALLOWED} from {client.address}\n" in questions.read_text(), what="the log")
        assert dns_problems(mesh, client.node) == []


@pytest.mark.usefixtures("restricted")
@pytest.mark.parametrize("dns_policy", ["ClusterFirst", "Default"])
def test_the_first_command_of_a_new_pod_reaches_a_domain(mesh, dns_policy):
    address = next(_unused)
    name = f"{address.replace('.', '-')}.{ALLOWED}."
    script = f"nslookup -type=a {name} && ping -c1 -W30 {address} && ! ping -c1 -W{DENIED_S} {OUTSIDE}"
    container = {"name": "job", "image": BOX, "imagePullPolicy": "Never", "command": ["sh", "-c", script]}
    spec = {"containers": [container], "restartPolicy": "Never", "dnsPolicy": dns_policy}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "job", "labels": {"app": "job"}}, "spec": spec}
    apply(mesh.cluster, pod)
    phase = partial(mesh.cluster.kubectl, "get", "pod", "job", "-o", "jsonpath={.status.phase}")
    wait_until(lambda: phase() in ("Succeeded", "Failed"), what="the end of the pod")
    outcome, log = phase(), mesh.cluster.kubectl("logs", "job")
    delete(mesh.cluster, pod)
    assert outcome == "Succeeded", log


def test_the_resolver_of_the_node_counts_but_not_the_server_of_a_user(restricted):
    client, other = restricted[:2]
    assert first_packet_passes(client, server=OUTSIDE)
    with running(other.start(*DNSMASQ)):
        wait_until_answered(client, other.address)
        assert is_denied(client, server=other.address)


@contextmanager
def node_cache(machine):
    """NodeLocal DNSCache listens at its own address and at that of the Service, without connection tracking."""
    servers = NODE_CACHE, CLUSTER_DNS
    with ExitStack() as stack:
        machine.ip("link", "add", "nodelocaldns", "type", "bridge")
        stack.callback(machine.ip, "link", "delete", "nodelocaldns")
        for server in servers:
            machine.ip("address", "add", server, "dev", "nodelocaldns")
        for server, protocol in product(servers, ("udp", "tcp")):
            for match in (("PREROUTING", "-d", server, "--dport"), ("OUTPUT", "-s", server, "--sport")):
                words = (match[0], "-p", protocol, *match[1:], "53", "-j", "NOTRACK")
                machine.run("iptables-nft", "-t", "raw", "-A", *words)
                stack.callback(machine.run, "iptables-nft", "-t", "raw", "-D", *words)
        listen = f"--listen-address={','.join(servers)}"
        stack.enter_context(running(machine.start(*DNSMASQ, "--bind-interfaces", listen)))
        yield


def test_the_cache_on_a_node_counts(mesh, restricted):
    client = restricted[1]
    with node_cache(mesh.cluster.nodes[client.node].machine):
        wait_until_answered(client, NODE_CACHE)
        wait_until_allowed(client, server=NODE_CACHE)
        for server, ask in product((NODE_CACHE, CLUSTER_DNS), (dns.query.udp, dns.query.tcp)):
            assert first_packet_passes(client, server=server, ask=ask)


def start_payment(mesh, node, *, dns_policy="ClusterFirst"):
    """Apply the guide's recipe with two domains, and start a pod that it selects. Returns both."""
    (recipe,) = [one.document for one in recipes() if one.heading == "Two domains" and one.is_for_kubernetes]
    payment = web("payment", replicas=1, node=node)
    payment["metadata"]["namespace"] = "shop"
    payment["spec"]["template"]["spec"]["dnsPolicy"] = dns_policy
    apply(mesh.cluster, {"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}, recipe)
    delete(mesh.cluster, payment)
    (pod,) = start_pods(mesh.cluster, payment)
    wait_until(lambda: not pod.network.reaches(OUTSIDE, 443, seconds=DENIED_S), what="the policy")
    return recipe, pod


def follow_remedy(mesh, node, recipe):
    """Add the rule that `status` prints for denied DNS queries."""
    (problem,) = wait_until(
        lambda: [problem for problem in mesh.status(node)["problems"] if problem["code"] == "dns-denied"],
        what="the problem",
    )
    recipe["spec"]["egress"].insert(0, json.loads(problem["remedy"].split("`")[-2]))
    apply(mesh.cluster, recipe)


@pytest.mark.usefixtures("clients", "questions")
def test_status_has_the_rule_for_a_pod_that_asks_the_resolver_of_its_node(mesh):
    recipe, pod = start_payment(mesh, "n3", dns_policy="Default")
    with pytest.raises(dns.exception.Timeout):
        look_up(pod, next(_unused), server=OUTSIDE, seconds=DENIED_S)
    follow_remedy(mesh, "n3", recipe)
    wait_until_answered(pod, OUTSIDE)
    assert pod.network.reaches(look_up(pod, next(_unused), server=OUTSIDE, domain="example.org"), 443, seconds=30)
    assert dns_problems(mesh, "n3") == []


@pytest.mark.usefixtures("clients", "questions")
def test_the_recipe_of_the_guide_works_and_status_has_the_rule_for_a_cache(mesh):
    recipe, pod = start_payment(mesh, "n2")

    def connects(domain):
        wait_until_answered(pod, CLUSTER_DNS)
        return pod.network.reaches(look_up(pod, next(_unused), domain=domain), 443, seconds=DENIED_S)

    wait_until(lambda: connects("example.org"), what="the allowed domain")
    assert not connects("example.com")
    assert dns_problems(mesh, "n2") == []
    why = partial(mesh.run, "n2", "why", f"shop/{pod.name}", check=False)
    assert "egress is allowed" in why("10-200-0-254.example.org", "tcp/443")
    assert "egress is denied" in why("10-200-0-254.example.com", "tcp/443")
    with node_cache(mesh.cluster.nodes["n2"].machine):
        with pytest.raises(dns.exception.Timeout):
            look_up(pod, next(_unused), seconds=DENIED_S)
        follow_remedy(mesh, "n2", recipe)
        wait_until(lambda: connects("example.org"), what="the rule of the remedy")
        assert dns_problems(mesh, "n2") == []


def test_dns_and_known_addresses_work_while_the_agent_is_dead(mesh, restricted):
    client = restricted[1]
    known, services = look_up(client, next(_unused)), mesh.cluster.nodes[client.node].services
    services.stop("kubelet")
    try:
        killed = mesh.kill_agent(client.node)
        wait_until_answered(client, CLUSTER_DNS)
        assert client.network.reaches(known, 443, seconds=30)
        assert is_denied(client)
    finally:
        services.start_again("kubelet")
    mesh.wait_for_restart(client.node, killed)
    assert client.network.reaches(known, 443, seconds=30)
    assert first_packet_passes(client)


def test_the_dns_service_counts_after_a_restart_without_the_api_server(mesh, restricted):
    with restarted_without_api_server(mesh, restricted[0].node):
        assert first_packet_passes(restricted[0])


def test_status_names_the_missing_permission_to_list_services(mesh, restricted):
    client = restricted[2]
    role = json.loads(mesh.cluster.kubectl("get", "clusterrole", "weavemesh", "-o", "json"))
    role["rules"] = [one for one in role["rules"] if one["resources"] not in (["services"], ["endpointslices"])]
    mesh.cluster.kubectl("replace", "-f", "-", stdin=json.dumps(role))
    mesh.wait_for_restart(client.node, mesh.kill_agent(client.node))
    wait_until(lambda: "permission to list `services`" in str(dns_problems(mesh, client.node)), what="the problem")
    assert is_denied(client)
    mesh.install()
    wait_until(lambda: not dns_problems(mesh, client.node), what="the right")
    assert first_packet_passes(client)
