"""The README and getting started. tests/platforms has the installation."""

import subprocess

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import PAGE_OF_NGINX, connect, docker_with_images, wait_for_name
from tests.guides.readme import VERSION, follow_readme
from tests.toolkit.lab import PROJECT
from tests.toolkit.login import install, ssh_server
from tests.toolkit.pages import blocks
from tests.toolkit.systemd import systemd_machine

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]


@pytest.fixture
def three_hosts(hosts):
    """With Docker on host2 and host3."""
    machines = hosts["host1"], hosts["host2"], hosts["host3"]
    with docker_with_images(machines[1]), docker_with_images(machines[2]):
        connect(*machines)
        yield machines
        for machine in machines[1:]:
            machine.run("sh", "-c", "docker ps -q | xargs -r docker rm -f")


def assert_shows_the_map(terminal, machine):
    url = terminal.wait_for("Ctrl-C").split()[1]
    assert "<title>" in machine.run("busybox", "wget", "-qO-", url).stdout


@pytest.mark.long
@follows("docs/start/hosts.md", "Connect containers", "Check the mesh", "Add a policy", "Open the map")
def test_getting_started(guide, three_hosts, hosts):
    _, host2, host3 = three_hosts
    guide.run("nginx")
    wait_for_name(host3, "web")
    assert PAGE_OF_NGINX in guide.run("wget")
    guide.repeat("status", varying=[VERSION])
    guide.run("why")
    with ssh_server(host2, client=hosts["laptop"]), guide.running("ssh") as terminal:
        assert_shows_the_map(terminal, hosts["laptop"])


@follows("README.md", "Hosts with Docker", "Control and inspect the mesh")
def test_readme(guide, lab):
    with systemd_machine("host1") as host1, systemd_machine("host2") as host2:
        lab.switch([host1, host2])
        guide.others += install({host1: "192.0.2.1", host2: "192.0.2.2"}).values()
        # The toolkit's cgroup parent is not a systemd slice.
        driver = "--exec-opt=native.cgroupdriver=cgroupfs"
        with docker_with_images(host1, driver), docker_with_images(host2, driver) as docker:
            follow_readme(guide)
            assert not host1.answers(docker.address("web"), seconds=1)
            docker("rm", "-f", "web")


@pytest.mark.long
@follows("docs/guides/hosts.md", "Add a host")
@pytest.mark.usefixtures("host1")
def test_adding_a_host(guide):
    assert "with 1 other host" in guide.run()


@follows("docs/guides/install.md", "Change an option")
def test_changing_an_option(guide, host1):
    guide.run()
    assert "--mtu=1380" in host1.status()["agent"]["options"]
    guide.run_inline("weavemesh set --unset")
    assert "options file" not in guide.run_inline("weavemesh set")


@pytest.mark.long
@pytest.mark.usefixtures("lab")
def test_the_demo_of_the_readme():
    demo, _ = blocks("README.md", "weavemesh")[0].commands()
    assert demo.line.startswith("make demo ")
    subprocess.run(["sh", "-c", demo.line], cwd=PROJECT, stdin=subprocess.DEVNULL, check=True)
