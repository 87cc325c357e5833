"""The guides about Docker, other runtimes and names."""

import json
from contextlib import ExitStack

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import PAGE_OF_NGINX, connect, docker_with_images, install_compose, wait_for_name
from tests.toolkit.containerd import containerd, missing_programs, prepare_plugins
from tests.toolkit.lab import wait_until
from tests.toolkit.login import HOME, require, ssh_server

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


@follows("docs/guides/docker.md", "Docker", "Create another network")
def test_docker(guide, dockers, mesh):
    (docker1, docker2), (host1, host2) = dockers, mesh
    guide.run("nginx")
    wait_for_name(host2, "web")
    assert PAGE_OF_NGINX in guide.run("wget")
    assert PAGE_OF_NGINX in host2.run("busybox", "wget", "-qO-", "http://192.0.2.1:8080").stdout

    docker2.start("web")
    guide.run()
    docker1.start("inside", network="backend")
    assert docker1.answers("inside", docker2.address("web"))
    assert host1.answers("192.0.2.4")
    assert docker1("exec", "inside", "ping", "-c1", "-W1", "192.0.2.4", check=False).returncode != 0


@follows("docs/guides/docker.md", "Compose")
def test_compose(guide, hosts):
    host1, host2, host3 = machines = [hosts[f"host{number}"] for number in (1, 2, 3)]
    install_compose(*machines)
    project = guide.file()
    host1.write_file(f"{HOME}/mesh.yaml", guide.file())

    def fetch(url):
        return host1.run("curl", "-s", url).stdout

    with ExitStack() as stack:
        for machine in machines:
            machine.write_file(f"{HOME}/compose.yaml", project)
            docker = stack.enter_context(docker_with_images(machine))
            docker("tag", "alpine", "busybox")
        for machine in (host2, host3):
            stack.enter_context(ssh_server(machine, client=host1))
        connect(*machines)
        guide.run("curl")
        assert docker.answers("shop-api-1", "192.0.2.4")
        guide.run("weavemesh apply")
        assert docker("exec", "shop-api-1", "ping", "-c1", "-W1", "192.0.2.4", check=False).returncode
        replies = set()
        wait_until(lambda: replies.add(fetch("http://localhost:8000")) or len(replies) == 3, what="all replicas")
        with guide.running("weavemesh ui") as terminal:
            url = terminal.wait_for("Ctrl-C").split()[1]

            def edges():
                view = json.loads(fetch(f"{url}view"))
                names = [end[4] or end[1] for end in view.get("ends", ())]
                return {(names[edge[0]], names[edge[1]], "denied" in edge) for edge in view.get("connections", ())}

            wait_until(lambda: {("web", "api", False), ("api", "192.0.2.4", True)} <= edges(), what="the map")
        for machine in machines:
            machine.run("sh", "-c", "docker rm -f $(docker ps -q)")


@follows("docs/guides/dns.md", "Containers", "Hosts", "Other names")
@pytest.mark.usefixtures("dockers")
def test_names(guide, mesh):
    require("dig")
    host1, host2 = mesh
    guide.run("nginx")
    wait_for_name(host2, "web")
    assert PAGE_OF_NGINX in guide.run("wget")
    guide.run("dns list")
    ask = ("dig", "+short", "printer.mesh.internal", "@169.254.1.1")
    assert host1.run(*ask).stdout == "192.168.1.9\n"
    guide.run()
    assert host1.run(*ask).stdout == ""


@follows("docs/guides/container-runtimes.md", "Install the CNI plugin", "Use only the addresses")
def test_cni(guide, mesh):
    if reason := missing_programs("containerd", "runc"):
        pytest.skip(reason)
    host1, host2 = mesh
    far = str(host2.add_pod("far").ipv4)
    prepare_plugins(host1)
    guide.run()
    with containerd(host1, namespaces=["default"]) as runtime:
        runtime.run_container("routed", "ping", "-c1", "-W10", far)
        host1.write_file("/etc/cni/net.d/00-blue.conflist", guide.file())
        # The packet filter drops packets from a new bridge until the agent has noticed it.
        runtime.run_container("bridged", "sh", "-c", f"until ping -c1 -W1 {far}; do sleep 1; done")
    assert json.loads(host1.ip("-json", "-stats", "link", "show", "blue0"))[0]["stats64"]["rx"]["packets"]
    wait_until(lambda: host1.weavemesh("ps", "--json").stdout.strip() == "[]", what="the end of the containers")
    guide.run_inline("weavemesh cni uninstall")


@follows("docs/guides/container-runtimes.md", "Attach a container by hand", "See what runs where")
@pytest.mark.usefixtures("mesh")
def test_attaching_by_hand(guide):
    guide.run("weavemesh ps", varying=[r"netns-\d+"])
    guide.repeat("ps --all")
    guide.run_inline("weavemesh detach web")
