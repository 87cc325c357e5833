"""The live map in a real browser, on a real mesh of four hosts with a shop."""

import os
import re
import subprocess
import sys
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path

import pytest

from tests.toolkit.agent import logged_internal_errors, share_secret, wait_until_well
from tests.toolkit.browser import browser, require_chromium
from tests.toolkit.lab import BIN, Lab, interrupt, running, wait_until
from tests.toolkit.login import install, ssh_server
from tests.toolkit.mesh_file import apply, found_mesh
from tests.toolkit.office import NETWORK, PRINTER, office_behind
from weavemesh.cli.shared.program import INTERRUPTED_STATUS

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

PODS = {"web-1": 0, "web-2": 1, "api-1": 1, "api-2": 2, "cache-1": 2, "database-1": 3, "stranger-1": 0}
"""With the numbers of their hosts."""
PORTS = {"api": 8080, "cache": 6379, "database": 5432}
CALLS = {"web": ["api-1", "api-2"], "api": ["cache-1", "database-1"], "stranger": ["database-1"]}
ENTER = "\ue007"
POLICY = "policies: {only-api: {for: app=database, in: [{from: app=api, ports: tcp/5432}]}}"
PROGRAM = """
import contextlib, socket, sys, threading, time
def serve(server):
    while True:
        with contextlib.suppress(OSError), server.accept()[0] as connection:
            connection.sendall(bytes(20000))
if port := int(sys.argv[1]):
    threading.Thread(target=serve, args=[socket.create_server(("", port))], daemon=True).start()
for _ in range(1800):
    for address, port in zip(sys.argv[2::2], sys.argv[3::2]):
        with contextlib.suppress(OSError), socket.create_connection((address, int(port)), 1) as connection:
            while connection.recv(65536):
                pass
    time.sleep(0.5)
"""
"""It serves at a port unless that is 0, and makes short connections to some addresses and ports."""


def application(pod):
    return pod.rpartition("-")[0]


@pytest.fixture(scope="module")
def hosts():
    """Only the host of the database knows its policy. The first host can log in to the others.

    The first host also routes an office through the fourth. A laptop is a device of the second and the third.
    """
    require_chromium()
    with Lab() as lab, ExitStack() as stack:
        hosts = lab.lan("host1", "host2", "host3", "host4")
        install({host: f"192.0.2.{number}" for number, host in enumerate(hosts, start=1)})
        office = office_behind(lab, hosts[3])
        share_secret(*hosts)
        hosts[0].weavemesh("up")
        for host in hosts[1:]:
            host.weavemesh("up", "host1")
            stack.enter_context(ssh_server(host, client=hosts[0]))
        hosts[3].write_file("/run/policy.yaml", POLICY)
        hosts[3].weavemesh("policy", "apply", "/run/policy.yaml")
        for host in (hosts[3], hosts[0]):
            host.weavemesh("route", "add", NETWORK, "--via=host4")
        for host in hosts[1:3]:
            host.weavemesh("device", "add", "laptop")
        pods = {name: hosts[host].add_container(name, {"app": application(name)}) for name, host in PODS.items()}
        wait_until_well(*hosts)
        for name, (pod, _) in pods.items():
            calls = CALLS.get(application(name), ())
            servers = [word for server in calls for word in (pods[server][1][0], str(PORTS[application(server)]))]
            port = str(PORTS.get(application(name), 0))
            stack.enter_context(running(pod.start(sys.executable, "-c", PROGRAM, port, *servers)))
        stack.enter_context(running(office.start(sys.executable, "-c", PROGRAM, "631")))
        stack.enter_context(running(pods["web-1"][0].start(sys.executable, "-c", PROGRAM, "0", PRINTER, "631")))
        yield hosts
        assert not any(map(logged_internal_errors, hosts))


def address_of(process):
    with process.stdout as output:
        return re.search(r"http://127\.0\.0\.1:\d+/\S+/", output.readline())[0]


@contextmanager
def page_of(machine, *options):
    """The live map in a browser on this machine."""
    with running(machine.start(str(BIN / "weavemesh"), "ui", *options, stdout=subprocess.PIPE)) as process:
        address = address_of(process)
        with browser(machine) as page:
            page.open(address)
            yield page
            assert page.errors() == []
        interrupt(process)
        assert process.wait(timeout=60) == INTERRUPTED_STATUS


def lines(page):
    """What the labels of the graph tell, with RATE for each rate."""
    told = page.script("return [...document.querySelectorAll('.label')].map((label) => label.title)")
    return {re.sub(r"[\d.]+ [kM]?B/s", "RATE", text) for text in told}


def find(page, text, title):
    page.script("location.hash = ''")
    wait_until(lambda: not page.text(".top"), what="the whole mesh")
    page.press(f"/{text}{ENTER}")
    wait_until(lambda: page.text(".top h2") == title, what=f"{title} as the match for {text}", seconds=60)


