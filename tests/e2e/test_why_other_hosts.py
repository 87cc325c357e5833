"""`weavemesh why` answers for other hosts from what they state, and admits what it cannot know."""

from string import ascii_lowercase

import pytest

from tests.toolkit.lab import wait_until
from tests.toolkit.mesh_file import apply, found_mesh
from weavemesh.linux.nftables import ruleset
from weavemesh.operations.status.why import explain

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

MESH_FILE = """
policies:
  database: {for: app=db, in: [{from: app=web, ports: tcp/5432}]}
  web: {for: app=web, out: [{to: app=db}, {to: "domain:api.example.com", ports: tcp/443}]}
routes:
  198.51.100.0/24: [two]
names:
  api.example.com: 198.51.100.7
"""
ROUTED = "198.51.100.7"
DENIED = "ingress is denied: database restricts"
UNKNOWN = "run the same command"


@pytest.fixture(scope="module")
def hosts(module_lab):
    """`web` runs on the first host, and `db` on the second, which is also a gateway."""
    one, two, _ = hosts = module_lab.lan("one", "two", "three")
    two.ip("address", "add", "198.51.100.2/24", "dev", "eth0")
    found_mesh(*hosts)
    one.add_container("web")
    two.add_container("db")
    apply(one, MESH_FILE, "--yes")
    for host in hosts:
        wait_until(lambda host=host: host.weavemesh("ps", "--all").stdout.count("app=") == 2, what="the labels")
    return hosts


def wait_for(host, words, *, client="web", server="db", port=80, is_known=True):
    def is_said():
        answer = "\n".join(explain(host.agent, client, server, ("tcp", port)))
        return words in answer and (UNKNOWN not in answer) == is_known

    wait_until(is_said, what=f"{words!r} on {host.name}")


def test_every_host_gives_the_whole_answer(hosts):
    for host in hosts:
        wait_for(host, "egress is allowed: web allows it\ningress is allowed: database allows it", port=5432)
        wait_for(host, DENIED)
        wait_for(host, "egress is denied: web restricts", server="two")
        wait_for(host, "route to 198.51.100.0/24", client="one", server=ROUTED)


def test_only_the_host_of_a_container_knows_its_lookups_and_other_networks(hosts):
    wait_for(hosts[2], "egress is allowed: web allows it", server="api.example.com", port=443)
    wait_for(hosts[2], "its domain rules", server=ROUTED, port=443, is_known=False)
    wait_for(hosts[2], "only `why` on one", server=ROUTED)


def test_an_ipv4_exception_holds_in_both_families(hosts):
    one, two, three = hosts
    (job, _), (guest, (guest_address, _)), (tool, _) = map(one.add_container, ("job", "guest", "tool"))
    _, addresses = two.add_container("cache")
    policies = f"""policies:
  job: {{for: app=job, out: [{{to: [any, "!10.0.0.0/8", "!172.16.0.0/12", "!192.168.0.0/16", "!fc00::/7"]}}]}}
  cache: {{for: app=cache, in: [{{from: [any, "!{guest_address}"]}}]}}
"""
    try:
        wait_until(lambda: "app=cache" in one.weavemesh("ps", "--all").stdout, what="the labels")
        warnings = apply(one, MESH_FILE.replace("policies:\n", policies)).stderr
        wait_for(three, "egress is denied: job restricts", client="job", server="cache")
        wait_for(three, "ingress is denied: cache restricts", client="guest", server="cache")
        assert all(tool.reaches(address, 80) for address in addresses)
        reached = [pod.reaches(address, 80, seconds=0.5) for pod in (job, guest) for address in addresses]
        assert reached == [False] * 4
        assert "warning:" not in warnings
    finally:
        apply(one, MESH_FILE, "--yes")
        for host, name in ((one, "job"), (one, "guest"), (one, "tool"), (two, "cache")):
            host.weavemesh("detach", name)


def test_a_route_with_an_exception_is_unknown(hosts):
    one, _, three = hosts
    one.ip("address", "add", "198.51.100.14/28", "dev", "eth0")
    wait_for(three, "decides by its own routes", client="one", server=ROUTED, is_known=False)
    one.ip("address", "delete", "198.51.100.14/28", "dev", "eth0")


@pytest.mark.parametrize(
    ("hook", "client", "server"),
    [("input", "one", "two"), ("output", "two", "one"), ("forward", "web", "db"), ("forward", "one", ROUTED)],
)
def test_a_firewall_that_drops_one_port_is_admitted(hosts, hook, client, server):
    _, two, three = hosts
    two.run("nft", f"table inet wmtest {{ chain c {{ type filter hook {hook} priority 0; tcp dport 80 drop; }}; }}")
    wait_for(three, "firewall", client=client, server=server, is_known=False)
    two.run("nft", "delete table inet wmtest")
    wait_for(three, "egress is allowed", client=client, server=server)


def test_a_firewall_for_only_ipv4_is_called_so(hosts):
    two = hosts[1]
    two.run("nft", "table ip wmtest { chain c { type filter hook forward priority 0; tcp dport 5432 drop; }; }")
    wait_for(two, "that does not stop connections over IPv6", port=5432)
    two.run("nft", "delete table ip wmtest")


def test_local_policies_are_unknown_elsewhere_and_say_nothing_of_other_hosts(hosts):
    _, two, three = hosts
    two.write_file("/run/local.yaml", "policies: {open: {for: any, in: [{from: any}], out: [{to: any}]}}")
    two.weavemesh("policy", "apply", "/run/local.yaml")
    wait_for(three, "which has policies of its own", is_known=False)
    wait_for(two, "egress is denied: web restricts", server="two")
    two.weavemesh("policy", "delete", "open")
    wait_for(three, DENIED)


def test_no_rule_is_named_while_the_kernel_rejects_the_table(hosts):
    _, two, three = hosts
    # The agent cannot remove a table that another process owns.
    table = "add table inet weavemesh-policy-z { flags owner; }"
    owner = two.start("sh", "-c", f"(echo '{table}'; until [ -e /run/wm-release ]; do sleep 0.1; done) | nft -i")
    wait_for(three, "which cannot apply its policies", is_known=False)
    wait_for(two, "ingress is unknown: this host cannot apply its policies")
    # Repeated failures leave tables behind, until all names are taken.
    for letter in ascii_lowercase[:-1]:
        # The agent may own a table of this name already.
        two.run("nft", f"add table inet weavemesh-policy-{letter}", check=False)
    # `nft list tables` starts again at each of the agent's retries, so on a busy machine it never ends.
    assert sum(name.startswith("weavemesh-policy-") for name in two.call(ruleset.tables)) >= len(ascii_lowercase) - 1
    two.write_file("/run/wm-release", "")
    owner.wait()
    wait_for(three, DENIED)


def test_a_host_that_stops_then_observes_and_then_falls_behind(hosts):
    one, two, three = hosts
    two.weavemesh("stop")
    wait_for(three, "which is not in contact", is_known=False)
    two.weavemesh("up", "--policy", "observe")
    wait_for(three, "with `--policy observe` nothing is dropped")
    two.weavemesh("admin", "forget")
    apply(one, MESH_FILE.replace("5432", "80"), "--yes", check=False)
    wait_for(three, "which does not apply the same mesh file", is_known=False)
