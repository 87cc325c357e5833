"""What people read about domains: in `why`, `flows`, `policy watch`, `policy apply`, `policy list` and the status."""

import json

import msgspec
import pytest
import yaml

from tests.toolkit import changing_dns as dns
from tests.toolkit.agent import share_secret, wait_until_well
from tests.toolkit.changing_dns import address, first_packet_passes, look_up
from tests.toolkit.lab import wait_until
from tests.toolkit.node_agent import start_told_host
from tests.toolkit.policy_recipes import recipes
from tests.toolkit.told_cluster import SET_CLUSTER_POLICIES, SET_PODS, ClusterPoliciesRequest, PodsRequest
from weavemesh.mesh.directory.model import PodDetails
from weavemesh.policy.requests import DENIALS

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

AGENT, UNNAMED = "169.254.1.1", "192.0.2.99"
PAY = f"""
policies:
  pay:
    for: app=pay
    out: [{{to: ["domain:*.example.com", domain:gone.example.net], ports: tcp/443}}, {{to: {UNNAMED}}}]
"""
ONLY_DOMAINS = [
    {"action": "Accept", "to": [{"domainNames": ["*.example.com"]}]},
    {"action": "Deny", "to": [{"networks": ["0.0.0.0/0", "::/0"]}]},
]


@pytest.fixture(scope="module")
def host(module_lab):
    host, internet = module_lab.lan("host", "internet")
    internet.ip("address", "add", f"{UNNAMED}/24", "dev", "eth0")
    with dns.resolver(internet, *dns.connect_to_internet(internet, host), UNNAMED):
        share_secret(host)
        start_told_host(host)
        yield host


def apply(host, text):
    """Returns the warnings."""
    host.write_file("/run/policy.yaml", text)
    return host.weavemesh("policy", "apply", "/run/policy.yaml").stderr


def cluster_policy(name, egress):
    subject = {"pods": {"namespaceSelector": {}, "podSelector": {"matchLabels": {"app": name}}}}
    spec = {"tier": "Admin", "priority": 1, "subject": subject, "egress": egress}
    kind = {"apiVersion": "policy.networking.k8s.io/v1alpha2", "kind": "ClusterNetworkPolicy"}
    return json.dumps({**kind, "metadata": {"name": name}, "spec": spec})


def why(host, *words):
    return host.weavemesh("why", *words, "tcp/443").stdout


def test_why_and_denials_explain_names(host):
    warnings = apply(host, PAY)
    assert warnings.count("warning:") == 1 and "`app=pay` in pay matches nothing" in warnings
    pay, _ = host.add_container("pay")
    before = why(host, "pay", "1.Example.com.")
    assert before.startswith("egress is allowed: pay allows it") and address(1) in before
    assert "no trusted resolver has answered pay" in before
    assert not pay.call(lambda: first_packet_passes(address(1), seconds=0.1)), "`why` allows nothing"
    pay.call(lambda: look_up(AGENT, "1.example.com"))
    assert f"here got {address(1)} for 1.example.com" in why(host, "pay", "1.example.com")
    assert f"pay has got {address(1)} for 1.example.com" in why(host, "pay", address(1))
    assert "finds no address for gone.example.net" in why(host, "pay", "gone.example.net")
    assert "finds no address" in host.weavemesh("why", "pay", "wrong.example.net", "tcp/443", check=False).stderr
    assert "add a port" in host.weavemesh("why", "pay", "1.example.com", check=False).stderr

    for server in ("2.example.com", address(2)):
        pay.call(lambda: look_up(UNNAMED, "2.example.com"))
        assert f"pay has asked the resolver {UNNAMED}, whose responses are ignored" in why(host, "pay", server)

    pay.call(lambda: look_up(AGENT, "3.example.org"))
    for number in (2, 3):
        assert not pay.call(lambda number=number: first_packet_passes(address(number), seconds=0.1))

    def denials():
        return {denial.server.address: denial for denial in host.agent.ask(DENIALS).denials}

    wait_until(lambda: address(3) in denials(), what="the denials")
    unnamed, named = denials()[address(2)], denials()[address(3)]
    assert unnamed.domain is None and "the only source of allowed addresses" in unnamed.remedy
    assert (named.domain, named.remedy) == (
        "3.example.org",
        "add an egress rule for domain:3.example.org and tcp/443 to pay",
    )
    assert named.remedy in why(host, "pay", "3.example.org")
    assert f"3.example.org ({address(3)})" in host.weavemesh("flows", "--dropped").stdout


def test_flows_have_the_name_without_a_policy(host):
    free, _ = host.add_container("free")

    def domains():
        free.call(lambda: look_up(AGENT, "4-alias.example.org"))
        assert free.reaches(address(4), 443, protocol="udp")
        flows = json.loads(host.weavemesh("flows", "--json", "--to", "4-alias.example.org").stdout)
        return {(flow["destination"], flow["domain"]) for flow in flows}

    assert wait_until(domains, what="the name") == {(address(4), "4-alias.example.org")}


