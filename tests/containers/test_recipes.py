"""The Docker guide's remedies for the differences from Docker's own network work as they are written."""

import time

import pytest

from tests.containers.model import MESH
from tests.containers.programs import IMAGE
from tests.toolkit.compose import ComposeProject
from tests.toolkit.lab import wait_until
from tests.toolkit.pages import blocks
from tests.toolkit.real_images import import_consul, import_redis
from weavemesh.containers.docker.plugin import RESTART_S

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]

GUIDE = "docs/guides/docker.md"


def address_of(docker, project, service):
    return docker.endpoint(f"{project}-{service}-1", network=f"{project}_weavemesh-project")["IPAddress"]


def test_a_container_with_only_ipv4_has_one_address_and_reaches_the_mesh(site):
    (block,) = blocks(GUIDE, "A network with only IPv4")
    create, run = block.commands()
    host = site.dockers[0].machine
    debian = " ".join((*(f"--volume={volume}" for volume in site.programs.volumes()), IMAGE))
    line = run.line.replace("debian", debian)
    host.run("sh", "-ec", create.line)
    assert run.shows(host.run("sh", "-ec", line).stdout)
    assert not run.shows(host.run("sh", "-ec", line.replace("ipv4-only", "weavemesh")).stdout)

    download = f"/programs/probe download {site.scene(MESH, 'far').server.dns_name}"
    assert host.run("sh", "-ec", line.replace("hostname -i", download)).stdout == "complete\n"


def test_consul_forms_a_cluster_with_the_addresses_of_its_hostnames(site):
    (block,) = blocks(GUIDE, "Programs that announce their address")
    first, second = site.dockers
    for docker in site.dockers:
        import_consul(docker)
    projects = site.deploy("discovery", block.text, ["consul1"], ["consul2", "consul3"])
    servers = ((first, "consul1"), (second, "consul2"), (second, "consul3"))
    expected = {f"{address_of(docker, 'discovery', service)}:8300" for docker, service in servers}

    def raft_peers():
        return set(
            first("exec", "discovery-consul1-1", "consul", "operator", "raft", "list-peers", check=False).stdout.split()
        )

    wait_until(lambda: expected | {"leader"} <= raft_peers(), what="three servers with a leader")
    for project in projects:
        project("down", "--timeout=0")


def test_a_redis_cluster_recovers_after_all_its_nodes_got_new_addresses(site):
    file, commands = blocks(GUIDE, "Clusters that store addresses")
    projects = {
        docker.machine.name: ComposeProject(docker, "cache", {"compose.yaml": file.text}) for docker in site.dockers
    }
    first, second = site.dockers
    nodes = {"redis1": first, "redis2": second, "redis3": second}

    def ask(node, *words):
        return nodes[node]("exec", f"cache-{node}-1", "redis-cli", "-c", *words, check=False).stdout

    def addresses():
        return {address_of(docker, "cache", node) for node, docker in nodes.items()}

    def is_well(node):
        listed = {line.split()[1].partition(":")[0] for line in ask(node, "cluster", "nodes").splitlines()}
        return listed == addresses() and "cluster_state:ok" in ask(node, "cluster", "info")

    def finds_all_nodes():
        return projects["host1"].execute("redis1", "getent", "hosts", *nodes).returncode == 0

    for docker in site.dockers:
        import_redis(docker)
    *starts, create = commands.commands()
    for command in starts:
        projects[command.host].run("sh", "-ec", command.line)
    wait_until(finds_all_nodes, what="the names of the nodes")
    projects[create.host].run("sh", "-ec", create.line)
    wait_until(lambda: all(map(is_well, nodes)), what="the cluster")
    before = addresses()

    for project in projects.values():
        project("stop")
    time.sleep(RESTART_S + 1)
    projects["host1"]("start", "redis1")
    projects["host2"]("start")
    assert not before & addresses()
    wait_until(
        lambda: "cluster_slots_ok:16384" not in ask("redis1", "cluster", "info"), what="the failure without meet"
    )

    projects["host1"]("start")
    wait_until(lambda: all(map(is_well, nodes)), what="the recovery")
    # These keys belong to three different nodes.
    assert [ask("redis2", "set", key, "1") for key in "abc"] == ["OK\n"] * 3
    for project in projects.values():
        project("down", "--volumes", "--timeout=0")
