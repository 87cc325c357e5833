"""The guides about Docker, other runtimes and names."""

import json
from contextlib import ExitStack

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import PAGE_OF_NGINX, connect, docker_with_images, wait_for_name
from tests.toolkit.agent import resolve
from tests.toolkit.compose import install_compose
from tests.toolkit.containerd import containerd, prepare_plugins
from tests.toolkit.lab import wait_until
from tests.toolkit.login import HOME, ssh_server
from tests.toolkit.nginx import nginx
from tests.toolkit.pages import blocks
from tests.toolkit.real_images import import_debian, import_redis

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]


@follows("docs/guides/docker.md", "Single containers", "Create another network", "Internal networks")
def test_docker(guide, dockers, mesh):
    (docker1, docker2), (host1, host2) = dockers, mesh
    guide.run("nginx")
    wait_for_name(host2, "web")
    assert PAGE_OF_NGINX in guide.run("wget")
    assert PAGE_OF_NGINX in host2.run("busybox", "wget", "-qO-", "http://192.0.2.1:8080").stdout

    assert PAGE_OF_NGINX in guide.run()

    docker2.start("web")
    docker1.start("inside", network="backend")
    assert docker1.answers("inside", docker2.address("web"))
    assert host1.answers("192.0.2.4")
    assert docker1("exec", "inside", "ping", "-c1", "-W1", "192.0.2.4", check=False).returncode != 0


@follows("docs/guides/docker.md", "Compose", "Isolate the project")
def test_compose(guide, hosts):
    host1, host2 = machines = hosts["host1"], hosts["host2"]
    install_compose(*machines)
    project = guide.file()
    (proxy,) = blocks("docs/guides/self-hosting.md", "nginx in a Compose project")

    def fetch(url):
        return host1.run("curl", "-s", url).stdout

    with ExitStack() as stack:
        first, second = (stack.enter_context(docker_with_images(machine)) for machine in machines)
        for docker in (first, second):
            docker.machine.write_file(f"{HOME}/compose.yaml", project)
            docker("tag", "alpine", "busybox")
        stack.enter_context(ssh_server(host2, client=host1))
        connect(*machines)
        guide.run("--scale")
        guide.repeat("curl")
        guide.run("weavemesh apply")
        second.start("stranger")
        address = second.endpoint("shop-api-1", network="shop_weavemesh-project")["IPAddress"]
        assert second("exec", "stranger", "ping", "-c1", "-W1", address, check=False).returncode
        replies = set()
        wait_until(lambda: replies.add(fetch("http://localhost:8000")) or len(replies) == 2, what="both replicas")
        with guide.running("weavemesh ui") as terminal:
            url = terminal.wait_for("Ctrl-C").split()[1]

            def edges():
                view = json.loads(fetch(f"{url}view"))
                names = [end[4] or end[1] for end in view.get("ends", ())]
                return {(names[edge[0]], names[edge[1]], "denied" in edge) for edge in view.get("connections", ())}

            wait_until(lambda: {("web", "api", False), ("stranger", "api", True)} <= edges(), what="the map")
        web = first.namespace("shop-web-1")
        stack.enter_context(nginx(web, f"listen 8080; {proxy.text}"))
        wait_until(lambda: "hello" in web.run("curl", "-s", "localhost:8080", check=False).stdout, what="nginx")
        second("rm", "-f", "shop-api-1", "shop-api-2")
        second.start("takes-an-address")
        host2.run("sh", "-c", f"cd {HOME} && docker compose up --wait")
        new = second.id("shop-api-1")[:12]
        wait_until(lambda: new in web.run("curl", "-sm3", "localhost:8080", check=False).stdout, what="the new api")
        for machine in machines:
            machine.run("sh", "-c", "docker rm -f $(docker ps -q)")


@follows("docs/guides/docker.md", "Move a service with data")
def test_moving_a_volume(guide, dockers, mesh):
    host1, host2 = mesh
    install_compose(*mesh)
    project = guide.file()
    for docker in dockers:
        docker.machine.write_file(f"{HOME}/compose.yaml", project)
        import_redis(docker)
        import_debian(docker)

    def in_volume(docker, script):
        return docker("run", "--rm", "--network=none", "-v", "wiki_data:/data", "alpine", "sh", "-ec", script).stdout

    host1.run("sh", "-c", f"cd {HOME} && weavemesh compose && docker compose up --wait")
    guide.run("redis-cli set")
    in_volume(
        dockers[0], "cd /data; mkdir -m 2750 sub; echo >.hidden; ln -s ../.hidden sub/link; chown -h 70:71 sub/link sub"
    )
    guide.run("docker compose down")
    listing = "find /data | sort | xargs stat -c '%N %u:%g %a'"
    before = in_volume(dockers[0], listing)
    assert "/data 999:999 700" in before and "/data/dump.rdb 999:999" in before
    with ssh_server(host2, client=host1):
        guide.run("ssh host2")
    assert in_volume(dockers[1], listing) == before
    guide.run("docker compose up")
    guide.run("docker compose up")
    guide.repeat("get greeting")
    guide.run()
    assert "data" not in host1.run("sh", "-c", f"cd {HOME} && weavemesh compose").stderr
    for machine in mesh:
        machine.run("sh", "-c", "docker rm -f $(docker ps -q)")


@follows("docs/reference/compose.md", "Without the command")
def test_the_block_for_compose(guide, dockers, mesh):
    install_compose(mesh[0])
    mesh[0].write_file(f"{HOME}/compose.yaml", guide.file())
    dockers[0]("tag", "alpine", "busybox")
    mesh[0].run("sh", "-c", f"cd {HOME} && docker compose up --wait --no-deps api")
    wait_until(lambda: resolve(mesh[1], "shop-api") == [dockers[0].address("shop-api-1")], what="its name")
    dockers[0]("rm", "-f", "shop-api-1")


@follows("docs/guides/dns.md", "Hosts")
def test_names(guide, host1):
    host1.add_container("web")
    guide.repeat("dig")


@follows("docs/guides/container-runtimes.md", "Install the CNI plugin", "Use only the addresses")
def test_cni(guide, mesh):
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
