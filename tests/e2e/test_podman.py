"""What only Podman has: the netavark plugin, pods and quadlets. test_container_*.py run with both engines."""

import json

import pytest

from tests.toolkit import agent
from tests.toolkit.agent import file_of, pod_leftovers, resolve, share_secret, start_mesh, wait_for_code
from tests.toolkit.lab import wait_until
from tests.toolkit.podman import IMAGE, installed, podman_on
from tests.toolkit.skips import require
from tests.toolkit.systemd import systemd_machine

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]

PLUGIN = "/usr/local/libexec/netavark/weavemesh"
POLICY = "policies: {web: {for: app=web, in: [{from: app=friend, ports: tcp/81}, {from: any, ports: tcp/80}]}}"
CLOSED = 81
QUADLET = f"""
[Container]
Image={IMAGE}
Exec=httpd -f -h /www
ContainerName=web
Network=weavemesh
Label=app=web
PublishPort=8080:80
StopTimeout=0
LogDriver=none
[Service]
StandardOutput=append:/run/web.log
"""


@pytest.fixture
def site(lab):
    """Podman's host with a policy, a friend and a stranger on another host, and a machine outside."""
    host, other, outside = lab.lan("host", "other", "outside")
    share_secret(host, other)
    with podman_on(host) as podman:
        start_mesh(host, other)
        host.apply_policy(POLICY)
        (friend, _), (stranger, _) = map(other.add_container, ("friend", "stranger"))
        yield podman, friend, stranger, outside


def assert_protected(address, friend, stranger):
    assert not stranger.reaches(address, CLOSED, seconds=0.3)
    wait_until(lambda: friend.reaches(address, CLOSED, seconds=1), what="the friend's connection")
    assert not stranger.reaches(address, CLOSED, seconds=0.3)


def test_a_start_waits_for_the_agent_and_a_stop_does_not(site):
    podman, friend, stranger, _ = site
    host = podman.machine
    podman.start("web", "--label=app=web", "--ip=10.32.0.77")
    podman("stop", "web")
    agent.kill_agent(host)
    starting = host.start("/usr/local/bin/podman", "start", "web")
    wait_until(lambda: host.processes(f"{PLUGIN} setup"), what="the plugin")
    host.weavemesh("up")
    assert starting.wait(120) == 0
    assert_protected("10.32.0.77", friend, stranger)
    host.weavemesh("stop")
    podman("stop", "web")
    host.weavemesh("up")
    wait_until(lambda: not pod_leftovers(host), what="the deferred teardown")


def test_a_pod_has_the_pods_name_and_labels(site):
    podman, friend, stranger, _ = site
    infra = f"--infra-image={IMAGE}", "--infra-command=httpd -f -h /www"
    podman("pod", "create", "--name=shop", "--label=app=web", "--network=weavemesh", "--share=net", *infra)
    podman("pod", "start", "shop")
    (address,) = wait_until(lambda: resolve(friend, "shop"), what="the pod's name")
    assert_protected(address, friend, stranger)


@pytest.mark.parametrize("is_running", [False, True], ids=["with the pod", "later"])
def test_a_pod_has_the_labels_of_its_containers(site, is_running):
    podman, friend, stranger, _ = site
    infra = f"--infra-image={IMAGE}", "--infra-command=httpd -f -h /www"
    podman("pod", "create", "--name=shop", "--network=weavemesh", "--share=net", *infra)

    def is_open():
        return any(stranger.reaches(address, CLOSED, seconds=1) for address in resolve(friend, "shop"))

    if is_running:
        podman("pod", "start", "shop")
        wait_until(is_open, what="a pod that no policy selects")
    podman("run", "--detach", "--pod=shop", "--name=web", "--label=app=web", "--stop-timeout=0", IMAGE, "sleep", "1000")
    wait_until(lambda: "app=web" in podman.machine.weavemesh("ps", "--all").stdout, what="the container's label")
    (address,) = wait_until(lambda: resolve(friend, "shop"), what="the pod's name")
    assert_protected(address, friend, stranger)
    podman("rm", "--force", "web")
    wait_until(is_open, what="the end of the container's label")
    podman("pod", "stop", "--time=0", "shop")
    wait_until(lambda: not podman.machine.processes(PLUGIN), what="the plugin's end")


