"""The CNI specification case by case, with real agents and Debian's plugins."""

import json
from dataclasses import dataclass
from ipaddress import ip_interface

import pytest

from tests.toolkit.agent import file_of
from tests.toolkit.containerd import prepare_plugins
from tests.toolkit.lab import Machine, wait_until
from tests.toolkit.libcni import BIN_DIR, KNOWN, CniFailed, Libcni
from tests.toolkit.port_servers import REFUSED, Servers, ask, exchange, socket_in
from weavemesh.containers.cni import installation

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

WEAVEMESH = {"type": "weavemesh", "capabilities": {"ips": True, "mac": True, "dns": True, "unheardOf": True}}
BRIDGE = {"type": "bridge", "bridge": "wmbr0", "isGateway": True}
HOST_LOCAL = {"type": "host-local", "subnet": "10.99.0.0/24"}
OURS = {"type": "weavemesh-ipam"}


@dataclass
class Node:
    """A host with an agent and the plugins."""

    machine: Machine

    def netns(self, name):
        """The path of a fresh network namespace."""
        self.machine.ip("netns", "add", name)
        return f"/run/netns/{name}"

    def inside(self, name, *command, check=True):
        return self.machine.run("nsenter", f"--net=/run/netns/{name}", "--", *command, check=check).stdout

    def pings(self, name, address):
        return "1 received" in self.inside(name, "ping", "-n", "-c1", "-W3", address, check=False)

    def wait_for_link_local(self, link):
        """Until duplicate address detection has ended, the host cannot discover its neighbours in IPv6."""

        def is_usable():
            shown = self.machine.ip("-6", "address", "show", "dev", link)
            return "scope link" in shown and "tentative" not in shown

        wait_until(is_usable, what=f"the link-local address of {link}")

    def attached(self):
        return {entry["ident"] for entry in json.loads(self.machine.weavemesh("ps", "--json").stdout)}

    def assert_nothing_left(self):
        assert self.attached() == set()
        wait_until(lambda: "wmv" not in self.machine.ip("link"), what="the links to go")


@pytest.fixture(scope="module")
def far(running_pair):
    for machine in running_pair:
        prepare_plugins(machine)
        machine.weavemesh("cni", "install")
    return Node(running_pair[1])


@pytest.fixture
def node(running_pair, far):
    yield (near := Node(running_pair[0]))
    for node in (near, far):
        node.assert_nothing_left()
        node.machine.ip("-all", "netns", "delete")


def addresses(result):
    return [str(ip_interface(entry["address"]).ip) for entry in result["ips"]]


def test_add_check_delete(node):
    """ADD, CHECK and DEL. Further DELs of the same attachment and of an unknown one succeed."""
    cni = Libcni(node.machine, [WEAVEMESH])
    cni.add("c1", node.netns("a"))
    cni.check("c1")
    cni.delete("c1")
    for container, netns in (("c1", "/run/netns/a"), ("c1", ""), ("never", "/run/netns/gone")):
        cni.delete(container, netns=netns)


def test_add_twice(node):
    """A second ADD fails, and the DEL after it frees everything."""
    cni = Libcni(node.machine, [WEAVEMESH])
    netns = node.netns("a")
    cni.add("c1", netns)
    with pytest.raises(CniFailed) as caught:
        cni.add("c1", netns)
    assert caught.value.code == 101


def test_all_versions(node):
    """Each version of the specification gets a result in its own format."""
    netns = node.netns("a")
    for version in KNOWN:
        cni = Libcni(node.machine, [WEAVEMESH], version=version)
        result = cni.add("c1", netns)
        assert ("ip4" in result) is (version < "0.3.0")
        if version >= "0.4.0":
            cni.check("c1")
        cni.delete("c1")
    variables = {"CNI_CONTAINERID": "c1", "CNI_NETNS": netns, "CNI_IFNAME": "eth0"}
    nothing = {"variables": variables, "capabilities": {}, "result": None}
    for version, command in (("0.3.1", Libcni.check), ("1.0.0", lambda cni, _: cni.status()), ("2.0.0", Libcni.check)):
        cni = Libcni(node.machine, [WEAVEMESH], version=version, cache={("c1", "eth0"): nothing})
        with pytest.raises(CniFailed) as caught:
            command(cni, "c1")
        assert caught.value.code == 1, "the version lacks this command, or is unknown"


