"""The install guide's last step of an uninstallation."""

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import PAGE_OF_NGINX, connect, docker_with_images
from tests.toolkit.lab import wait_until

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]


@follows("docs/guides/install.md", "Recreate the containers")
def test_a_container_gets_its_published_port_back_only_when_it_is_recreated(guide, hosts):
    def is_served():
        return PAGE_OF_NGINX in hosts["laptop"].run("busybox", "wget", "-qO-", "192.0.2.1:8080", check=False).stdout

    with docker_with_images(hosts["host1"]) as docker:
        connect(hosts["host1"])
        docker.wait_for_network()
        docker("run", "-d", "--name=web", "--network=weavemesh", "-p", "8080:80", "nginx")
        wait_until(is_served, what="the published port")
        hosts["host1"].weavemesh("uninstall")
        docker("restart", "web")
        assert not docker("port", "web").stdout
        guide.run()
        wait_until(is_served, what="the published port without the mesh")
