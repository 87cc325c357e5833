"""`kubectl weavemesh` works from its own wheel, on a laptop outside the mesh, with the guide's role and no other right.

The tests share one cluster whose nodes have names with a domain. Those that break something come last.
"""

import io
import json
import subprocess
import sys
import urllib.request
import venv
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from socket import inet_ntoa

import dpkt
import pytest

from scripts import plugin_wheel
from tests.guides.guide import Guide
from tests.guides.terminal import Terminal
from tests.kubernetes.cluster import NODES, Cluster, cluster_name
from tests.kubernetes.image import project_image
from tests.kubernetes.installer import INSTALLERS
from tests.kubernetes.pod import WEB_PORT, apply, service, start_pods, web
from tests.kubernetes.product import NAMESPACE
from tests.kubernetes.programs import program
from tests.kubernetes.waiting import wait_until
from tests.toolkit.login import HOME, install
from tests.toolkit.pages import blocks
from weavemesh.cli.commands import PLUGIN_COMMANDS

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

PAGE = "docs/guides/other-hosts.md"
DOMAIN = "eu.example.com"
N1, N2, N3 = ALL = [f"n{number}.{DOMAIN}" for number in (1, 2, 3)]
DENIED_PORT = 5432
POLICY = {
    "apiVersion": "networking.k8s.io/v1",
    "kind": "NetworkPolicy",
    "metadata": {"name": "only-http"},
    "spec": {"podSelector": {"matchLabels": {"app": "db"}}, "ingress": [{"ports": [{"port": WEB_PORT}]}]},
}


@pytest.fixture(scope="module")
def cluster(_can_run):
    with Cluster(
        NODES, name=cluster_name(), images=[project_image()], installer=INSTALLERS["plain"], domain=DOMAIN
    ) as cluster:
        yield cluster


class Laptop:
    """Has kubectl and the plugin, but not weavemesh. Its user is alice, and the file `bob` is another kubeconfig."""

    def __init__(self, mesh, plugin):
        self.mesh, self.machine = mesh, mesh.cluster.add_host("laptop")
        install({self.machine: "10.200.0.100"})
        self.machine.run("rm", "/usr/local/sbin/weavemesh")
        self.machine.run("ln", "-s", program("kubectl"), str(plugin), "/usr/local/sbin/")
        self.machine.write_file(f"{HOME}/bob", mesh.cluster.control.kubeconfig_of("bob"))

    def log_in(self, user, *groups):
        kubeconfig = self.mesh.cluster.control.kubeconfig_of(user, groups=groups)
        self.machine.write_file(f"{HOME}/.kube/config", kubeconfig)

    def start(self, line):
        return Terminal(self.machine, f"kubectl weavemesh {line}")

    def run(self, line, *, status=0):
        """What it prints, without the breaks of lines."""
        with self.start(line) as terminal:
            assert (terminal.wait(), "Traceback" in terminal.printed) == (status, False), str(terminal)
            return " ".join(terminal.printed.split())

    def lines(self, line, *, status=0):
        """The lines of JSON, by node."""
        self.run(f"{line} >lines.json", status=status)
        lines = [json.loads(text) for text in self.read("lines.json").splitlines()]
        assert len({line["host"] for line in lines}) == len(lines)
        return {line["host"]: line for line in lines}

    def answers(self, line):
        return {node: line["answer"] for node, line in self.lines(line).items()}

    def read(self, name):
        path = Path(f"/proc/{self.machine.init_pid}/root{HOME}/{name}")
        return path.read_bytes() if path.exists() else b""

    def fetch(self, url):
        def get():
            with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(url, timeout=60) as response:
                return response.read().decode()

        return self.machine.call(get)


@pytest.fixture(scope="module")
def laptop(mesh, tmp_path_factory):
    folder = tmp_path_factory.mktemp("plugin")
    plugin_wheel.build(folder)
    venv.create(folder, symlinks=True)
    pip = [sys.executable, "-m", "pip", "--python", folder / "bin/python", "--quiet"]
    subprocess.run([*pip, "install", *folder.glob("*.whl")], check=True)
    laptop = Laptop(mesh, folder / "bin/kubectl-weavemesh")
    laptop.log_in("admin", "system:masters")
    Guide(blocks(PAGE, "Grant access to the plugin"), mesh.cluster.lab, host="laptop").run()
    laptop.log_in("alice")
    return laptop