def test_policy_that_denies_dns_is_reported_with_a_rule_that_helps(host):
    warning = apply(host, cluster_policy("shut", ONLY_DOMAINS))
    assert "the containers of shut" in warning and "deny DNS queries" in warning
    shut, _ = host.add_container("shut")
    (problem,) = wait_until(lambda: host.status()["own_problems"], what="the problem")
    assert (problem["code"], problem["subject"]) == ("dns-denied", "shut")
    assert problem["remedy"] in warning and problem["remedy"] in why(host, "shut", "5.example.com")
    with pytest.raises(TimeoutError):
        shut.call(lambda: look_up(AGENT, "5.example.com", seconds=0.2))
    rule = yaml.safe_load(problem["remedy"].split("`")[-2])
    assert apply(host, cluster_policy("shut", [rule, *ONLY_DOMAINS])) == ""
    shut.call(lambda: look_up(AGENT, "5.example.com"))
    assert shut.reaches(address(5), 443)
    wait_until_well(host)


@pytest.mark.long
def test_container_keeps_its_resolver_when_the_host_gets_another(host, module_lab):
    internet, former = module_lab.machines[1], "192.0.2.98"
    usual = host.run("cat", "/etc/resolv.conf").stdout.split()[1::2]
    internet.ip("address", "add", f"{former}/24", "dev", "eth0")
    dns.set_resolvers(host, former)
    apply(host, "policies: {early: {for: app=early, out: [to: 'domain:*.example.com']}}")
    early, _ = host.add_container("early")
    dns.set_resolvers(host, *usual)

    def shown():
        return host.weavemesh("status", check=False).stdout

    wait_until(lambda: f"no longer uses {former}; still trusted until you restart early" in shown(), what="the change")
    host.weavemesh("stop")
    start_told_host(host)
    with dns.resolver(internet, former):
        try:
            early.call(lambda: look_up(former, "9.example.com"))
        except TimeoutError:
            # Recent kernels drop held responses when the new agent rewrites its rule with `ct zone set`.
            early.call(lambda: look_up(former, "9.example.com"))
    assert early.reaches(address(9), 443)
    wait_until_well(host)

    internet.ip("address", "delete", f"{former}/24", "dev", "eth0")
    host.run("conntrack", "-D", "-d", former)

    def problems():
        with pytest.raises(OSError):
            early.call(lambda: look_up(former, "10.example.com", seconds=0.2))
        return host.status()["own_problems"]

    (problem,) = wait_until(problems, what="the problem")
    assert (problem["code"], problem["remedy"].partition(":")[0]) == ("resolver-outdated", "restart early")
    assert problem["sentence"] in why(host, "early", "10.example.com")
    host.weavemesh("detach", "early")
    assert former not in shown()
    assert former not in host.run("nft", "list", "ruleset").stdout


def test_container_with_another_way_out_is_reported(host):
    host.add_netns("side")
    host.weavemesh("attach", "side", "--label=app=side")
    assert "do not use the mesh" in apply(host, "policies: {side: {for: app=side, out: [to: domain:example.com]}}")
    assert [problem["code"] for problem in host.status()["own_problems"]] == ["domains-bypassed"]
    assert "do not use the mesh" in why(host, "side", "6.example.org")
    host.weavemesh("policy", "delete", "side")


def test_each_rule_that_is_not_in_force_is_named(host):
    rules = [{"action": action, "to": [{"nodes": {}}]} for action in ("Accept", "Deny")]
    warning = apply(host, cluster_policy("nodes", rules))
    listed = json.loads(host.weavemesh("policy", "list", "--json").stdout)
    sentences = next(policy["unsupported"] for policy in listed if policy["name"] == "nodes")
    assert [sentence.rpartition("this rule ")[2] for sentence in sentences] == ["accepts nothing", "denies everything"]
    for text in (warning, host.weavemesh("policy", "list").stdout, host.status()["own_problems"][0]["sentence"]):
        assert all(sentence in text for sentence in sentences)
    host.weavemesh("policy", "delete", "nodes")


def test_recipe_for_kubernetes_allows_its_domains_only(host):
    """The test tells the agent what it would read from the API server."""
    details = (
        PodDetails("shop", "payment", {"app": "payment"}, ()),
        PodDetails("kube-system", "dns", {"k8s-app": "kube-dns"}, ()),
    )
    payment, server = pods = [host.add_netns(pod.name) for pod in details]
    for pod, named in zip(pods, details, strict=True):
        added = pod.cni(
            "ADD", CNI_ARGS=f"IgnoreUnknown=1;K8S_POD_NAMESPACE={named.namespace};K8S_POD_NAME={named.name}"
        )
        pod.result = json.loads(added.stdout)
    recipe = next(recipe for recipe in recipes() if recipe.heading == "Two domains" and recipe.is_for_kubernetes)
    resolver, policy = str(server.ipv4), msgspec.Raw(msgspec.json.encode(recipe.document))
    host.agent.ask(SET_PODS, PodsRequest(pods=details))
    host.agent.ask(
        SET_CLUSTER_POLICIES, ClusterPoliciesRequest(objects=(policy,), namespaces={}, resolvers=(resolver,))
    )
    with dns.resolver(server, resolver):
        for name in ("7.example.org", "8.example.com"):
            payment.call(lambda name=name: look_up(resolver, name))
    assert payment.reaches(address(7), 443)
    assert not payment.reaches(address(7), 80, seconds=0.1) and not payment.reaches(address(8), 443, seconds=0.1)
    assert "accept `domainNames: [8.example.com]` and tcp/443 in an earlier rule" in why(
        host, "payment", "8.example.com"
    )
