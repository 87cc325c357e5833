"""The containers of the guides' recipes return after a boot, on Debian 13 with its own Docker and Podman.

test_container_hosts.py reboots the recipes for an agent in a container.
"""

import shlex
import subprocess
from itertools import chain

import pytest

from tests.platforms.debian import ADDRESSES, COPY, disks, make_root, power_on, prepare_engines, shut_down
from tests.toolkit.caddy import IMPORT_OPTIONS, caddy_root
from tests.toolkit.containerimage import build_root
from tests.toolkit.lab import PROJECT
from tests.toolkit.pages import Clipboard, blocks

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(1800)]

START, DOCKER = "docs/start/hosts.md", "docs/guides/docker.md"
PODMAN, SELF_HOSTING = "docs/guides/container-runtimes.md", "docs/guides/self-hosting.md"
PACKAGES = (
    *("docker.io", "docker-cli", "docker-compose", "podman", "netavark", "aardvark-dns", "crun", "catatonit", "passt"),
    *("uidmap", "iptables", "nftables", "dbus", "iproute2", "curl", "make", "python3", "python3-venv", "wireguard-go"),
    "iputils-ping",
)
ENABLE = {"docker": "systemctl enable --now docker", "podman": "systemctl enable podman-restart"}
WEB_SERVER = '-c \'CMD ["sh", "-c", "trap exit TERM; httpd -f -h /www & wait"]\' -c \'ENV PATH=/bin\' /srv/box.tar'


@pytest.fixture(scope="module")
def root(roots):
    """Debian 13 with both engines and the package installed, and Docker disabled."""
    project = roots(13) / COPY[1:]
    root = make_root(13, roots(13).with_name("engines"), project=project, more=PACKAGES)
    prepare_engines(root)
    subprocess.run(["sh", "deploy/debian/build.sh", root / "srv", *project.glob("dist/*.whl")], cwd=PROJECT, check=True)
    subprocess.run(["chroot", root, "sh", "-ec", "dpkg -i /srv/*.deb; rm /srv/*.deb"], check=True)
    # Docker's FORWARD policy would close Podman's published ports, as it does in Podman's own network.
    subprocess.run(["chroot", root, "systemctl", "disable", "docker.service", "docker.socket"], check=True)
    (root / "srv/box.tar").write_bytes(build_root())
    (root / "srv/caddy.tar").write_bytes(caddy_root())
    return root


def follow(hosts, commands, *, edit=str):
    """Run commands on the hosts of their prompts, which `hosts` maps to hosts."""
    clipboard = Clipboard()
    for command in commands:
        if host := hosts.get(command.host):
            clipboard.copy(host(edit(clipboard.paste(command.line))))


def commands_of(page, *headings):
    chosen = chain.from_iterable(blocks(page, heading) for heading in headings)
    return [command for block in chosen if not block.language for command in block.commands()]


def reboot(root, *, count, prepare, check, finish=id):
    """Check the hosts after `prepare`, after a shutdown, and after a power cut."""
    with disks(root, count=count) as folders:
        with power_on(root, folders) as hosts:
            prepare(*hosts)
            check(*hosts)
            shut_down(hosts)
        with power_on(root, folders) as hosts:
            check(*hosts)
        with power_on(root, folders) as hosts:
            check(*hosts)
            finish(hosts.host3)


