"""The commands that remove the mesh say how to run Compose projects without it."""

import re

import pytest

from tests.toolkit.compose import ComposeProject, install_compose
from tests.toolkit.docker import IMAGE, dockerd
from tests.toolkit.lab import wait_until
from tests.toolkit.login import HOME, install

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]

SERVER = f"{{image: {IMAGE}, command: httpd -f -p 80 -h /www, stop_signal: SIGKILL}}"
FILES = {"compose.yaml": f"services: {{web: {SERVER}, db: {SERVER}}}"}


@pytest.mark.parametrize("command", ["uninstall", "reset", "down"])
def test_a_project_runs_again_without_the_override_that_is_named(pair, command):
    host, _ = pair
    install({host: "192.0.2.1"})
    install_compose(host)
    with dockerd(host) as docker:
        host.weavemesh("up")
        docker.wait_for_network()
        shop = ComposeProject(docker, "shop", FILES)
        shop.prepare()
        shop("up", "-d")
        ComposeProject(docker, "plain", FILES | {"compose.override.yaml": "services: {}"})("create")
        said = " ".join(host.weavemesh(command).stderr.split())
        named = [word for word in said.split() if ".yaml" in word]
        assert named == [f"{HOME}/shop/compose.override.yaml"]
        host.run("rm", *named)
        assert ("shop_default" in docker.networks()) == (command != "uninstall")
        for removal in re.findall("`(docker network rm .*?)`", said):
            host.run("sh", "-c", removal)
        shop("up", "-d")
        wait_until(lambda: "hello" in shop.fetch("web", "db"), what="the project without the mesh")
