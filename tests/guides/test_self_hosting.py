"""The guide to self-hosting, with the real Caddy on a rented server and on a home server behind a NAT."""

import re
import socket
from contextlib import ExitStack, suppress
from functools import partial

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import PAGE_OF_NGINX, connect
from tests.guides.terminal import outliving_terminals
from tests.toolkit.agent import addresses_of, file_of, wait_until_well
from tests.toolkit.caddy import IMPORT_OPTIONS, caddy_root
from tests.toolkit.containerimage import build_root
from tests.toolkit.device import bring_up_device, scan
from tests.toolkit.dnsmasq import QUERY_LOG, dnsmasq
from tests.toolkit.lab import wait_until
from tests.toolkit.login import HOME, admit, install, ssh_server
from tests.toolkit.nat import Internet
from tests.toolkit.skips import require

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(900)]

RESOLVER, PUBLIC_IPV4, PUBLIC_IPV6 = "203.0.113.53", "198.51.100.2", "2001:db8:1::2"
"""Addresses of the lab's own internet. The last two are those of vps1."""
WIKI, PHOTOS, NOTES = (f"{name}.apps.example.com" for name in ("wiki", "photos", "notes"))
ROOTS = f"{HOME}/roots.pem"
WEB_SERVER = "-c", "ENV PATH=/bin", "-c", 'CMD ["sh", "-c", "trap exit TERM; httpd -f -h /www & wait"]'


def add_ipv6(internet, *machines):
    """Give public machines the addresses 2001:db8:1::2, 2001:db8:2::2 and so on."""
    internet.core.run("sysctl", "net.ipv6.conf.all.forwarding=1")
    for number, machine in enumerate(machines, start=1):
        internet.core.ip("address", "add", f"2001:db8:{number}::1/64", "dev", internet.leg(machine), "nodad")
        machine.ip("address", "add", f"2001:db8:{number}::2/64", "dev", "wan", "nodad")
        machine.ip("route", "add", "default", "via", f"2001:db8:{number}::1")


def import_image(engine, name, root, options):
    (archive := file_of(engine.machine, "/run/wm-image.tar")).write_bytes(root)
    engine("import", *options, "/run/wm-image.tar", f"docker.io/library/{name}")
    archive.unlink()


def for_podman(line):
    return re.sub(r" (nginx|redis|caddy)$", r" docker.io/library/\1", line.replace("docker ", "podman "))


def fetch(client, name, *options, at=None, scheme="https"):
    """Return the response, or nothing after an error. The certificate is verified."""
    if at:
        options += "--connect-to", f"::[{at}]:" if ":" in at else f"::{at}:"
    return client.run("curl", "-fsm5", "--cacert", ROOTS, *options, f"{scheme}://{name}", check=False).stdout


def wait_for_page(page, client, name, *options, at=None):
    wait_until(lambda: page in fetch(client, name, *options, at=at), what=f"{name} for {client.name}, {options or at}")


def start_site(engine, name, label, *, page):
    script = f"echo {page} >/tmp/index.html; exec httpd -f -h /tmp"
    engine.run("-d", f"--name={name}", f"--label={label}", "--stop-timeout=0", engine.image, "sh", "-c", script)


def assert_only_public(client, addresses):
    """The public proxy serves the wiki at these addresses, and no private site, however the client names it."""
    for address in addresses:
        wait_for_page(PAGE_OF_NGINX, client, WIKI, at=address)
        assert not fetch(client, NOTES, "--insecure", at=address)
        assert not fetch(client, WIKI, "-H", f"Host: {NOTES}", at=address)
        assert not fetch(client, NOTES, at=address, scheme="http")


def connects(client, address, port, *, seconds):
    def attempt():
        with suppress(OSError), socket.create_connection((address, port), timeout=seconds):
            return True
        return False

    return client.call(attempt)


def assert_only_these_connect(rented, own, *, phone, laptop):
    """Containers without labels get only the public sites, and each port admits only its clients."""
    strangers = []
    for engine in (rented, own):
        engine.start("stranger", *engine.dns)
        engine.start("outside", network=engine.default_network)
        strangers += (stranger := engine.namespace("stranger"), outside := engine.namespace("outside"))
        found = engine("exec", "stranger", "busybox", "nslookup", f"{WIKI}.").stdout
        assert all(address in found for address in rented.addresses("proxy"))
        assert_only_public(stranger, rented.addresses("proxy"))
        assert_only_public(outside, [PUBLIC_IPV4])
    public, private = rented.namespace("proxy"), own.namespace("proxy")
    for addresses, port, admitted, denied in (
        (own.addresses("proxy"), 443, phone, (*strangers, public, rented.machine)),
        (own.addresses("notes"), 80, private, (*strangers, public, phone)),
        (own.addresses("wiki"), 80, public, strangers[:1]),
        (addresses_of(own.machine), 22, laptop, (*strangers[::2], public, phone, rented.machine)),
        (addresses_of(rented.machine), 22, laptop, (*strangers[::2], phone)),
    ):
        for address in addresses:
            wait_until(partial(connects, admitted, address, port, seconds=5), what=f"{address}, port {port}")
            for client in denied:
                assert not connects(client, address, port, seconds=0.3), (client.name, address, port)
    assert own.namespace("wiki").reaches(own.address("db"), 6379)
    assert not public.reaches(own.address("db"), 6379, seconds=0.3)
    if own.name == "docker":
        for client in strangers[2:]:
            assert not connects(client, own.bridge_address("proxy"), 443, seconds=0.3), client.name


