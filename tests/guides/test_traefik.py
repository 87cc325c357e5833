"""The guide about Traefik, with the real Traefik and the real nginx, which keeps connections open."""

import pytest

from tests.guides.guide import follows
from tests.toolkit.agent import wait_until_well
from tests.toolkit.compose import install_compose
from tests.toolkit.lab import wait_until
from tests.toolkit.login import HOME, ssh_server
from tests.toolkit.nginx import import_nginx
from tests.toolkit.traefik import import_traefik, wait_for_replicas

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]

NETWORK = "shop_weavemesh-project"
DATABASE = "  db: {image: box, command: sleep 100000, stop_signal: SIGKILL}\n"


def import_backend(docker):
    """Make the image nginx respond with its host name."""
    import_nginx(docker)
    docker.machine.write_file("/run/nginx/conf.d/name.conf", "server { return 200 $hostname; }")
    docker("create", "--name=draft", "nginx")
    docker("cp", "/run/nginx", "draft:/etc")
    docker("commit", "draft", "nginx")
    docker("rm", "draft")


@follows("docs/guides/self-hosting.md", "Route to another host", "Isolate both projects")
def test_traefik_reaches_replicas_on_another_host(guide, dockers, mesh):
    (first, second), (host1, host2) = dockers, mesh

    def addresses():
        return {second.endpoint(f"shop-web-{number}", network=NETWORK)["IPAddress"] for number in (1, 2)}

    def reaches(namespace, address):
        return namespace.run("ping", "-c1", "-W1", address, check=False).returncode == 0

    install_compose(*mesh)
    import_traefik(first)
    import_backend(second)
    host2.write_file(f"{HOME}/compose.yaml", guide.file().replace("services:\n", f"services:\n{DATABASE}"))
    host1.write_file(f"{HOME}/compose.yaml", guide.file())
    host1.write_file(f"{HOME}/routes.yaml", guide.file())
    guide.run("compose traefik")
    guide.run("up")
    guide.repeat("curl")
    wait_for_replicas(host1, second)

    host2.run("sh", "-c", f"cd {HOME} && weavemesh compose web db && docker compose up --wait db")
    first.start("stranger")
    forbidden = [
        (first.namespace("edge-traefik-1"), second.endpoint("shop-db-1", network=NETWORK)["IPAddress"]),
        (first.namespace("stranger"), min(addresses())),
    ]
    wait_until(lambda: all(reaches(*pair) for pair in forbidden), what="an open mesh")
    with ssh_server(host2, client=host1):
        guide.run()
    wait_until(lambda: not any(reaches(*pair) for pair in forbidden), what="the isolation")
    wait_for_replicas(host1, second)

    before = addresses()
    host2.run("sh", "-c", f"cd {HOME} && docker compose up --wait --force-recreate --scale web=2 web")
    assert addresses() != before
    wait_for_replicas(host1, second)
    wait_until_well(*mesh)
    for machine in mesh:
        machine.run("sh", "-c", "docker rm -f $(docker ps -q)")