def test_docker_compose_podman_and_quadlets(root):
    def prepare(host1, host2, host3):
        hosts = {"host1": host1, "host2": host2}
        for host in hosts.values():
            host(ENABLE["docker"])
            host(f"docker import {WEB_SERVER} nginx; docker tag nginx busybox")
            project = blocks(DOCKER, "Compose")[0].text.replace("    image:", "    restart: always\n    image:")
            host.path(f"{COPY}/compose.yaml").write_text(project)
        host3(f"podman import {WEB_SERVER} docker.io/library/nginx")
        names = "wiki.container", "blog.pod", "blog-web.container"
        for name, block in zip(names, blocks(PODMAN, "Quadlets"), strict=False):
            host3.path(f"/etc/containers/systemd/{name}").write_text(block.text)
        follow(hosts | {"host3": host3}, commands_of(START, "Create the mesh"))
        follow(hosts, [*commands_of(START, "Connect containers"), *commands_of(DOCKER, "Compose")[:-1]])
        follow({"host1": host3}, commands_of(PODMAN, "Podman", "Quadlets"))

    def check(host1, host2, host3):
        for port in ("host1:8000", "host3:8080", "host3:8081", "host3:8082"):
            host2.wait_for("hello", f"curl -sm2 {port}")
        for name in ("web.host3", "wiki", "blog"):
            host2.wait_for("hello", f"timeout 10 docker exec web wget -qO- http://{name}")
        host3.wait_for("hello", "timeout 10 podman exec wiki wget -qO- http://web.host2")
        for label in ("app=wiki", "app=blog"):
            host2.wait_for(label, "weavemesh ps --all")
        for host in (host1, host2, host3):
            host.wait_for("all is well", "weavemesh status")

    def finish(host):
        host("systemctl stop wiki blog-pod; podman rm -f web; podman system prune -f")
        host.wait_for("weavemesh", "podman network ls")
        host("podman run -d --name last --network weavemesh docker.io/library/nginx")
        host(blocks("docs/guides/install.md", "Uninstall")[0].text)
        host("podman restart last; podman rm -f last")
        assert not host("find /etc/containers /usr/local /var/lib/cni -name '*weavemesh*'")

    reboot(root, count=3, prepare=prepare, check=check, finish=finish)


@pytest.mark.parametrize("engine", ["docker", "podman"])
def test_self_hosting(root, engine):
    def prepare(vps1, home):
        hosts = {"vps1": vps1, "home": home}
        for name, host in hosts.items():
            host(f"{ENABLE[engine]}; weavemesh set --nickname {name}")
        follow({"host1": vps1, "host2": home}, commands_of(START, "Create the mesh"))
        for image in ("nginx", "redis"):
            home(f"{engine} import {WEB_SERVER} docker.io/library/{image}")
        vps1.path(f"{COPY}/mesh.yaml").write_text(blocks(SELF_HOSTING, "Write the mesh file")[0].text)
        for host, block in zip(hosts.values(), blocks(SELF_HOSTING, "Start the proxies"), strict=False):
            host(f"{engine} import {shlex.join(IMPORT_OPTIONS)} /srv/caddy.tar docker.io/library/caddy")
            host.path(f"{COPY}/Caddyfile").write_text(block.text)
        commands = commands_of(SELF_HOSTING, "Write the mesh file", "Start the services", "Start the proxies")
        follow(hosts, commands, edit=lambda line: line.replace("docker ", f"{engine} "))
        for host in hosts.values():
            host.wait_for("BEGIN", f"{engine} exec proxy cat /data/caddy/pki/authorities/local/root.crt | tee root.crt")
        roots = "".join(host.path(f"{COPY}/root.crt").read_text() for host in hosts.values())
        home.path(f"{COPY}/roots.pem").write_text(roots)
        home(f"{engine} run -d --name family --label role=family --restart always --network weavemesh nginx")

    def address(name):
        return f'$(weavemesh ps --all | awk \'$1 == "{name}" && $3 == "home" {{print $4}}\')'

    def check(vps1, home):
        curl = "curl -sm5 --cacert roots.pem --connect-to"
        home.wait_for("hello", f"{curl} ::{ADDRESSES['host1']}: https://wiki.apps.example.com")
        family = f"nsenter --net --target $({engine} inspect -f '{{{{.State.Pid}}}}' family)"
        home.wait_for("hello", f"{family} {curl} ::{address('proxy')}: https://photos.apps.example.com")
        for host in (vps1, home):
            host.wait_for("all is well", "weavemesh status")
        home.wait_for("app=db", "weavemesh ps --all")
        for name in ("photos", "proxy", "home"):
            vps1(f"address={address(name)}; curl -sm2 ${{address:?}}", status=28)

    reboot(root, count=2, prepare=prepare, check=check)