def test_two_interfaces(node):
    """A container can have two interfaces, each with its own attachment."""
    cni = Libcni(node.machine, [WEAVEMESH])
    netns = node.netns("a")
    first = cni.add("c1", netns)
    second = cni.add("c1", netns, ifname="net1")
    assert set(addresses(first)).isdisjoint(addresses(second))
    cni.delete("c1", ifname="net1")
    cni.check("c1")
    cni.delete("c1")


def test_chain_with_portmap_and_bandwidth(node):
    """Our plugin is the first of three, as on Kubernetes. The others use its result."""
    shaped = {"type": "bandwidth", "capabilities": {"bandwidth": True}}
    mapped = {"type": "portmap", "capabilities": {"portMappings": True}}
    cni = Libcni(node.machine, [WEAVEMESH, mapped, shaped])
    capabilities = {
        "portMappings": [{"hostPort": 8088, "containerPort": 80, "protocol": "tcp"}],
        "bandwidth": {"ingressRate": 8_000_000, "ingressBurst": 8_000_000},
    }
    result = cni.add("c1", node.netns("a"), capabilities=capabilities)
    host_end = result["interfaces"][0]["name"]
    assert "tbf" in node.machine.run("tc", "qdisc", "show", "dev", host_end).stdout
    assert "8088" in node.machine.run("iptables", "-t", "nat", "-S").stdout
    # Only our plugin: the CHECK of portmap 1.1.1 looks for the IPv4 rule among those of IPv6.
    Libcni(node.machine, [WEAVEMESH], cache=cni.cache).check("c1")
    cni.delete("c1")
    assert "8088" not in node.machine.run("iptables", "-t", "nat", "-S").stdout


def test_host_ports_without_portmap(node, far):
    """They follow the newest pod that has them, also for a UDP client that keeps sending, and end with it."""
    cni = Libcni(node.machine, [{"type": "weavemesh", "capabilities": {"portMappings": True}}])
    ports = [{"hostPort": 8088, "containerPort": 80, "protocol": protocol} for protocol in ("tcp", "udp")]
    ports.append({"hostPort": 8089, "containerPort": 80, "protocol": "tcp", "hostIP": "127.0.0.1"})
    host, outsider = "192.0.2.1", "192.0.2.2"
    with Servers() as servers, socket_in(far.machine, host, "udp") as steady:

        def start(name):
            servers.listen(pod := node.machine.add_netns(name), 80)
            cni.add(name, f"/run/netns/{name}", capabilities={"portMappings": ports})
            wait_until(lambda: exchange(steady, (host, 8088)).server == f"{name}:80", what=f"UDP to reach {name}")
            return pod

        steady.settimeout(1)
        exchange(steady, (host, 8088))
        old = start("old")
        assert ask(far.machine, host, 8088) == ("old:80", outsider)
        assert ask(old, host, 8088).server == "old:80"
        for address, port in ((host, 8088), ("127.0.0.1", 8088), ("::1", 8088), ("127.0.0.1", 8089)):
            assert ask(node.machine, address, port).server == "old:80"
        assert ask(far.machine, host, 8089).server == REFUSED
        start("new")
        cni.delete("old")
        assert ask(far.machine, host, 8088).server == "new:80"
        cni.delete("new")
        wait_until(lambda: ask(far.machine, host, 8088, seconds=1).server == REFUSED, what="the port to close")


def test_a_later_plugin_fails(node):
    """The DEL after a failure removes what our plugin has made."""
    broken = {"type": "tuning", "sysctl": {"net.ipv4.never.was": "1"}}
    cni = Libcni(node.machine, [WEAVEMESH, broken])
    with pytest.raises(CniFailed, match="tuning ADD"):
        cni.add("c1", node.netns("a"))
    assert cni.cache == {}


def test_a_chained_plugin_still_runs_after_a_node_has_updated_its_configuration(node, tmp_path):
    tuning = {"type": "tuning", "sysctl": {"net.core.somaxconn": "77"}}
    config = tmp_path / "10-weavemesh.conflist"
    config.write_text(json.dumps({"cniVersion": "0.4.0", "plugins": [{"type": "weavemesh"}, tuning]}))
    chain, _ = installation.chained_plugins(file_of(node.machine, BIN_DIR))
    installation.update_configuration(tmp_path, chain=chain)
    updated = json.loads(config.read_text())
    assert [plugin["type"] for plugin in updated["plugins"]] == ["weavemesh", "portmap", "bandwidth", "tuning"]
    cni = Libcni(node.machine, updated["plugins"], name=updated["name"], version=updated["cniVersion"])
    cni.add("c1", node.netns("a"))
    assert node.inside("a", "cat", "/proc/sys/net/core/somaxconn") == "77\n"
    cni.delete("c1")


