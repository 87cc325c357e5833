"""The recipe for two domains, with Docker and real names."""

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import connect, docker_with_images, wait_for_name
from tests.toolkit.changing_dns import set_resolvers
from tests.toolkit.lab import running, wait_until
from tests.toolkit.login import HOME
from tests.toolkit.pages import blocks
from tests.toolkit.policy_recipes import PAGE
from tests.toolkit.skips import require

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

RESOLVER = "192.0.2.4"
NAMES = {"api.example.com": "203.0.113.10", "www.example.com": "203.0.113.11", "a.b.example.org": "203.0.113.12"}


@follows("docs/guides/network-policy.md", "Allow a container two domains")
def test_container_reaches_two_domains_and_no_other(guide, hosts):
    require("dnsmasq")
    host1, internet = hosts["host1"], hosts["laptop"]
    internet.ip("route", "add", "local", "203.0.113.0/24", "dev", "lo")
    set_resolvers(host1, RESOLVER)
    host1.write_file(f"{HOME}/mesh.yaml", blocks(PAGE, "Two domains")[1].text)
    records = (f"--host-record={name},{address}" for name, address in NAMES.items())
    dnsmasq = ("dnsmasq", "--no-daemon", "--conf-file=/dev/null", "--no-resolv", "--local=/#/", *records)
    with running(internet.start(*dnsmasq)), docker_with_images(host1) as docker:
        wait_until(lambda: internet.run("ss", "-Hltn", "sport = :53").stdout, what="dnsmasq")
        connect(host1)
        guide.run("docker run")
        wait_for_name(host1, "payment")
        guide.run("why payment www")

        def is_refused(name, seconds):
            """Nothing listens, so a connection that policies allow is refused."""
            return "refused" in docker("exec", "payment", "nc", "-w", seconds, name, "443", check=False).stderr

        assert is_refused("api.example.com", "30") and is_refused("a.b.example.org", "30")
        assert not is_refused("www.example.com", "1")
        # The line has a count only if the kernel has repeated the SYN before nc ended.
        count = r"(?<=rules of payment)( \N{MULTIPLICATION SIGN}\d+)?"
        with guide.running("policy watch", varying=[count]) as terminal:
            terminal.wait_for("\n")
