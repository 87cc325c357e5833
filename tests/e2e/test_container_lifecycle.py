"""Each engine's containers and network through restarts, prunes, `down` and `uninstall`."""

import pytest

from tests.toolkit.agent import file_of, kill_agent, pod_leftovers, resolve, wait_for_code, wait_until_well
from tests.toolkit.engines import mesh_with
from tests.toolkit.lab import wait_until
from tests.toolkit.printed_commands import commands_in
from tests.toolkit.remedies import follow_remedy
from tests.toolkit.small_kernel import leave_out

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(900)]

CLOSED = 81


@pytest.fixture
def here(pair, engine):
    """The engine of a host that is alone in its mesh."""
    with engine(pair[0]) as here:
        here.machine.weavemesh("up")
        here.wait_for_network()
        yield here


def test_a_container_has_its_names_and_its_policy_through_all_restarts(pair, engine):
    with mesh_with(engine, *pair) as (here, there):
        host = here.machine
        host.apply_policy("policies: {db: {for: app=db, in: [{from: app=web}], out: none}}")
        here.start("db", "--label=app=db", "--network-alias=sql", *here.dns)
        there.start("web", "--label=app=web")
        there.start("guest")
        web, guest = there.namespace("web"), there.namespace("guest")
        for disturb in (lambda: None, lambda: here("restart", "db"), host.restart_agent, lambda: kill_agent(host)):
            disturb()
            for address in (addresses := here.addresses("db")):
                assert not guest.reaches(address, CLOSED, seconds=0.3)
                wait_until(lambda: web.reaches(address, CLOSED, seconds=1), what="the allowed connection")  # noqa: B023
                assert not guest.reaches(address, CLOSED, seconds=0.3)
            assert here("exec", "db", "ping", "-c1", "-W1", there.address("web"), check=False).returncode != 0
            wait_until(lambda: resolve(web, "db") == resolve(web, "sql") == [addresses[0]], what="its names")
        host.weavemesh("up")
        wait_until_well(host)
        here("rm", "-f", "db")
        wait_until(lambda: not pod_leftovers(host), what="the end of a container that is older than the agent")


def test_the_network_comes_back_after_a_prune(here):
    assert "weavemesh" in here("network", "prune", "-f").stdout
    here.wait_for_network()
    here("system", "prune", "-f")
    here.wait_for_network()
    here.start("db", "--ip=10.32.1.7", "--network-alias=store")
    here("stop", "db")
    # Podman does not prune the network of a stopped container.
    assert ("weavemesh" in here("network", "prune", "-f").stdout) == (here.name == "docker")
    wait_until(lambda: here("start", "db", check=False).returncode == 0, what="the stopped container")
    wait_until(lambda: resolve(here.machine, "store") == ["10.32.1.7"], what="its alias")
    assert here.machine.answers("10.32.1.7")
    wait_until_well(here.machine)


def test_up_restores_a_missing_network_before_it_returns(here):
    here("network", "rm", "weavemesh")
    here.machine.weavemesh("up")
    here.start("web")


def test_containers_return_after_down_and_the_network_goes_with_the_last_one(here):
    host = here.machine
    here.start("web")
    said = host.weavemesh("down").stdout
    # Podman could not even delete a container whose network is missing.
    assert ("weavemesh" in here.networks()) == ("kept Podman's network" in said) == (here.name == "podman")
    here.run("--rm", here.image, "ip", "address", network=here.default_network)
    host.weavemesh("up")
    wait_until(lambda: here.answers("web", "10.32.0.1"), what="the container's place in the network")
    here("rm", "-f", "web")
    host.weavemesh("down")
    assert "weavemesh" not in here.networks() and not file_of(host, "/usr/local/libexec/netavark/weavemesh").exists()


@pytest.mark.parametrize("names", [(), ("running", "stopped")], ids=["empty", "in use"])
def test_uninstall_leaves_nothing_or_says_how_to_remove_it(here, names):
    for name in names:
        here.start(name)
    for name in names[1:]:
        here("stop", name)
    done = here.machine.weavemesh("uninstall")
    for command in commands_in(" ".join((done.stdout + done.stderr).split())):
        if command.startswith((here.name, "rm ")):
            here.machine.run("sh", "-ec", command)
    if remaining := here("ps", "--all", "--quiet").stdout.split():
        here("rm", "-f", *remaining)
    assert "weavemesh" not in here.networks(), done.stdout + done.stderr
    places = "/usr/local/libexec/netavark", "/var/lib/cni", "/run/docker/plugins"
    assert not [path for place in places for path in file_of(here.machine, place).glob("weavemesh*")]
    here.run("--rm", here.image, "ip", "address", network=here.default_network)


def test_containers_work_on_a_kernel_without_fib(pair, engine, tmp_path):
    one, _ = pair
    leave_out(one, tmp_path, "fib")
    with engine(one) as here:
        one.weavemesh("up")
        here.wait_for_network()
        here.start("web")
        pod = one.add_pod("pod")
        assert here.answers("web", str(pod.ipv4)) and here.answers("web", str(pod.ipv6))


def test_a_policy_selects_a_container_by_the_labels_of_its_sidecar(here):
    host = here.machine
    host.apply_policy("policies: {secret: {for: role=secret, in: none}}")
    here.start("base")
    guest, addresses = host.add_pod("guest"), here.addresses("base")

    def is_open(expected):
        return all(guest.reaches(address, CLOSED, seconds=1) == expected for address in addresses)

    wait_until(lambda: is_open(True), what="the container")
    sidecar = "--detach", "--name=side", "--label=role=secret", "--stop-timeout=0", here.image, "sleep", "999"
    here.run(*sidecar, network="container:base")
    wait_until(lambda: is_open(False), what="the sidecar's policy")
    host.restart_agent()
    assert is_open(False)
    here("rm", "--force", "side")
    wait_until(lambda: is_open(True), what="the end of the sidecar's policy")


def test_a_running_container_that_has_lost_its_interface_is_reported(here):
    host = here.machine
    here.start("web")
    if here.name == "podman":
        host.weavemesh("stop")
        assert here("network", "reload", "web", check=False).returncode != 0
        host.weavemesh("up")
    else:
        here.namespace("web").run("ip", "link", "delete", "eth0")
    follow_remedy(host, wait_for_code(host, "container-cut-off"))
    wait_until(lambda: resolve(host, "web") == [here.address("web")], what="its name")
    assert host.answers(here.address("web"))
    wait_until_well(host)
