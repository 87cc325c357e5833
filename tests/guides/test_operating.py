"""The guides about the cluster secret, removing hosts, the map and monitoring."""

import json
import re

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import connect, copy_secret
from tests.toolkit.agent import SECRET_FILE, kill_agent, undisturbed, wait_until_well
from tests.toolkit.lab import PROJECT, running, wait_until
from tests.toolkit.login import HOME, install, ssh_server
from tests.toolkit.skips import require

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


def peer(machine, nickname):
    """What this host knows of another one."""
    return next(peer for peer in machine.status()["peers"] if peer["nickname"] == nickname)


def removed(machine):
    """The hosts that this one lists as removed."""
    return re.findall(r"(host\d).*\bremoved\b", machine.weavemesh("status", "peers", check=False).stdout)


def fetch(machine, url):
    return machine.run("busybox", "wget", "-qO-", url, check=False).stdout


@pytest.mark.long
@follows("docs/guides/secrets.md", "Rotate the secret on hosts")
def test_changing_the_secret(guide, mesh):
    host1, host2 = mesh
    old = host1.run("cat", SECRET_FILE).stdout
    pods = host1.add_pod("web"), host2.add_pod("db")
    with ssh_server(host2, client=host1), undisturbed(*pods):
        guide.run("scp")
        guide.run("secret rotate")
        for machine in mesh:
            wait_until(lambda: "not accepted" not in machine.weavemesh("status", check=False).stdout, what="step 2")  # noqa: B023
        guide.run()
        wait_until_well(*mesh)
    assert host1.run("cat", SECRET_FILE).stdout == host2.run("cat", SECRET_FILE).stdout != old


@pytest.mark.long
@follows("docs/guides/secrets.md", "Expel a compromised host")
def test_excluding_a_compromised_host(guide, hosts):
    host1, host2, host3 = hosts["host1"], hosts["host2"], hosts["host3"]
    connect(host1, host2, host3)
    host3.ip("link", "set", "eth0", "down")
    with ssh_server(host2, client=host1):
        guide.run()
    assert removed(host1) == ["host3"]
    assert host1.run("cat", SECRET_FILE).stdout != host3.run("cat", SECRET_FILE).stdout
    wait_until_well(host1, host2)


@pytest.mark.long
@follows("docs/guides/hosts.md", "Remove a dead host")
def test_removing_dead_hosts(guide, hosts):
    require("jq")
    host1, host2, host3 = hosts["host1"], hosts["host2"], hosts["host3"]
    connect(host1, host2, host3)
    kill_agent(host3)
    wait_until(lambda: not peer(host1, "host3")["reachable"], what="host3 to be missed")
    guide.run("rmpeer host3", varying=[r"its \d+ addresses"])
    assert removed(host1) == ["host3"]
    kill_agent(host2)
    wait_until(lambda: not peer(host1, "host2")["reachable"], what="host2 to be missed")
    guide.run()
    assert sorted(removed(host1)) == ["host2", "host3"]


@pytest.mark.long
@follows("docs/guides/hosts.md", "Hosts that come and go")
def test_inviting_an_ephemeral_host(lab, guide, hosts):
    host1, host2 = hosts["host1"], hosts["host2"]
    host1.weavemesh("up", "--init")
    guide.run()
    host2.restart_agent()
    wait_until(lambda: peer(host1, "host2")["is_ephemeral"], what="the host to say so")
    lab.power_off(host2)
    wait_until(lambda: "host2 is silent" in host1.weavemesh("status", check=False).stdout, what="the note")
    host1.weavemesh("status")


@follows("docs/guides/monitoring.md", "Open the live map", "Open the map from another machine")
def test_the_map(guide, host1, hosts):
    token = r"(?<=6786/)[\w-]+"
    with guide.running("weavemesh ui", varying=[token]) as terminal:
        url = terminal.wait_for("Ctrl-C").split()[1]
        assert "<title>" in fetch(host1, url)
    with ssh_server(host1, client=hosts["laptop"]), guide.running("ssh") as terminal:
        url = terminal.wait_for("Ctrl-C").split()[1]
        assert "<title>" in fetch(hosts["laptop"], url)
    wait_until(lambda: not host1.processes("weavemesh ui"), what="the end of the command")


@pytest.mark.long
@follows("docs/guides/monitoring.md", "Prometheus on plain hosts", "Large meshes")
@pytest.mark.parametrize("service_host", ["host1"], indirect=True)
def test_prometheus(guide, lab, service_host):
    require("prometheus")
    host1, host2, laptop = machines = [service_host, lab.machine("host2"), lab.machine("laptop")]
    lab.switch(machines)
    install({machine: f"192.0.2.{number}" for number, machine in enumerate(machines, start=1)})
    host1.weavemesh("up", "--init", "--enable")
    copy_secret(host1, host2)
    guide.run_inline("weavemesh set --metrics-addr")
    guide.run_inline("weavemesh stop")
    host2.weavemesh("up", "--metrics-addr", "0.0.0.0:6782", "host1")
    laptop.write_file(f"{HOME}/alerts.yaml", (PROJECT / "deploy/monitoring/alerts.yaml").read_text())
    laptop.write_file(f"{HOME}/prometheus.yml", f"global: {{scrape_interval: 2s}}\n{guide.file()}{guide.file()}")

    def ask(path):
        return json.loads(fetch(laptop, f"http://127.0.0.1:9090/api/v1/{path}") or "{}").get("data", [])

    options = (f"--config.file={HOME}/prometheus.yml", f"--storage.tsdb.path={HOME}/data")
    with running(laptop.start("prometheus", *options)):
        wait_until(lambda: len(ask("series?match[]=weavemesh_peer_live")) == 2, what="the metrics of both hosts")
        assert ask("rules")["groups"]
        assert "weavemesh_peer_rx_bytes_total" in fetch(laptop, "http://host1:6782/metrics")
        assert "weavemesh_peer_rx_bytes_total" not in ask("label/__name__/values")