@pytest.fixture(scope="module")
def pods(mesh):
    """A client on n2, and on n3 a server that accepts only one port. The plugin lists n1 first."""
    apply(mesh.cluster, POLICY)
    client, server = start_pods(
        mesh.cluster, web("web", replicas=1, node=N2), web("db", replicas=1, node=N3), service("db")
    )
    wait_until(lambda: client.reaches(server.address) and not client.answers(server.address), what="the policy")
    for node in mesh.cluster.nodes:
        known = partial(mesh.run_on_node, node, "ps", "--all", "--json")
        wait_until(lambda known=known: all(pod.name in known().stdout for pod in (client, server)), what="their names")
    return client, server


def send_denied(pods):
    client, server = pods
    assert not client.network.reaches(server.address, DENIED_PORT, seconds=1)


def others_in_pods(mesh):
    """Node and command of the processes in the agents' containers besides the agents, also of zombies."""
    return [
        (name, line)
        for name, node in mesh.cluster.nodes.items()
        for pid in [str(mesh.agent_pid(name))]
        for line in node.machine.run("pgrep", "-a", "--ns", pid, "--nslist", "pid").stdout.splitlines()
        if line.split()[0] != pid
    ]


def test_the_user_has_no_other_right(laptop):
    for question in ("list pods -n default", "patch nodes", "list services -A", f"get secrets -n {NAMESPACE}"):
        with Terminal(laptop.machine, f"kubectl auth can-i {question}") as terminal:
            assert (terminal.wait(), terminal.printed.split()[-1]) == (1, "no"), str(terminal)


def test_status(laptop, mesh):
    Guide(blocks(PAGE, "Use the kubectl plugin"), mesh.cluster.lab).repeat("status")
    assert "all is well" in laptop.run("status --on n2")
    answers = laptop.answers("status --json")
    assert {node: answer["agent"]["name"] for node, answer in answers.items()} == {
        node: mesh.status(node)["agent"]["name"] for node in ALL
    }


@pytest.mark.parametrize("part", ["peers", "connections", "targets", "ipam", "pods", "multicast"])
def test_the_parts_of_the_status(laptop, part):
    printed = laptop.run(f"status {part}")
    assert all(node in printed for node in ALL)
    assert sorted(laptop.answers(f"status {part} --json --on n1,{N3}")) == [N1, N3]


@pytest.mark.parametrize("websockets", ["true", "false"])
def test_the_role_is_enough_for_websockets_and_for_spdy(laptop, websockets):
    """Without the right to use WebSockets, kubectl would fall back to SPDY. So its log must show no refusal."""
    pod = laptop.mesh.agent_pod(N1)
    setting = f"KUBECTL_REMOTE_COMMAND_WEBSOCKETS={websockets}"
    line = f"export {setting}; kubectl weavemesh ps && kubectl -v6 -n {NAMESPACE} exec {pod} -- weavemesh version"
    with Terminal(laptop.machine, line) as terminal:
        assert (terminal.wait(), "forbidden" in terminal.printed.lower()) == (0, False), str(terminal)


def test_ps(laptop, pods):
    printed = laptop.run("ps")
    assert all(pod.address in printed for pod in pods)
    assert [len(answer) for _, answer in sorted(laptop.answers("ps --json").items())] == [0, 1, 1]
    assert all(pod.address in laptop.run("ps --all") for pod in pods)


def test_why(laptop, pods):
    client, server = pods
    denied = laptop.run(f"why default/{client.name} default/{server.name} tcp/{DENIED_PORT}")
    assert "ingress is denied" in denied
    assert "only-http" in denied
    assert f"packets to {N3}" in denied, "the node of the client explains"
    through_service = laptop.run(f"why {client.name} db tcp/80")
    assert f"leads to default/{server.name} at tcp/{WEB_PORT}" in through_service
    assert "ingress is allowed" in through_service
    assert list(laptop.answers(f"why {client.name} {server.name} --json")) == [N2]
    assert "`weavemesh ps --all`" in laptop.run("why nothing db tcp/80", status=1)


def test_flows(laptop, pods):
    client, _ = pods
    send_denied(pods)
    wait_until(lambda: "only-http" in laptop.run("flows --dropped"), what="the denied connection")
    flows = laptop.answers("flows --dropped --json")
    assert flows[N1] == []
    assert (client.address, DENIED_PORT) in [(flow["source"], flow["port"]) for flow in flows[N3]]
    assert "kubectl exec" not in laptop.run(f"flows --pod {client.name}")