@follows(
    "docs/guides/self-hosting.md",
    "Write the mesh file",
    "Start the services",
    "Start the proxies",
    "Add a phone",
    "Log in from the laptop",
)
def test_only_what_is_meant_is_published(guide, engine, lab, tmp_path):
    require("dnsmasq", "dig", "resolvconf", "zbarimg")
    internet = Internet(lab)
    vps1, visitor = internet.public("vps1"), internet.public("visitor")
    home, phone, laptop = (internet.behind(name, "symmetric") for name in ("home", "phone", "laptop"))
    add_ipv6(internet, vps1, visitor)
    internet.core.ip("address", "add", RESOLVER, "dev", "lo")
    others = {machine: f"127.0.0.{n}" for n, machine in enumerate((home, visitor, phone, laptop), start=2)}
    install({vps1: PUBLIC_IPV4, **others}, resolver=RESOLVER)
    for machine in (phone, laptop):
        machine.run("resolvconf", "-u")
    vps1.write_file(f"{HOME}/mesh.yaml", guide.file())
    for machine in (vps1, home):
        machine.write_file(f"{HOME}/Caddyfile", guide.file(), mode=0o644)
    with ExitStack() as stack:
        stack.enter_context(dnsmasq(internet.core, RESOLVER, "--local=/#/", f"--host-record={WIKI},{PUBLIC_IPV4}"))
        rented, own = (stack.enter_context(engine(machine)) for machine in (vps1, home))
        if own.name == "podman":
            guide.edit = for_podman
        for each in (rented, own):
            stack.callback(each.machine.run, "sh", "-c", f"{each.name} rm -f $({each.name} ps -aq)", check=False)
            import_image(each, "caddy", caddy_root(), IMPORT_OPTIONS)
        for name in ("nginx", "redis"):
            import_image(own, name, build_root(), WEB_SERVER)
        stack.enter_context(ssh_server(vps1, client=laptop))
        # The laptop cannot reach home yet.
        stack.enter_context(ssh_server(home, client=home))
        connect(vps1, home)

        guide.confirm("apply")
        guide.run("proxy=private")
        assert PAGE_OF_NGINX in guide.repeat(WIKI)
        bring_up_device(phone, scan(guide.run("add phone"), tmp_path))
        assert PAGE_OF_NGINX in guide.repeat(PHOTOS)
        with outliving_terminals():
            guide.run("wg-quick")
        for machine in (vps1, home):
            admit(machine, client=laptop, name=f"{machine.name}.mesh.internal")
        assert guide.run().count(PAGE_OF_NGINX) == 2
        for machine in (vps1, home, visitor, phone):
            machine.write_file(ROOTS, file_of(laptop, ROOTS).read_text())

        start_site(own, "notes", "site=private", page="secret")
        for family in ("-4", "-6"):
            wait_for_page("secret", phone, NOTES, family)
            wait_for_page(PAGE_OF_NGINX, phone, WIKI, family)
            laptop.run("ssh", family, "home.mesh.internal", "true")
        assert_only_public(visitor, (PUBLIC_IPV4, PUBLIC_IPV6))
        assert PAGE_OF_NGINX in fetch(visitor, WIKI, "--location", scheme="http")
        assert_only_these_connect(rented, own, phone=phone, laptop=laptop)

        own("rm", "-f", "wiki")
        own.start("takes-an-address")
        start_site(own, "wiki", "site=public", page="recreated")
        wait_for_page("recreated", visitor, WIKI)
        own("restart", "proxy")
        wait_for_page("secret", phone, NOTES)
        # Neither a private name nor that of a certificate authority has been looked up in public.
        asked = set(re.findall(r"query\[\w+\] (\S+)", file_of(internet.core, QUERY_LOG).read_text()))
        assert not [name for name in asked if re.search("photos|notes|acme|letsencrypt|zerossl", name)]
        wait_until_well(vps1, home)
