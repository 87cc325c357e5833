"""Makes a Docker image of the real Traefik, and sends requests through it."""

from pathlib import Path

from tests.toolkit.agent import file_of
from tests.toolkit.conda import conda_program
from tests.toolkit.containerimage import build_layer
from tests.toolkit.lab import wait_until


def traefik_program():
    return conda_program("traefik", version="3", is_static=True)


def import_traefik(docker):
    """Add the image traefik:v3. Like the official one, it takes Traefik's options as its command."""
    program = traefik_program()
    # The program needs no library, but it names the dynamic loader.
    loader = "lib64/ld-linux-x86-64.so.2"
    files = {"traefik": program.read_bytes(), loader: Path("/", loader).read_bytes()}
    archive = file_of(docker.machine, "/run/traefik.tar")
    archive.write_bytes(build_layer(files, links={}, folders=("etc", "lib64")))
    docker(
        "import", "-c", 'ENTRYPOINT ["/traefik", "--global.checknewversion=false"]', "/run/traefik.tar", "traefik:v3"
    )
    archive.unlink()


def request(machine):
    """Return the body of the response for shop.example.com from this machine's port 80."""
    return machine.run("curl", "-sm5", "-H", "Host: shop.example.com", "127.0.0.1", check=False).stdout.strip()


def wait_for_replicas(machine, *dockers):
    """Wait until each replica of `web` in these Dockers has responded with its host name, with no error in between."""
    ours = "--filter=label=com.docker.compose.service=web"
    replicas = {name for docker in dockers for name in docker("ps", "-q", ours).stdout.split()}
    assert len(replicas) > 1
    seen = set()

    def all_respond():
        seen.add(response := request(machine))
        if response not in replicas:
            seen.clear()
        return seen == replicas

    wait_until(all_respond, what="a response of each replica")