@pytest.mark.parametrize("line", ["flows --follow --dropped", "policy watch"])
def test_following(laptop, pods, line):
    with laptop.start(line) as terminal:
        wait_until(lambda: send_denied(pods) or f"tcp/{DENIED_PORT}" in terminal.printed, what="a denied connection")
        terminal.press_ctrl_c()
        assert "Traceback" not in terminal.printed
    wait_until(lambda: not others_in_pods(laptop.mesh), what="the end of the sessions")


@pytest.mark.usefixtures("pods")
def test_policy(laptop):
    assert "only-http" in laptop.run("policy list")
    assert "use `kubectl`" in laptop.run("policy delete only-http --on n1", status=1)


def test_check_and_netcheck(laptop):
    assert {node: answer["ok"] for node, answer in laptop.answers("check --json").items()} == dict.fromkeys(ALL, True)
    assert laptop.run("netcheck").count("is not behind a NAT") == NODES


def test_mirror(laptop, pods):
    client, server = pods
    assert "are copied" in laptop.run(f"mirror {server.name} --to {client.name}")
    assert [node for node, mirrors in laptop.answers("mirror --json").items() if mirrors] == [N3]
    assert "no longer" in laptop.run(f"mirror {server.name} --stop")
    elsewhere = laptop.run(f"mirror {server.name} --to {client.name} --on n1", status=1)
    command = f"--on {N3} mirror {server.name} --to {client.name}"
    assert f"`kubectl weavemesh {command}`" in elsewhere
    assert "are copied" in laptop.run(command)
    assert "no longer" in laptop.run(f"mirror {server.name} --stop")


def test_report_version_and_help(laptop, mesh):
    reports = laptop.answers("report")
    assert sorted(node for node, report in reports.items() if report["agent"]) == ALL
    assert mesh.secret not in json.dumps(reports)
    assert laptop.run("version --on all").count(mesh.run(N1, "version").strip()) == NODES
    assert "What to do" in laptop.run("help no-access")
    printed = laptop.run("help").split()
    assert all(command in printed for command in PLUGIN_COMMANDS)


def test_dns_and_ipam(laptop, pods):
    laptop.run("dns add printer 192.168.1.9 --on n2")
    wait_until(lambda: "192.168.1.9" in laptop.run("dns list --on n1"), what="the name on another node")
    assert "printer" in laptop.run("dns list")
    laptop.run("dns remove printer --on n2")
    assert pods[1].name in laptop.run(f"ipam lookup {pods[1].address} --on n3")


def test_rotate_key(laptop, mesh, pods):
    def keys():
        return {
            node: mesh.cluster.nodes[node].machine.run("cat", "/var/lib/weavemesh/wireguard.key").stdout for node in ALL
        }

    before = keys()
    assert "--on" in laptop.run("rotate-key", status=2)
    laptop.run("rotate-key --on n2")
    assert [node for node, key in keys().items() if key != before[node]] == [N2]
    wait_until(lambda: pods[0].reaches(pods[1].address), what="the tunnel with the new key")


def test_rmpeer_refuses_a_node_that_runs(laptop):
    assert "is running" in laptop.run("rmpeer n3 --on n1", status=1)


def packets(pcap):
    """Source, destination and payload of the complete packets."""
    try:
        frames = [dpkt.ethernet.Ethernet(frame).data for _, frame in dpkt.pcap.Reader(io.BytesIO(pcap))]
    except dpkt.NeedData:
        return []
    return [(inet_ntoa(packet.src), inet_ntoa(packet.dst), packet.data.data) for packet in frames]


@contextmanager
def capturing(laptop, pods):
    """The block begins when a request of the client is in the file."""
    client, server = pods
    laptop.machine.run("rm", "-f", f"{HOME}/db.pcap")

    def has_request():
        assert client.reaches(server.address)
        seen = [(source, destination, payload[:13]) for source, destination, payload in packets(laptop.read("db.pcap"))]
        return (client.address, server.address, b"GET /hostname") in seen

    with laptop.start(f"capture default/{server.name} tcp port {WEB_PORT} >db.pcap") as terminal:
        wait_until(has_request, what="a packet in the capture")
        yield terminal


@contextmanager
def following(laptop):
    """The block begins when all nodes have a session."""
    with laptop.start("flows --follow") as terminal:
        wait_until(lambda: len({node for node, _ in others_in_pods(laptop.mesh)}) == NODES, what="the sessions")
        yield terminal


