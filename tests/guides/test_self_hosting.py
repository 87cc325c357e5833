"""The guide to self-hosting, with the real nginx on a rented server, a home server behind a NAT, and a phone."""

from contextlib import ExitStack

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import PAGE_OF_NGINX, connect, docker_with_images
from tests.guides.terminal import outliving_terminals
from tests.toolkit.agent import wait_until_well
from tests.toolkit.device import bring_up_device, scan
from tests.toolkit.dnsmasq import QUERY_LOG, dnsmasq
from tests.toolkit.lab import wait_until
from tests.toolkit.login import HOME, install, ssh_server
from tests.toolkit.nat import Internet
from tests.toolkit.nginx import import_nginx, nginx
from tests.toolkit.skips import require

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]

RESOLVER, SITE = "9.9.9.9", "203.0.113.10"
"""Addresses of the lab's own internet."""


def public_servers(stack, core, *, vps1):
    """Run the public resolver and the site www.example.net, which responds with its client's address."""
    for address in (RESOLVER, SITE):
        core.ip("address", "add", address, "dev", "lo")
    records = "--local=/#/", f"--host-record=wiki.apps.example.com,{vps1}", f"--host-record=www.example.net,{SITE}"
    stack.enter_context(dnsmasq(core, RESOLVER, *records))
    stack.enter_context(nginx(core, f"listen {SITE}:80; return 200 $remote_addr;"))
    wait_until(lambda: fetch(core, SITE), what="the public site")


def fetch(place, url, *options):
    return place.run("curl", "-fsm5", *options, url, check=False).stdout


def start_site(docker, name, *, page):
    script = f"echo {page} >/tmp/index.html; exec httpd -f -h /tmp"
    docker("run", "-d", f"--name={name}", "--label=role=site", "--network=weavemesh", "alpine", "sh", "-c", script)


@follows(
    "docs/guides/self-hosting.md",
    "Write the mesh file",
    "Start the services",
    "Start the proxy",
    "Add a phone",
    "Programs on the host",
    "Send one container through another host",
)
def test_only_what_is_meant_is_published(guide, lab, tmp_path):
    require("dnsmasq", "dig", "resolvconf", "zbarimg")
    internet = Internet(lab)
    vps1, visitor = internet.public("vps1"), internet.public("visitor")
    home, phone = internet.behind("home", "symmetric"), internet.behind("phone", "symmetric")
    public = internet.address(vps1)
    install({vps1: public, home: "127.0.0.2", visitor: "127.0.0.3", phone: "127.0.0.4"}, resolver=RESOLVER)
    phone.run("resolvconf", "-u")
    vps1.write_file(f"{HOME}/mesh.yaml", guide.file())
    vps1.write_file(f"{HOME}/proxy.conf", guide.file(), mode=0o644)
    with ExitStack() as stack:
        public_servers(stack, internet.core, vps1=public)
        rented, own = (stack.enter_context(docker_with_images(machine)) for machine in (vps1, home))
        for machine in (vps1, home):
            stack.callback(machine.run, "sh", "-c", "docker rm -f $(docker ps -aq)", check=False)
        import_nginx(rented)
        own("tag", "nginx", "redis")
        connect(vps1, home)
        guide.run("--name proxy")
        assert PAGE_OF_NGINX in guide.repeat("wiki.apps.example.com")

        bring_up_device(phone, scan(guide.run("add phone"), tmp_path))
        assert PAGE_OF_NGINX in guide.repeat("photos.apps.example.com")
        start_site(own, "notes", page="private")
        wait_until(lambda: "private" in fetch(phone, "notes.apps.example.com"), what="a site without a new signature")
        assert PAGE_OF_NGINX in fetch(visitor, public, "-H", "Host: notes.apps.example.com")

        assert PAGE_OF_NGINX in guide.repeat("curl")
        guide.run("why")
        wiki, photos, db = map(own.address, ("wiki", "photos", "db"))
        rented.start("stranger")
        proxy, stranger = rented.namespace("proxy"), rented.namespace("stranger")
        assert own.namespace("wiki").reaches(db, 6379)
        for client, address, port in (
            (proxy, db, 6379),
            (proxy, SITE, 80),
            (vps1, photos, 80),
            (phone, photos, 80),
            (stranger, wiki, 80),
            (stranger, rented.address("proxy"), 80),
        ):
            assert not client.reaches(address, port, seconds=0.5), (client.name, address)

        own("rm", "-f", "wiki")
        own.start("takes-an-address")
        start_site(own, "wiki", page="recreated")
        wait_until(lambda: "recreated" in fetch(visitor, "wiki.apps.example.com"), what="the new container")

        with ssh_server(vps1, client=home), outliving_terminals():
            guide.run("wg-quick")
        assert guide.repeat("wget").strip() == public != fetch(home, SITE)
        queries = internet.core.run("cat", QUERY_LOG).stdout
        assert {line.split()[-1] for line in queries.splitlines() if "] www.example.net from" in line} == {public}
        assert "photos.apps" not in queries and "notes.apps" not in queries
        wait_until_well(vps1, home)
