"""The agent follows Podman's containers without its events, across its own restarts, and from within its sandbox."""

from contextlib import suppress

import pytest

from tests.toolkit import agent
from tests.toolkit.agent import file_of, resolve, share_secret, start_mesh, wait_for_code
from tests.toolkit.lab import LabError, running, wait_until
from tests.toolkit.podman import IMAGE, podman_on
from tests.toolkit.remedies import follow_remedy
from tests.toolkit.systemd import systemd_machine

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]

INFRA = f"--infra-image={IMAGE}", "--infra-command=httpd -f -h /www"
HEALTH = '--health-cmd=["CMD", "busybox", "test", "-e", "/tmp/well"]', "--health-interval=disable", "--health-retries=1"


def wait_for_name(podman, name, *containers):
    addresses = sorted(map(podman.address, containers))

    def has_them():
        with suppress(LabError):
            return sorted(resolve(podman.machine, name)) == addresses

    wait_until(has_them, what=f"{name} to mean {containers}")


def has_label(host, label):
    return label in host.weavemesh("ps", "--all").stdout


def join_pod(podman):
    podman(
        "run", "--detach", "--pod=shop", "--name=cart", "--label=app=cart", "--stop-timeout=0", IMAGE, "sleep", "999"
    )


@pytest.mark.parametrize("logger", ["file", "none"])
def test_changes_are_followed_with_and_without_events_and_after_a_stop_of_the_agent(lab, logger):
    host, _ = lab.lan("host", "outside")
    share_secret(host)
    with podman_on(host) as podman:
        host.run("sed", "-i", f'/events_logger/s/"file"/"{logger}"/', "/etc/containers/containers.conf")
        start_mesh(host)
        podman.start("one", "--network-alias=web")
        podman.start("two", "--network-alias=web", "--tmpfs=/tmp", *HEALTH)
        podman("pod", "create", "--name=shop", "--network=weavemesh", "--share=net", *INFRA)
        podman("pod", "start", "shop")
        wait_for_name(podman, "web", "one")
        podman("exec", "two", "busybox", "touch", "/tmp/well")
        podman("healthcheck", "run", "two")
        wait_for_name(podman, "web", "one", "two")

        host.weavemesh("stop")
        assert not host.processes("podman events")
        podman("rename", "one", "first")
        podman("pause", "two")
        join_pod(podman)
        host.weavemesh("up")
        wait_for_name(podman, "first", "first")
        wait_for_name(podman, "web", "first")
        assert not resolve(host, "one") and has_label(host, "app=cart")

        podman("unpause", "two")
        podman("rm", "--force", "cart")
        wait_for_name(podman, "web", "first", "two")
        wait_until(lambda: not has_label(host, "app=cart"), what="the end of the container's label")
        # No event marks the beginning of a stop. As process 1, httpd ignores SIGTERM.
        with running(host.start("/usr/local/bin/podman", "stop", "--time=300", "two")):
            wait_for_name(podman, "web", "first")
        agent.wait_until_well(host)

        podman("rm", "--all", "--force", "--time=0")
        wait_until(lambda: not host.processes("podman events"), what="the agent to leave Podman alone")


def test_a_container_in_another_storage_has_its_labels_and_a_note(lab):
    host, _ = lab.lan("host", "outside")
    share_secret(host)
    other = "--root=/run/wm-other/root", "--runroot=/run/wm-other/run", "--tmpdir=/run/wm-other/tmp"
    with podman_on(host) as podman:
        start_mesh(host)
        podman(*other, "load", "--input=/run/image.tar")
        options = "--name=web", "--network=weavemesh", "--label=app=web", f"--cgroup-parent=/{host.cgroup}"
        try:
            podman(*other, "run", "--detach", *options, IMAGE, "sleep", "999")
            wait_until(lambda: has_label(host, "app=web"), what="the label")
            wait_until(lambda: "does not list web" in host.weavemesh("status").stdout, what="the note")
        finally:
            podman(*other, "rm", "--all", "--force", "--time=0")


def test_a_sandboxed_agent_follows_changes_and_reports_when_it_cannot():
    with systemd_machine("host") as host, podman_on(host) as podman:
        share_secret(host)
        host.run("systemctl", "enable", "weavemesh")
        start_mesh(host)
        assert file_of(host, "/run/weavemesh/podman.sock").stat().st_mode & 0o777 == 0o600
        podman("run", "--detach", "--name=one", "--network=weavemesh", "--stop-timeout=0", IMAGE, "sleep", "999")
        disturbances = {
            "two": lambda: host.run("systemctl", "daemon-reload"),
            "three": lambda: host.run("systemctl", "restart", "weavemesh"),
            "four": lambda: host.run("systemctl", "kill", "--signal=KILL", "weavemesh-podman.service"),
            "five": lambda: host.run("systemctl", "kill", "--signal=KILL", "weavemesh.service"),
            "six": host.restart_agent,
        }
        for name, disturb in disturbances.items():
            disturb()
            podman("rename", podman("ps", "--quiet").stdout.strip(), name)
            wait_for_name(podman, name, name)

        host.run("systemctl", "stop", "weavemesh-podman.socket", "weavemesh-podman.service")
        podman("rename", "six", "seven")
        follow_remedy(host, wait_for_code(host, "podman-not-followed"))
        wait_for_name(podman, "seven", "seven")

        host.weavemesh("stop")
        wait_until(lambda: not host.processes("podman.query_server|podman events"), what="the end of the queries")
        assert not file_of(host, "/run/weavemesh/podman.sock").exists()
