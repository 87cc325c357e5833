"""The guides about captures, firewalls and network policies."""

import json
from functools import partial

import msgspec
import pytest

from tests.guides.guide import follows
from tests.guides.hosts import connect, docker_with_images, wait_for_name
from tests.toolkit.agent import share_secret, wait_until_well
from tests.toolkit.changing_dns import addresses_in, look_up
from tests.toolkit.lab import wait_until
from tests.toolkit.login import HOME, ssh_server
from tests.toolkit.node_agent import start_told_host
from tests.toolkit.policy_recipes import recipes
from tests.toolkit.skips import require
from tests.toolkit.told_cluster import SET_CLUSTER_POLICIES, SET_PODS, ClusterPoliciesRequest, PodsRequest
from weavemesh.mesh.directory.model import PodDetails

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


def attach(machine, name, address):
    """A container with an address that a page names."""
    pod = machine.add_netns(name)
    machine.weavemesh("attach", name, "--default-route", "--address", address)
    return pod


@follows("docs/guides/monitoring.md", "Capture packets")
def test_captures(guide, host1, hosts):
    _, (address, _) = host1.add_container("web")
    request = f"> {address}.80: Flags [S]"

    def read_file():
        return host1.run("tcpdump", "-nr", f"{HOME}/web.pcap", check=False).stdout

    with guide.running(">web.pcap"):
        wait_until(lambda: host1.reaches(address, 80) and request in read_file(), what="a packet in the file")
    with guide.running("| tcpdump") as terminal:
        wait_until(
            lambda: host1.answers(address) and host1.reaches(address, 80) and request in terminal.printed,
            what="a packet on the screen",
        )
    # Wireshark needs a screen, so tcpdump reads the stream in its place.
    hosts["laptop"].write_file("/usr/local/sbin/wireshark", "#!/bin/sh\nexec tcpdump -nr -\n", mode=0o755)
    with ssh_server(host1, client=hosts["laptop"]):
        with guide.running("ssh") as terminal:
            wait_until(lambda: host1.reaches(address, 80) and request in terminal.printed, what="a packet by ssh")
        wait_until(lambda: not host1.processes("tcpdump"), what="the end of all captures")


@pytest.mark.long
@follows("docs/guides/monitoring.md", "Copy packets to a collector")
def test_mirroring(guide, mesh):
    host1, host2 = mesh
    _, (address, _) = host1.add_container("web")
    guide.others.append(attach(host2, "suricata", "10.32.64.2"))
    wait_for_name(host1, "suricata")
    guide.run("copies up")
    with guide.running("tcpdump") as terminal:
        wait_until(lambda: host1.answers(address) and f"> {address}: ICMP echo" in terminal.printed, what="a copy")
    guide.run()
    assert json.loads(host1.weavemesh("mirror", "--json").stdout) == []


@pytest.mark.long
@follows("docs/guides/nat-and-firewalls.md", "Restrict containers")
def test_firewalls(guide, hosts):
    require("ufw")
    host1, host2, laptop = hosts["host1"], hosts["host2"], "192.0.2.4"
    with docker_with_images(host1):
        host1.run("sh", "-c", "sed -i s/^ENABLED=.*/ENABLED=yes/ /etc/ufw/ufw.conf; ufw --force enable")
        guide.run_inline("ufw allow")
        for host, address in ((host1, "fd20::1/64"), (hosts["laptop"], "fd20::4/64")):
            host.ip("address", "add", address, "dev", "eth0", "nodad")
        for host in (host1, host2):
            host.weavemesh("set", "--ipalloc-range6", "fd00:10:32::/64")
        connect(host1, host2)
        named, (other, _) = attach(host1, "db", "10.32.0.7"), host1.add_container("other")
        far, (far_address, far_ipv6) = host2.add_container("far")
        for rule, works in (
            ("ufw route deny", partial(far.reaches, "10.32.0.7", 5432)),
            ("ufw route deny", partial(far.reaches, "fd00:10:32::a20:7", 5432)),
            ("DOCKER-USER", partial(named.answers, far_address)),
            ("ip6tables", partial(named.answers, far_ipv6)),
            ("FORWARD", partial(other.answers, laptop)),
            ("ip6tables", partial(other.answers, "fd20::4")),
        ):
            wait_until(works, what=f"a connection before {rule}")
            guide.run(rule)
            assert not works(seconds=1), rule
        assert other.answers(far_address) and other.answers(far_ipv6)


