"""Real container runtimes with our plugin: containerd through `ctr` and its CRI, podman, and the portmap plugin."""

import json
from pathlib import Path

import pytest

from tests.toolkit.containerd import containerd, prepare_plugins
from tests.toolkit.containerimage import NAME, build_image
from tests.toolkit.cri import Cri
from tests.toolkit.lab import BIN, running, wait_until
from tests.toolkit.skips import require

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

HOST_PORT, POD_PORT = 8088, 80
FETCH = "import sys, urllib.request; print(urllib.request.urlopen(sys.argv[1], timeout=4).read().decode())"
HELLO = "hello from the pod"
OUTSIDE = "198.51.100.9"


@pytest.fixture(scope="module")
def one(module_lab):
    """A host with an agent and the installed plugin. Each test removes its pods."""
    (machine,) = module_lab.lan("one")
    prepare_plugins(machine)
    machine.weavemesh("up", "--init")
    machine.weavemesh("cni", "install")
    return machine


@pytest.fixture(scope="module")
def runtime(one):
    with containerd(one) as runtime:
        yield runtime


@pytest.fixture(scope="module")
def outside(module_lab, one):
    machine = module_lab.machine("outside")
    module_lab.wire(machine, f"eth0={OUTSIDE}/24", one, "eth1=198.51.100.1/24")
    return machine


def pods(machine):
    return json.loads(machine.weavemesh("ps", "--json").stdout)


def links(machine):
    return [line.split(":")[1].strip() for line in machine.ip("-o", "link").splitlines() if "wmv" in line]


@pytest.mark.smoke
def test_ctr_runs_a_container_in_the_mesh(one, runtime):
    pod = one.add_pod("pod")
    printed = runtime.run_container("first", "ip", "address", "show", "eth0").stdout
    assert "/32 scope global eth0" in printed and "/128" in printed
    assert runtime.run_container("second", "ping", "-c1", "-W10", str(pod.ipv4)).returncode == 0
    assert runtime.run_container("third", "ping", "-c1", "-W10", str(pod.ipv6)).returncode == 0
    assert [entry["pod"] for entry in pods(one)] == ["demo/pod"]
    wait_until(lambda: len(links(one)) == 1, what="the links to go")
    pod.cni("DEL")


def test_policies_see_the_labels_of_ctr(one, runtime):
    one.apply_policy("policies: {db: {for: app=db, in: [{from: app=web}]}}")
    (web, _), (guest, _) = map(one.add_container, ("web", "guest"))
    runtime.run_container("my-db", "sleep", "3600", detach=True, label="app=db", namespace="k8s.io")
    wait_until(lambda: "app=db" in one.weavemesh("ps", "--all").stdout, what="the container's labels")
    (addresses,) = (entry["addresses"] for entry in pods(one) if not entry["pod"])
    for address in addresses:
        wait_until(lambda address=address: web.answers(address, seconds=1), what="the allowed client")
        assert not guest.answers(address, seconds=0.3)
    runtime.ctr("task", "kill", "-s", "9", "my-db", namespace="k8s.io")
    one.weavemesh("policy", "delete", "db")
    for client in (web, guest):
        one.weavemesh("detach", client.name)
    wait_until(lambda: not pods(one) and not links(one), what="the containers' end")


def test_a_container_killed_without_del_is_cleaned_up(one, runtime):
    runtime.run_container("forgotten", "sleep", "3600", detach=True)
    assert len(pods(one)) == 1
    runtime.ctr("task", "kill", "-s", "9", "forgotten")  # this causes no DEL
    wait_until(lambda: not pods(one) and not links(one), what="the address of the killed container")


def test_pod_sandboxes_are_connected_and_removed(one, runtime):
    with Cri(runtime.socket, cgroup=one.cgroup) as cri:
        assert cri.network_is_ready() == (True, "")
        first, second = cri.run_sandbox("first"), cri.run_sandbox("second")
        assert len(first.addresses) == 2 and set(first.addresses).isdisjoint(second.addresses)
        assert {entry["pod"] for entry in pods(one)} == {"shop/first", "shop/second"}
        container = cri.run_container(first, NAME, "sleep", "3600")
        for address in second.addresses:
            assert "1 packets received" in cri.execute(container, "ping", "-c1", "-W10", address)
        for sandbox in (first, second):
            cri.stop_sandbox(sandbox)
            cri.stop_sandbox(sandbox)
            cri.remove_sandbox(sandbox)
    assert pods(one) == []
    wait_until(lambda: not links(one), what="the links to go")