@contextmanager
def showing_the_map(laptop):
    """Gives the terminal and the address of the page, when the map has asked all nodes."""
    with laptop.start("ui") as terminal:
        url = next(word for word in terminal.wait_for("Ctrl-C").split() if word.startswith("http://"))

        def asked():
            return sorted(host["name"] for host in json.loads(laptop.fetch(f"{url}view"))["hosts"] if host["is_asked"])

        wait_until(lambda: asked() == ALL, what="all nodes on the map")
        yield terminal, url


def test_ui(laptop, pods):
    client, server = pods
    send_denied(pods)
    with showing_the_map(laptop) as (_, url):
        assert "<title>" in laptop.fetch(url)
        wait_until(lambda: "only-http" in laptop.fetch(f"{url}view"), what="the denied connection")
        why = laptop.fetch(f"{url}why?one={client.address}&other={server.address}&port=tcp/{DENIED_PORT}")
        assert "ingress is denied" in why


@pytest.mark.parametrize("end", ["ctrl-c", "kill", "kill-only-the-plugin", "cut-link"])
def test_nothing_stays_in_the_pods(laptop, mesh, pods, end):
    machine, switch = laptop.machine, mesh.cluster.network.machine
    with following(laptop) as other, showing_the_map(laptop) as (ui, _), capturing(laptop, pods) as capture:
        assert [node for node, line in others_in_pods(mesh) if "tcpdump" in line] == [N3]
        if end == "ctrl-c":
            for terminal in (capture, ui, other):
                terminal.press_ctrl_c()
                assert "Traceback" not in terminal.printed
        elif end == "cut-link":
            switch.ip("link", "set", "port100", "nomaster")
        else:
            pattern = "python.* /usr/local/sbin/kubectl-weavemesh" + ("|^kubectl " if end == "kill" else "")
            machine.run("kill", "-9", *map(str, machine.processes(pattern)))
        try:
            wait_until(lambda: not others_in_pods(mesh), seconds=150, what="the end of all processes in the pods")
        finally:
            switch.ip("link", "set", "port100", "master", "wmbr0")
    wait_until(lambda: not machine.processes("kubectl"), what="the end of kubectl")


def test_a_user_without_the_role_learns_which_one_is_missing(laptop, mesh):
    printed = laptop.run("status --kubeconfig bob", status=1)
    assert '"bob" cannot list' in printed
    assert "role weavemesh-plugin" in printed
    create = partial(mesh.cluster.kubectl, "-n", NAMESPACE, "create")
    create("role", "look", "--verb=get,list", "--resource=pods")
    create("rolebinding", "look", "--role=look", "--user=bob")
    wait_until(lambda: "pods/exec" in laptop.run("status --kubeconfig bob", status=1), what="the new role")
    assert "role weavemesh-plugin" in laptop.run("ps --kubeconfig bob", status=1)


def test_a_wrong_namespace_is_named(laptop, mesh):
    printed = laptop.run("status -n default", status=1)
    assert "namespace default; check --context" in printed
    assert "-n and --namespace name the namespace of the agents" in printed
    laptop.machine.write_file(f"{HOME}/admin", mesh.cluster.control.kubeconfig_of("a", groups=["system:masters"]))
    printed = laptop.run("status -n default --kubeconfig admin", status=1)
    assert "no agent of weavemesh runs in the namespace default" in printed


def errors(laptop):
    """By node. The other nodes have answered."""
    lines = laptop.lines("ps --json", status=1)
    assert sorted(lines) == ALL
    return {node: line["error"] for node, line in lines.items() if "answer" not in line}


def test_a_node_without_kubelet_is_named(laptop, mesh, pods):
    services = mesh.cluster.nodes[N1].services
    services.stop("kubelet")
    try:
        assert list(errors(laptop)) == [N1]
        assert f"{N1} no answer" in laptop.run("status", status=1)
        assert "is allowed" in laptop.run(f"why {pods[0].name} {pods[1].name} tcp/{WEB_PORT}")
    finally:
        services.start_again("kubelet")


def test_a_node_whose_agent_does_not_start_is_named(laptop, mesh):
    kubectl = partial(mesh.cluster.kubectl, "-n", NAMESPACE)
    wait_until(lambda: "weavemesh" in mesh.run(N1, "version", check=False), what="the kubelet of n1")
    pod = mesh.agent_pod(N3)
    kubectl("set", "image", pod, "agent=wm.test/missing:1")
    kubectl("wait", "--for=condition=Ready=false", "--timeout=120s", pod)
    ((node, error),) = errors(laptop).items()
    assert node == N3
    assert f"describe pod {pod.removeprefix('pod/')}" in error["remedy"]