@follows("docs/guides/network-policy.md", "Policies without Kubernetes", "Kubernetes manifests")
def test_policies_in_the_short_form_and_from_kubectl(guide, host1):
    # There is no cluster here, so a script prints what kubectl would.
    policy = next(recipe.document for recipe in recipes() if recipe.heading == "Default deny")
    printed = json.dumps({"apiVersion": "v1", "kind": "List", "items": [policy]})
    host1.write_file("/usr/local/sbin/kubectl", f"#!/bin/sh\necho '{printed}'\n", mode=0o755)
    (tool, _), (_, (db, _)), (_, (cache, _)) = map(host1.add_container, ("tool", "db", "cache"))
    host1.write_file(f"{HOME}/mesh.yaml", guide.file())
    assert tool.reaches(db, 5432)
    guide.run("policy list")
    assert tool.reaches(cache, 6379) and not tool.reaches(db, 5432, seconds=1)
    guide.run()
    assert not tool.reaches(cache, 6379, seconds=1)


@pytest.mark.long
@follows("docs/guides/network-policy.md", "Protect the hosts")
def test_the_policy_for_hosts_admits_admins_and_other_hosts_to_ssh(guide, mesh):
    host1, host2 = mesh
    host1.write_file(f"{HOME}/mesh.yaml", guide.file())
    host1.weavemesh("apply", f"{HOME}/mesh.yaml", "--yes")
    (admin, _), (tool, _) = host1.add_container("admin", {"role": "admin"}), host1.add_container("tool")
    for address in next(peer["addresses"] for peer in host1.status()["peers"] if peer["ourselves"]):
        assert admin.reaches(address, 22) and host2.reaches(address, 22)
        assert not tool.reaches(address, 22, seconds=0.3) and not host2.reaches(address, 80, seconds=0.3)


@pytest.mark.long
@follows("docs/guides/network-policy.md", "Protect a node")
def test_only_the_firewall_table_closes_the_ports_of_a_host(guide, mesh):
    host1, host2 = mesh
    host1.write_file(f"{HOME}/mesh.yaml", "policies: {default-deny: {for: any, in: none}}")
    host1.weavemesh("apply", f"{HOME}/mesh.yaml")
    (near, near_addresses), (far, _) = host1.add_container("near"), host2.add_container("far")
    addresses = next(peer["addresses"] for peer in host1.status()["peers"] if peer["ourselves"])
    paths = [(pod, address) for pod in (near, far) for address in addresses]
    assert len(paths) == 4 and all(pod.reaches(address, 22) for pod, address in paths)
    host1.write_file(f"{HOME}/protect-host.nft", guide.file())
    guide.run()
    assert not any(pod.reaches(address, 22, seconds=0.3) for pod, address in [*paths, (near, "192.0.2.1")])
    assert all(host1.reaches(address, 22) for address in near_addresses) and host2.reaches("192.0.2.1", 22)
    assert addresses_in(near.call(lambda: look_up("169.254.1.1", "host1.mesh.internal"))) == addresses[:1]
    wait_until_well(host1, host2)


def add_pod(machine, namespace, name):
    pod = machine.add_netns(name)
    added = pod.cni("ADD", CNI_ARGS=f"IgnoreUnknown=1;K8S_POD_NAMESPACE={namespace};K8S_POD_NAME={name}")
    pod.result = json.loads(added.stdout)
    return pod


@follows("docs/guides/network-policy.md", "Find out why a connection fails")
def test_finding_the_policy_that_denies(guide, hosts):
    """The test tells the agent what it would read from the API server of Kubernetes."""
    host2 = hosts["host2"]
    share_secret(host2)
    start_told_host(host2)
    tool, db = add_pod(host2, "lab", "tool"), add_pod(host2, "shop", "db")
    pods = PodDetails("lab", "tool", {"app": "tool"}, ()), PodDetails("shop", "db", {"app": "db"}, ())
    recipe = next(recipe for recipe in recipes() if recipe.heading == "A database" and recipe.is_for_kubernetes)
    policy = msgspec.Raw(msgspec.json.encode(recipe.document))
    api = host2.agent
    api.ask(SET_PODS, PodsRequest(pods=pods))
    api.ask(SET_CLUSTER_POLICIES, ClusterPoliciesRequest(objects=(policy,), namespaces={"lab": {}, "shop": {}}))
    assert not tool.reaches(str(db.ipv4), 5432, seconds=2)
    with guide.running("policy watch", varying=[r" \N{MULTIPLICATION SIGN}\d+"]) as terminal:
        terminal.wait_for("\n")
    guide.run()
