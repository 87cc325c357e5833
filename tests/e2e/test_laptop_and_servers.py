"""A laptop that is a device administers protected hosts, and the commands explain what their policy does."""

import json
import re
import subprocess
from urllib.request import ProxyHandler, build_opener

import pytest

from tests.toolkit.agent import addresses_of, wait_until_well
from tests.toolkit.device import bring_up_device
from tests.toolkit.lab import BIN, running, wait_until
from tests.toolkit.login import HOME, admit, install, ssh_server
from tests.toolkit.mesh_file import KEY_FILE, apply, found_mesh
from tests.toolkit.skips import require

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(900)]

WEAVEMESH = str(BIN / "weavemesh")
SERVERS = 'policies: {servers: {for: "host:*", in: [{from: role=admin, ports: tcp/22}]}}'
OUTSIDE = "table inet wm_uplink { chain in { type filter hook input priority 0; iifname eth0 tcp dport 22 drop; }; }"


@pytest.fixture(scope="module")
def machines(module_lab):
    """The laptop is a device of office. It knows the hosts only by their mesh names, and has the admin key."""
    require("resolvconf")
    laptop, office, dock = module_lab.lan("laptop", "office", "dock")
    for machine in (laptop, office, dock):
        install({machine: "127.0.1.1"})
    found_mesh(office, dock)
    wait_until_well(office, dock)
    laptop.write_file(f"{HOME}/.config/weavemesh/admin.key", office.run("cat", KEY_FILE).stdout)
    laptop.environment["HOME"] = HOME
    laptop.run("ln", "-sf", "/run/resolvconf/resolv.conf", "/etc/resolv.conf")
    laptop.run("resolvconf", "-u")
    bring_up_device(laptop, office.weavemesh("device", "add", "laptop", "--label=role=admin").stdout)
    apply(office, SERVERS, "--yes")
    for host in (office, dock):
        host.nft(OUTSIDE)
    with ssh_server(office, client=laptop), ssh_server(dock, client=laptop):
        yield laptop, office, dock


@pytest.fixture(scope="module")
def web(machines):
    _, office, dock = machines
    web, _ = dock.add_container("web")
    wait_until(lambda: "\nweb " in office.weavemesh("ps", "--all").stdout, what="web on office")
    return web


def why(machine, question):
    return " ".join(json.loads(machine.weavemesh("why", "--json", *question.split()).stdout))


def answering(result):
    return sorted(line["host"] for line in map(json.loads, result.stdout.splitlines()) if "answer" in line)


def test_the_laptop_reaches_all_hosts_by_name_and_by_address(machines):
    laptop, office, _ = machines
    address = addresses_of(office)[0]
    admit(office, client=laptop, name=address)
    for on, hosts in (("office", ["office"]), ("all", ["dock", "office"]), (f"{address},all", [address, "dock"])):
        assert answering(laptop.weavemesh("--on", on, "status", "--json")) == hosts


def test_a_laptop_without_a_rule_is_told_why_and_the_advised_policy_admits_it(machines):
    laptop, office, dock = machines
    laptop.run(WEAVEMESH, "apply", "--on", "office", "--yes", "-", stdin=SERVERS.replace("host:*", "host:office"))
    try:
        closed = laptop.weavemesh("--on", "all", "ps", check=False, timeout_s=200)
        (question,) = re.findall(r"`weavemesh (--on office why [^`]+)`", closed.stderr)
        answer = " ".join(laptop.weavemesh(*question.split()).stdout.split())
        (policy,) = re.findall(r"ingress is denied: .*?`(\{for: [^`]+)`", answer)
        apply(office, f"policies: {{advised: {policy}}}", "--yes")
        wait_until(lambda: not laptop.weavemesh("--on", "dock", "status", check=False).returncode, what="the login")
        assert "ingress is allowed: advised allows it" in why(dock, "laptop dock:22")
        closed = laptop.weavemesh("--on", "office", "status", check=False)
        assert (closed.returncode, "`weavemesh why DEVICE HOST tcp/22`" in closed.stderr) == (1, True)
    finally:
        apply(office, SERVERS, "--yes")


def test_why_gives_the_kernels_verdict_at_each_address_of_a_host(machines, web):
    laptop, office, dock = machines
    cases = [
        *((web, dock, address, False) for address in (*addresses_of(office), *addresses_of(dock))),
        *((web, dock, address, False) for address in ("169.254.1.1", "192.0.2.3")),
        *((laptop, office, address, False) for address in (*addresses_of(office), *addresses_of(dock))),
        *((dock, dock, address, False) for address in addresses_of(office)),
        (dock, dock, addresses_of(dock)[0], True),
        (web, office, "192.0.2.2", True),
    ]
    for client, asked, address, is_open in cases:
        assert client.reaches(address, 80, seconds=20 if is_open else 0.5) == is_open, (client.name, address)
        assert ("ingress is denied: servers" in why(asked, f"{client.name} {address} 80")) != is_open
    assert "uplink of office" in why(dock, "web 192.0.2.2 80")


def test_flows_and_the_map_show_the_connections_to_a_host(machines, web):
    laptop, office, dock = machines

    def flows(host, *options):
        listed = json.loads(host.weavemesh("flows", "--json", *options).stdout)
        return {(flow["source_name"], flow["destination_name"], flow["port"], *flow["policies"]) for flow in listed}

    def knock():
        for client, address in ((web, addresses_of(office)[1]), (web, "192.0.2.3"), (laptop, addresses_of(office)[0])):
            assert not client.reaches(address, 81, seconds=0.2)

    denied = {("web", "office", 81, "servers"), ("laptop", "office", 81, "servers")}
    wait_until(lambda: knock() or denied <= flows(office, "--dropped"), what="the denials")
    assert ("web", "dock", 81, "servers") in flows(dock, "--dropped", "--to=dock")
    before = office.status()["policy"]["denied_ingress"]
    assert not laptop.reaches(addresses_of(dock)[1], 82, seconds=0.2)
    wait_until(lambda: ("laptop", "dock", 82, "servers") in flows(office, "--dropped"), what="the device's denial")
    assert office.status()["policy"]["denied_ingress"] > before > 0
    assert office.status()["policy"]["protected_by"] == ["servers"]

    with running(laptop.start(WEAVEMESH, "ui", "--on", "all", stdout=subprocess.PIPE)) as ui, ui.stdout:
        url = ui.stdout.readline().split()[1]

        def lines():
            view = laptop.call(lambda: json.load(build_opener(ProxyHandler({})).open(f"{url}view")))
            ends = view["ends"]
            return {(ends[line[0]][2], *ends[line[1]][0:3:2], *line[2:4]) for line in view["connections"]}

        wanted = {("laptop", "host", name, "tcp/22", "allowed") for name in ("office", "dock")}
        wanted |= {("web", "host", name, "tcp/81", "denied") for name in ("office", "dock")}
        wait_until(lambda: wanted <= lines(), what="the lines to the hosts")
    assert ("laptop", "dock", 22) in flows(dock)


def test_check_passes_between_protected_hosts(machines):
    laptop, office, dock = machines
    wait_until_well(office, dock)
    assert answering(laptop.weavemesh("--on", "all", "check", "--json", timeout_s=200)) == ["dock", "office"]