@pytest.mark.long
def test_a_sandbox_stopped_without_an_agent_is_cleaned_up_later(one, runtime):
    with Cri(runtime.socket, cgroup=one.cgroup) as cri:
        sandbox = cri.run_sandbox("lonely")
        one.weavemesh("stop")
        cri.stop_sandbox(sandbox)
        cri.remove_sandbox(sandbox)
        one.weavemesh("up")
        wait_until(lambda: not pods(one), what="the DEL that was left behind")
        sandbox = cri.run_sandbox("next")
        assert sandbox.addresses
        cri.stop_sandbox(sandbox)
        cri.remove_sandbox(sandbox)


def test_containerd_notices_the_installed_configuration(one, runtime):
    with Cri(runtime.socket, cgroup=one.cgroup) as cri:
        one.weavemesh("cni", "uninstall")
        wait_until(lambda: not cri.network_is_ready()[0], what="containerd to miss the configuration")
        one.weavemesh("cni", "install")
        wait_until(lambda: cri.network_is_ready()[0], what="containerd to notice the configuration")


def test_a_host_port_is_reached_from_outside(one, runtime, outside):
    with Cri(runtime.socket, cgroup=one.cgroup) as cri:
        wait_until(lambda: cri.network_is_ready()[0], what="containerd to read the configuration")
        web = cri.run_sandbox("web", ports={HOST_PORT: POD_PORT})
        server = cri.run_container(web, NAME, "httpd", "-f", "-p", str(POD_PORT), "-h", "/www")
        # Not busybox's wget: it is a static program that uses the host's resolver library, and crashes with Debian's.
        fetch = (str(BIN / "python"), "-c", FETCH, f"http://198.51.100.1:{HOST_PORT}/")
        wait_until(
            lambda: outside.run(*fetch, check=False).stdout.strip() == HELLO,
            what="the port of the pod, from outside",
        )
        itself = f"printf 'GET / HTTP/1.0\\r\\n\\r\\n' | nc 198.51.100.1 {HOST_PORT}"
        assert HELLO in cri.execute(server, "sh", "-c", itself)
        cri.stop_sandbox(web)
        cri.remove_sandbox(web)
        assert outside.run(*fetch, check=False).returncode != 0
    assert pods(one) == []


@pytest.mark.long
def test_podman_with_its_cni_backend(one, outside):
    require("podman")
    one.write_file(
        "/etc/containers/containers.conf",
        '[network]\nnetwork_backend = "cni"\ncni_plugin_dirs = ["/opt/cni/bin"]\n'
        'network_config_dir = "/etc/cni/net.d"\n'
        '[engine]\ncgroup_manager = "cgroupfs"\nevents_logger = "file"\n',
    )
    podman = "podman", "--runtime=runc", "--root=/run/podman/root", "--runroot=/run/podman/run", "--storage-driver=vfs"
    Path(f"/proc/{one.init_pid}/root/run/image.tar").write_bytes(build_image())
    one.run(*podman, "load", "-i", "/run/image.tar")
    options = ("--network", "weavemesh", "--security-opt", "seccomp=unconfined")
    ran = one.run(*podman, "run", "--rm", *options, "--ip", "10.32.0.88", NAME, "ip", "address", "show", "eth0")
    assert "10.32.0.88/32" in ran.stdout
    for arguments in ((), one.weavemesh("dns-args").stdout.split()):
        settings = one.run(*podman, "run", "--rm", *options, *arguments, NAME, "cat", "/etc/resolv.conf").stdout
        assert "nameserver 169.254.1.1" in settings and "search mesh.internal" in settings
    assert pods(one) == []
    server = ("-p", f"{HOST_PORT}:{POD_PORT}", NAME, "httpd", "-f", "-p", str(POD_PORT), "-h", "/www")
    with running(one.start(*podman, "run", "--rm", "--name", "web", "--label", "app=web", *options, *server)):
        wait_until(lambda: [entry["pod"] for entry in pods(one)] == ["web"], what="the container's address")
        wait_until(lambda: "app=web" in one.weavemesh("ps", "--all").stdout, what="the container's labels")
        fetch = (str(BIN / "python"), "-c", FETCH, f"http://198.51.100.1:{HOST_PORT}/")
        wait_until(lambda: HELLO in outside.run(*fetch, check=False).stdout, what="the published port")
        one.run(*podman, "rm", "-f", "web", timeout_s=120)
    wait_until(lambda: not pods(one) and not links(one), what="the container's address given back")