def test_later_in_a_chain(node, far):
    """After another plugin, ours adds a second interface for the mesh."""
    cni = Libcni(node.machine, [{**BRIDGE, "isDefaultGateway": True, "ipam": HOST_LOCAL}, WEAVEMESH])
    result = cni.add("c1", node.netns("a"))
    assert [one["name"] for one in result["interfaces"]][2:] == ["eth0", result["interfaces"][3]["name"], "mesh0"]
    assert {entry["interface"] for entry in result["ips"]} == {2, 4}
    assert "default via 10.99.0.1 dev eth0" in node.inside("a", "ip", "route")
    other = Libcni(far.machine, [WEAVEMESH])
    there = other.add("c2", far.netns("b"))
    assert node.pings("a", addresses(there)[0])
    # Only our plugin: the CHECK of bridge 1.1.1 expects all addresses of the result on its own interface.
    Libcni(node.machine, [WEAVEMESH], cache=cni.cache).check("c1")
    cni.delete("c1")
    other.delete("c2")


def test_requested_settings(node):
    """A runtime can request address, MAC address and DNS server, by capabilities or CNI_ARGS. Unknown ones are
    ignored.
    """
    cni = Libcni(node.machine, [WEAVEMESH])
    asked = {
        "ips": ["10.32.0.123/12"],
        "mac": "02:11:22:33:44:55",
        "dns": {"servers": ["10.0.0.10"]},
        "unheardOf": {"a": [1]},
    }
    result = cni.add("c1", node.netns("a"), capabilities=asked)
    assert addresses(result)[0] == "10.32.0.123"
    assert result["interfaces"][1]["mac"] == "02:11:22:33:44:55"
    assert "02:11:22:33:44:55" in node.inside("a", "ip", "link", "show", "eth0")
    assert result["dns"] == {"nameservers": ["10.0.0.10"]}
    with pytest.raises(CniFailed) as caught:
        cni.add("c2", node.netns("b"), arguments="IgnoreUnknown=1;IP=10.32.0.123")
    assert caught.value.code == 11, "the address is in use"
    second = cni.add("c2", "/run/netns/b", arguments="IgnoreUnknown=1;IP=10.32.0.124;FOO=bar")
    assert addresses(second)[0] == "10.32.0.124"
    for container in ("c1", "c2"):
        cni.delete(container)


def test_garbage_collection(node):
    """GC frees all attachments of this network that are not valid, even if the library does not know them."""
    cni = Libcni(node.machine, [WEAVEMESH], version="1.1.0")
    other = Libcni(node.machine, [WEAVEMESH], name="othernet", version="1.1.0")
    for name in ("a", "b", "c"):
        cni.add(f"c-{name}", node.netns(name))
    other.add("c-d", node.netns("d"))
    cni.cache.clear()
    cni.collect([("c-a", "eth0")])
    assert node.attached() == {"testnet/c-a/eth0", "othernet/c-d/eth0"}
    cni.collect([])
    other.delete("c-d")


def test_readiness(node):
    """STATUS succeeds while the agent is ready, and returns code 50 without an agent."""
    cni = Libcni(node.machine, [WEAVEMESH], version="1.1.0")
    cni.status()
    node.machine.weavemesh("stop")
    with pytest.raises(CniFailed) as caught:
        cni.status()
    assert caught.value.code == 50
    node.machine.weavemesh("up")
    cni.status()


@pytest.mark.parametrize("main", [{**BRIDGE, "bridge": "wmbr1"}, {"type": "ptp"}], ids=["bridge", "ptp"])
def test_ipam_under_another_plugin(node, far, main):
    """Another plugin makes the interface, and ours gives the address. The pods are reached over the mesh."""
    cni = Libcni(node.machine, [{**main, "ipam": OURS}])
    result = cni.add("c1", node.netns("a"))
    other = Libcni(far.machine, [WEAVEMESH])
    there = other.add("c2", far.netns("b"))
    assert node.attached() == {"ipam:testnet/c1/eth0"}
    node.wait_for_link_local(result["interfaces"][0]["name"])
    for address in addresses(there):
        assert node.pings("a", address)
    assert all(far.pings("b", address) for address in addresses(result))
    cni.check("c1")
    cni.delete("c1")
    cni.delete("c1")
    other.delete("c2")
