"""The live map in a real browser, on a mesh of four hosts."""

import re
import subprocess
from contextlib import contextmanager

import pytest
from msgspec.structs import replace

from scripts.screenshots import MadeUpAgent, served
from tests.toolkit.agent import SECRET_FILE, wait_until_well
from tests.toolkit.browser import browser, require_chromium
from tests.toolkit.lab import BIN, interrupt, running, wait_until
from weavemesh.cli.main import INTERRUPTED_STATUS
from weavemesh.credentials.cluster_secret import ClusterSecret

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

TAB, ENTER, ESCAPE, UP, RIGHT = "\ue004", "\ue007", "\ue00c", "\ue013", "\ue014"
MARKUP = "<img/src=x/onerror=alert(1)>"
HOSTS = """return Object.fromEntries([...document.querySelectorAll("button.host")].map(
    (host) => [...host.children].map((part) => part.textContent)).map(([name, ...rest]) => [name, rest]))"""
"""For each host in the page: its containers, and the state of the tunnel."""


@contextmanager
def page_of(machine):
    """The live map of a machine in a browser on it."""
    with running(machine.start(str(BIN / "weavemesh"), "ui", stdout=subprocess.PIPE)) as process:
        assert process.stdout is not None
        with process.stdout as output:
            address = re.search(r"http://127\.0\.0\.1:\d+/\S+/", output.readline())
        assert address is not None
        with browser(machine) as page:
            page.open(address[0])
            yield page
            assert page.errors() == []
        interrupt(process)
        assert process.wait(timeout=30) == INTERRUPTED_STATUS


def test_the_focus_stays_when_rows_disappear(monkeypatch):
    require_chromium()
    with browser() as page:
        page.open(served(3))
        page.wait_for("#flows button")
        page.script("document.querySelector('#flows tr:last-child button').focus()")
        focused = page.text(":focus")
        held = MadeUpAgent.flows
        monkeypatch.setattr(MadeUpAgent, "flows", lambda *asked: replace(held(*asked), flows=held(*asked).flows[:1]))
        wait_until(lambda: page.script("return document.querySelectorAll('#flows button').length") == 1, what="the end")
        assert page.text(":focus") == focused


def test_a_broken_tunnel_is_shown(lab):
    require_chromium()
    machines = lab.lan("one", "two", "three", "four")
    secret = ClusterSecret.generate().text()
    for machine in machines:
        machine.write_file(SECRET_FILE, secret)
        machine.weavemesh("up", *([] if machine is machines[0] else ["192.0.2.1"]))
    one, _, _, four = machines
    web = one.add_netns("web")
    web.cni("ADD", CNI_ARGS=f"K8S_POD_NAMESPACE=demo;K8S_POD_NAME={MARKUP}")
    four.add_pod("db")
    one.ip("netns", "add", "vault")
    vault = one.weavemesh("attach", "vault", "--name", "vault", "--label", "app=vault").stdout.split()[0]
    one.write_file("/run/policy.yaml", "policies: {closed: {for: app=vault, in: none}}")
    one.weavemesh("policy", "apply", "/run/policy.yaml")
    wait_until_well(*machines)
    with page_of(one) as page:
        wait_until(lambda: page.script(HOSTS).get("four", [""])[0] == "demo/db", what="the container of the other host")
        hosts = page.script(HOSTS)
        assert hosts.keys() == {"one", "two", "three", "four"}
        assert hosts["one"] == [f"demo/{MARKUP}\nvault", ""]
        assert all(hosts[name][1].endswith(" ms") for name in ("two", "three", "four")), hosts

        assert not web.reaches(vault, 80, seconds=0.1)
        wait_until(lambda: "denied by closed" in page.text("#flows .bad"), what="the denied connection")
        assert page.text("#flows .bad").split("\t")[:3] == [f"demo/{MARKUP}", "vault", "tcp/80"]

        four.ip("link", "set", "eth0", "down")
        wait_until(lambda: page.script(HOSTS)["four"][1] == "no answer", what="the broken tunnel in the page")
        assert page.text("#details:not([hidden])") == ""
        page.press(TAB)  # this host; all others are on its right, one below the other
        page.press(RIGHT)
        while page.script("return document.activeElement.firstChild.textContent") != "four":
            page.press(UP)
        page.press(ENTER)
        wait_until(lambda: "packets are lost" in page.text("#sentences"), what="the explanation")
        page.press(ESCAPE)
        assert page.text("#details:not([hidden])") == ""

        four.ip("link", "set", "eth0", "up")
        wait_until(lambda: page.script(HOSTS)["four"][1].endswith(" ms"), what="the tunnel that works again")