def test_all_hosts_show_who_talks_with_whom_and_what_is_denied(hosts):
    expected = {
        "web to api, tcp/8080: RATE",
        f"web to {NETWORK}, tcp/631: RATE",
        "api to cache, tcp/6379: RATE",
        "api to database, tcp/5432: RATE",
        "stranger to database, tcp/5432: denied by only-api",
    }
    with page_of(hosts[0], "--on", "all") as page:
        wait_until(lambda: expected <= lines(page), what="all connections", seconds=240)
        if folder := os.environ.get("WEAVEMESH_PICTURES"):
            page.screenshot(Path(folder) / "shop.png")
        assert page.texts(".host strong") == [host.name for host in hosts]
        assert page.text(".counts") == "4 hosts · 7 containers · 1 device"
        assert page.texts(".row.route") == [f"{NETWORK} via host4"]
        page.click(".label.denied[title^=stranger]")
        wait_until(lambda: "ingress is denied: only-api" in page.text(".sentences"), what="the explanation")
        wait_until(lambda: "egress is allowed" in page.text(".sentences"), what="the other direction")
        find(page, "database-1.host4.mesh.internal", "database-1")
        wait_until(lambda: "app=database" in page.text("#panel"), what="its labels")
    for host in hosts:
        wait_until(lambda host=host: not host.processes("weavemesh stdio"), what="the end of all sessions")


@pytest.mark.long
def test_one_host_shows_its_own_view_and_a_broken_tunnel(hosts):
    fourth = ".host[title^=host4]"
    with page_of(hosts[0]) as page:
        expected = {"web to api, tcp/8080: RATE", "stranger to database, tcp/5432: no answer"}
        wait_until(lambda: expected <= lines(page), what="the connections of this host", seconds=240)
        assert not any(line.startswith("api") for line in lines(page))
        assert "--on all" in page.text("#talk-note")
        wait_until(lambda: page.text(f"{fourth} small").endswith(" ms"), what="the tunnel")

        hosts[3].ip("link", "set", "eth0", "down")
        try:
            wait_until(lambda: page.text(f"{fourth} small") == "no answer", what="the broken tunnel in the page")
            assert "database" in page.text(fourth)
            wait_until(lambda: page.texts(".row.route.bad") == [f"{NETWORK} no gateway"], what="the broken route")
            with page_of(hosts[1]) as late:
                wait_until(lambda: late.text(f"{fourth} .apps").startswith("1 unreachable"), what="its last count")
            page.click(fourth)
            wait_until(lambda: "packets are lost" in page.text(".sentences"), what="the explanation")
        finally:
            hosts[3].ip("link", "set", "eth0", "up")
        wait_until(lambda: page.text(f"{fourth} small").endswith(" ms"), what="the tunnel that works again")


@pytest.mark.long
def test_the_search_finds_what_the_commands_accept(lab):
    require_chromium()
    first, second = lab.lan("host1", "host2")
    found_mesh(first, second)
    labels = {"com.docker.compose.project": "blog", "com.docker.compose.service": "writer", "role": "admin"}
    _, addresses = second.add_container("ghost", labels)
    second.weavemesh("dns", "add", "added", addresses[0])
    first.weavemesh("route", "add", NETWORK, "--via=host2")
    apply(first, f"names: {{blog.example.com: ghost, printer: {PRINTER}}}")
    second.weavemesh("device", "add", "bob", "--expires", "1s")
    with page_of(first) as page:
        wait_until(lambda: "expired device of host2" in page.text("#graph"), what="the expired device")
        assert re.search(r"bob .*expired", second.weavemesh("ps").stdout)
        for text in (*addresses, "ghost.mesh.internal", "added", "blog.example.com", "role=admin"):
            find(page, text, "ghost")
        find(page, "blog/writer", "writer")
        find(page, "printer", NETWORK)
        find(page, first.status()["agent"]["name"], "host1")
        find(page, "bob", "bob")
        assert "weavemesh device set bob --expires 30d on host2" in page.text("#panel")


@pytest.mark.long
def test_the_page_follows_a_policy_and_is_stale_while_the_agent_or_ssh_hangs(hosts):
    laptop, server = hosts[0], hosts[3]
    login = ("ssh", "-L", "6786:127.0.0.1:6786", "root@host4", "weavemesh", "ui")
    with running(laptop.start(*login, stdout=subprocess.PIPE)) as ssh, browser(laptop) as page:
        page.open(address_of(ssh))
        page.click(".label.denied[title^=stranger]")
        wait_until(lambda: "only-api" in page.text(".sentences"), what="the explanation")
        server.apply_policy(POLICY.replace("only-api", "renamed"))
        server.weavemesh("policy", "delete", "only-api")
        wait_until(lambda: "renamed" in page.text(".sentences"), what="the new policy")
        wait_until(lambda: "only-api" not in page.text("#panel"), what="the end of the old policy")
        server.apply_policy(POLICY)
        server.weavemesh("policy", "delete", "renamed")

        agent = str(server.status()["agent"]["pid"])
        for fail, mend in (
            (partial(server.run, "kill", "-STOP", agent), partial(server.run, "kill", "-CONT", agent)),
            (partial(server.ip, "link", "set", "eth0", "down"), partial(server.ip, "link", "set", "eth0", "up")),
        ):
            fail()
            try:
                wait_until(lambda: "Out of date" in page.text("#state"), what="the warning")
            finally:
                mend()
            wait_until(lambda: page.text(".counts"), what="new data")