@pytest.mark.parametrize("network", ["weavemesh", "none"])
def test_a_pod_from_a_kubernetes_file_has_its_labels(site, network):
    require("catatonit")
    podman, friend, stranger, _ = site
    container = {"name": "c", "image": IMAGE, "command": ["sleep", "1000"]}
    pod = {"metadata": {"name": "shop", "labels": {"app": "web"}}, "spec": {"containers": [container]}}
    pod["metadata"]["annotations"] = {"io.podman.annotations.infra.name": "shop-infra"}
    podman.machine.write_file("/run/pod.yaml", json.dumps({"apiVersion": "v1", "kind": "Pod", **pod}))
    podman("kube", "play", f"--network={network}", "/run/pod.yaml")
    if network == "none":
        podman.machine.weavemesh("attach", "shop-infra", "--name=shop")
    (address,) = wait_until(lambda: resolve(friend, "shop"), what="the pod's name")
    assert_protected(address, friend, stranger)


def test_a_container_stays_closed_if_its_labels_never_arrive(site):
    podman, friend, stranger, _ = site
    host = podman.machine
    # The plugin's `inspect` fails until the agent's next start has restored the plugin.
    host.run("cp", PLUGIN, PLUGIN + "-real")
    host.write_file(PLUGIN, f'#!/bin/sh\nCONTAINERS_STORAGE_CONF=/none exec {PLUGIN}-real "$@"\n', mode=0o755)
    # The agent's own queries fail, too.
    fails = 'case "$*" in "ps --all"* | "container inspect "????????????*) exit 125 ;; esac'
    host.run("sed", "--in-place=.real", f"1a {fails}", podman.program)
    podman.start("web", "--label=app=web")
    assert "labels of web" in wait_for_code(host, "labels-unknown")["sentence"]
    assert not stranger.reaches(podman.address("web"), CLOSED, seconds=0.3)
    host.restart_agent()
    assert not stranger.reaches(podman.address("web"), CLOSED, seconds=0.3)
    host.run("mv", f"{podman.program}.real", podman.program)
    assert_protected(podman.address("web"), friend, stranger)
    agent.wait_until_well(host)


def test_an_address_outside_the_range_is_refused(site):
    podman = site[0]
    outside_range = podman("run", "--rm", "--network=weavemesh", "--ip=10.1.1.1", IMAGE, "ip", "link", check=False)
    assert "is not in 10.32.0.0/12" in outside_range.stderr
    assert not pod_leftovers(podman.machine)


@pytest.mark.parametrize("is_named", [True, False])
def test_attach_reads_the_labels(site, is_named):
    podman, friend, stranger, _ = site
    podman.start("web", "--label=app=web", network="none")
    word = "web" if is_named else str(podman.inspect("web")["State"]["Pid"])
    assert_protected(podman.machine.weavemesh("attach", word).stdout.split()[0], friend, stranger)


def test_a_second_network_is_reported_beside_egress_rules(site):
    podman = site[0]
    podman.machine.apply_policy("policies: {web: {for: app=web, out: none}}")
    podman.start("web", "--label=app=web", "--network=podman")
    assert "podman network disconnect podman web" in wait_for_code(podman.machine, "egress-bypassed")["remedy"]


def test_a_quadlet_starts_together_with_the_sandboxed_agent(lab):
    with systemd_machine("host") as host, podman_on(host) as podman:
        other = lab.machine("other")
        lab.wire(host, "eth0=192.0.2.1/24", other, "eth0=192.0.2.2/24")
        share_secret(host, other)
        host.run("systemctl", "enable", "weavemesh")
        start_mesh(host, other)
        assert file_of(host, PLUGIN).parent.stat().st_mode & 0o777 == 0o755
        host.apply_policy(POLICY)
        (friend, _), (stranger, _) = map(other.add_container, ("friend", "stranger"))
        host.write_file("/etc/containers/systemd/web.container", QUADLET)
        settings = "PODMAN=/usr/local/bin/podman", "QUADLET_UNIT_DIRS=/etc/containers/systemd"
        host.run("env", *settings, str(installed() / "libexec/podman/quadlet"), "/etc/systemd/system")
        host.run("systemctl", "daemon-reload")
        host.run("systemctl", "stop", "weavemesh")

        started = host.run("systemctl", "start", "web", "weavemesh", check=False)
        assert started.returncode == 0, file_of(host, "/run/web.log").read_text()
        assert_protected(podman.address("web"), friend, stranger)
        wait_until(lambda: "hello" in other.run("curl", "-sm2", "192.0.2.1:8080", check=False).stdout, what="the port")
        host.run("systemctl", "stop", "web")
        assert not pod_leftovers(host)
