"""An agent imports all of its code at the start, and its capabilities stay idle until they have work."""

import re
import shutil
import sys
import tomllib
from importlib.metadata import packages_distributions
from importlib.util import find_spec

import pytest

from tests.toolkit.agent import file_of, resolve, share_secret, wait_until_well
from tests.toolkit.lab import BIN, PROJECT, wait_until
from tests.toolkit.multicast import Member, wait_until_served

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

CLOSED = "policies: {closed: {for: app=db, in: none}}"


@pytest.fixture
def host(lab):
    """Its agent logs each import."""
    (host,) = lab.lan("one")
    share_secret(host)
    host.write_file("/etc/closed.yaml", CLOSED)
    host.run("rm", "-f", "/etc/resolv.conf")
    host.write_file("/etc/resolv.conf", "nameserver 192.0.2.53\n")
    host.run("env", "PYTHONPROFILEIMPORTTIME=1", str(BIN / "weavemesh"), "up")
    return host


def imported(host):
    log = file_of(host, "/run/weavemesh/agent.log").read_text()
    modules = set(re.findall(r"(?m)^import time:.*\| +(\S+)$", log))
    assert "weavemesh.agent.agent" in modules, "the log has all imports of the agent"
    return {module for module in modules if module.partition(".")[0] not in sys.stdlib_module_names}


def test_capabilities_are_idle_until_they_are_used_and_then_import_nothing(host):
    at_start = imported(host)
    web, _ = host.add_container("web")
    db, (address, *_) = host.add_container("db")
    host.weavemesh("status")
    assert not re.search("weavemesh-(policy|mirror)", host.nft("list tables"))

    answer = web.run("dig", "+short", "+tries=1", "+time=50", "@169.254.1.1", "db.mesh.internal")
    assert answer.stdout.split() == [address]
    host.weavemesh("policy", "apply", "/etc/closed.yaml")
    assert not web.answers(address, seconds=1)
    wait_until(lambda: "denied" in host.weavemesh("flows").stdout, what="the first denied packet")

    assert "wmcast" not in host.ip("link")
    assert re.findall(r"weavemesh-multicast\S*", host.nft("list tables")) == ["weavemesh-multicast-reports"]
    with Member(web, "239.1.1.1") as member:
        wait_until_served(db, member)
    assert imported(host) == at_start


@pytest.mark.long
def test_rules_and_interfaces_of_an_earlier_agent_are_removed(host):
    host.weavemesh("policy", "apply", "/etc/closed.yaml")
    host.weavemesh("policy", "delete", "closed")
    host.weavemesh("stop")
    host.nft("add table inet weavemesh-policy-a")
    host.nft("add table netdev weavemesh-multicast-copies")
    host.ip("link", "add", "wmm0a200046", "type", "bridge")
    host.weavemesh("up")
    wait_until(lambda: "weavemesh-policy" not in host.nft("list tables"), what="no table")
    wait_until(lambda: "weavemesh-multicast" not in host.nft("list tables"), what="no table for groups")
    wait_until(lambda: "wmm0a200046" not in host.ip("link"), what="no interface")


def test_address_of_the_dns_server_is_restored(host):
    def has_route():
        return "169.254.1.1" in host.ip("route", "show", "table", "local")

    wait_until(has_route, what="the route")
    host.ip("route", "delete", "table", "local", "169.254.1.1")
    wait_until(has_route, what="the route again")


def libraries():
    """The packages of the libraries that weavemesh always needs."""
    needed = tomllib.loads((PROJECT / "pyproject.toml").read_text())["project"]["dependencies"]
    names = {re.match(r"[\w-]+", requirement)[0] for requirement in needed}
    return {
        package
        for package, distributions in packages_distributions().items()
        if names & {name.lower().replace("_", "-") for name in distributions} and find_spec(package) is not None
    }


@pytest.mark.long
def test_an_agent_works_after_an_upgrade_has_replaced_the_files(pair, tmp_path):
    host, other = pair
    for package in ("weavemesh", "gossip", "ipam_crdt", *libraries()):
        for folder in find_spec(package).submodule_search_locations or ():
            shutil.copytree(folder, tmp_path / package)
    host.run("env", f"PYTHONPATH={tmp_path}", str(BIN / "weavemesh"), "up", "--metrics-addr=127.0.0.1:6782")
    for path in [*tmp_path.rglob("*.py"), *tmp_path.rglob("*.so")]:
        path.unlink()
        path.write_text("raise RuntimeError('a file of another release')")
    shutil.rmtree(tmp_path / "weavemesh/policy")  # the upgrade is not finished
    assert f"{tmp_path}/msgspec" in host.run("cat", f"/proc/{host.status()['agent']['pid']}/maps").stdout

    other.weavemesh("up", "192.0.2.1")
    web = other.add_pod("web")
    db, (address, *_) = host.add_container("db")
    wait_until(lambda: web.answers(address, seconds=1), what="the new container")
    assert resolve(db, "db") == [address]
    assert "weavemesh_peer_live" in host.run("busybox", "wget", "-qO-", "http://127.0.0.1:6782/metrics").stdout
    wait_until_well(host, other)
    host.weavemesh("check")
    host.write_file("/etc/closed.yaml", CLOSED)
    host.weavemesh("policy", "apply", "/etc/closed.yaml")
    assert not web.answers(address, seconds=1)
    wait_until(lambda: "denied" in host.weavemesh("flows").stdout, what="the first denied packet")
    wait_until(lambda: resolve(db, "web"), what="the collector's name")
    host.weavemesh("mirror", "db", "--to", "web")
    host.weavemesh("rotate-key")
    wait_until_well(host)
