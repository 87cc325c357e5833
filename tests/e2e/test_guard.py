"""No packet for the mesh or a routed network leaves in clear text while a host changes."""

from types import SimpleNamespace

import pytest

from tests.toolkit import office
from tests.toolkit.agent import SECRET_FILE, codes_of, notes_of, wait_for_code
from tests.toolkit.lab import BIN, running, wait_until
from tests.toolkit.leaks import COUNTING, leaves, no_leak
from tests.toolkit.mesh_file import apply, found_mesh
from tests.toolkit.office import NETWORK, PRINTER, route_of, wait_for_answer

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

STATE, MEMBER = "/var/lib/weavemesh", "10.40.0.9"
ROUTE = f"routes: {{{NETWORK}: [two]}}"


@pytest.fixture(scope="module")
def hosts(module_lab):
    one, two, new = module_lab.lan("one", "two", "new")
    office.office_behind(module_lab, two)
    for machine in (one, two, new):
        machine.ip("route", "add", "default", "via", "192.0.2.99")
        machine.write_file("/etc/resolv.conf", "nameserver 127.0.0.1\n", mode=0o644)
        machine.run("sysctl", "net.ipv4.ip_forward=1")
        machine.nft(COUNTING)
        assert leaves(machine, MEMBER)
    found_mesh(two, one)
    pod, _ = one.add_container("web")
    one.weavemesh("stop")
    one.run("cp", "-a", STATE, "/run/backup")
    return SimpleNamespace(one=one, two=two, new=new, pod=pod)


@pytest.fixture
def site(hosts):
    hosts.one.weavemesh("up")
    apply(hosts.two, ROUTE, "--yes")
    wait_for_answer(hosts.pod)
    return hosts


@pytest.mark.kernel_smoke
def test_a_pod_that_keeps_sending_through_down_and_up(site):
    with no_leak(site.one, [site.pod], MEMBER, PRINTER):
        site.one.weavemesh("down")
        site.one.weavemesh("up")
    wait_for_answer(site.pod)


def test_a_route_is_split_between_two_gateways_and_then_removed(site):
    apply(site.two, "routes: {172.20.0.0/16: [two]}", "--yes")
    # This link stays down, so the other host waits for the gateway.
    site.two.ip("link", "add", "lan1", "type", "bridge")
    site.two.ip("address", "add", "172.20.3.2/24", "dev", "lan1")
    with no_leak(site.one, [site.one, site.pod], "172.20.3.9"):
        apply(site.two, "routes: {172.20.3.0/24: [two], 172.20.1.0/24: [one]}", "--yes", check=False)
        wait_until(lambda: route_of(site.one, "172.20.3.0/24"), what="the new route")
    assert leaves(site.one, "172.20.2.9")


def test_routes_stay_after_an_older_backup_is_restored(site):
    site.one.weavemesh("route", "add", "203.0.113.0/24", "--via=two")
    # A reboot empties /run, and under systemd the copy beside the secret is not updated.
    site.one.run("rm", "/run/weavemesh/guard", "/run/weavemesh/admin.trust", "/etc/weavemesh/admin.trust")
    site.one.restart_agent()
    site.two.weavemesh("stop")
    try:
        with no_leak(site.one, [site.one, site.pod], PRINTER, "203.0.113.9"):
            site.one.weavemesh("stop")
            site.one.run("sh", "-c", f"rm -r {STATE}; cp -a /run/backup {STATE}")
            site.one.weavemesh("up")
            wait_for_code(site.one, "revision-missing")
        wait_for_answer(site.one)
    finally:
        site.two.weavemesh("up")
    site.one.weavemesh("route", "remove", "203.0.113.0/24")
    site.one.restart_agent()
    assert leaves(site.one, "203.0.113.9")


def test_routes_stay_after_their_files_are_lost_at_a_reboot(site):
    site.one.weavemesh("route", "add", "198.51.100.0/24", "--via=two")
    with no_leak(site.one, [site.one], PRINTER, "198.51.100.9"):
        site.one.weavemesh("stop")
        site.one.run("sh", "-c", f"rm -f {STATE}/*routes* {STATE}/revision* /run/weavemesh/guard")
        site.one.weavemesh("up")
    site.one.weavemesh("route", "remove", "198.51.100.0/24")


def test_a_gateway_that_loses_its_link_does_not_use_its_default_route(site):
    try:
        with no_leak(site.two, [site.two], PRINTER):
            site.two.ip("link", "set", "lan0", "down")
    finally:
        site.two.ip("link", "set", "lan0", "up")


def test_exceptions_follow_the_options_and_a_new_resolver_stays_encrypted(site):
    site.one.restart_agent("--proxy=http://172.20.0.8:3128")
    assert "172.20.0.8" in wait_for_code(site.one, "route-unsafe")["sentence"]
    assert leaves(site.one, "172.20.0.8") and not leaves(site.one, PRINTER)
    site.one.write_file("/etc/resolv.conf", f"nameserver {PRINTER}\n", mode=0o644)
    site.one.restart_agent("--proxy=none")
    assert not route_of(site.one)["exceptions"] and "route-unsafe" not in codes_of(site.one)
    assert not leaves(site.one, "172.20.0.8") and PRINTER in notes_of(site.one)


def test_a_new_host_protects_its_routes_before_it_has_joined(hosts):
    new = hosts.new
    new.write_file(SECRET_FILE, hosts.two.run("cat", SECRET_FILE).stdout)
    with running(new.start(str(BIN / "weavemesh"), "up", "--foreground", f"--route={NETWORK}=two", "172.20.0.2")):
        wait_until(lambda: NETWORK in new.weavemesh("route", "list", check=False).stdout, what="the agent")
        assert not leaves(new, PRINTER) and not leaves(new, MEMBER)
        assert leaves(new, "172.20.0.2")
