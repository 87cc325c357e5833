"""What is written now holds. Only what a host needs to find its mesh again is kept from earlier starts."""

import json
import re
import signal

import msgspec
import pytest

from tests.toolkit.agent import SECRET_FILE, bring_up, kill_agent, leftovers, wait_until_well
from tests.toolkit.lab import BIN, running, wait_until
from tests.toolkit.systemd import OPTIONS_FILE, systemd_machine
from weavemesh.config.options import Options, merge
from weavemesh.credentials.cluster_secret import ClusterSecret

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]

KEPT = Options(
    targets=("127.0.0.1",),
    ipalloc_range="10.48.0.0/16",
    ipalloc_default_subnet="10.48.0.0/17",
    ipalloc_range6="fd00:48::/64",
    port="7000",
    interface="wm7",
    secret_file="/etc/other-secret",
)
OTHERS = Options(
    advertise=("192.0.2.77",),
    no_relay=True,
    no_discovery=True,
    expect_tcp=True,
    dns_domain="other.internal",
    no_dns=True,
    no_masquerade=True,
    no_kubelet_forwarding=True,
    node_network=("172.21.0.0/16",),
    cluster_name="east",
    policy="observe",
    route=("172.20.0.0/24=boss",),
    nickname="nick",
    lease="2h",
    initial_peers="1",
    observer=True,
    datapath="userspace",
    mtu="1300",
    rotate_key_every="3d",
    force_weak_secret=True,
    log_level="debug",
    metrics_addr="127.0.0.1:6782",
)
EXCLUDE_OTHERS = {"observer", "no_dns"}


@pytest.fixture(params=["command line", "variables", "options file"])
def host(request, lab):
    """A machine, and a function that restarts its agent with options in one of the places."""

    def restart(options):
        lines = [f'{name}="{value}"' for name, value in options.variables().items()]
        if request.param == "options file":
            machine.write_file(OPTIONS_FILE, "\n".join(lines))
            machine.run("systemctl", "restart", "weavemesh")
            return
        machine.weavemesh("stop")
        if request.param == "variables":
            machine.run("sh", "-c", " ".join((*lines, str(BIN / "weavemesh"), "up")))
        else:
            machine.weavemesh("up", *options.arguments())

    if request.param == "options file":
        with systemd_machine("one") as machine:
            yield machine, restart
    else:
        machine = lab.machine("one")
        yield machine, restart


def configuration(machine):
    config = json.loads(machine.weavemesh("report", check=False).stdout)["agent"]["config"]
    config["datapath"] = machine.status()["encryption"]["datapath"]
    return {name: value for name, value in config.items() if name not in ("written", "kept")}


def kernel(machine):
    """Rules, routes, devices and listening ports."""
    shown = machine.nft("-s", "list ruleset") + machine.ip("route", "show", "table", "all")
    ports = [line.split()[3] for line in machine.run("ss", "-Hltn").stdout.splitlines()]
    return sorted([*shown.splitlines(), *re.findall(r"mtu \d+", machine.ip("link")), *ports])


def test_an_option_that_is_removed_has_no_effect_after_the_next_start(host):
    # A trusted key outlasts its option on purpose. The options for a proxy need one, as in test_proxy.py.
    # An ephemeral host needs a permanent one, as in test_ephemeral.py. Copied policies outlast --policy-from.
    covered = {*merge(KEPT, OTHERS).given(), "admin", "ephemeral", "policy_from", "proxy", "proxy_password_file"}
    assert covered == set(Options.__struct_fields__), "add the new option to this test"
    machine, restart = host
    machine.write_file("/etc/other-secret", ClusterSecret.generate().text())
    restart(KEPT)
    machine.add_container("db")
    machine.apply_policy("policies: {closed: {for: app=db, in: none}}")
    config, state = configuration(machine), kernel(machine)
    for names in (OTHERS.given().keys() - EXCLUDE_OTHERS, EXCLUDE_OTHERS):
        restart(OTHERS.only(names))
        assert machine.status()["agent"]["options"] == merge(KEPT, OTHERS.only(names)).arguments()
        wait_until(lambda: kernel(machine) != state, what="an effect of the options")
        restart(Options())
        assert configuration(machine) == config
        wait_until(lambda: kernel(machine) == state, what="the kernel's state without the options")
    assert machine.status()["agent"]["kept_options"] == KEPT.arguments()
    assert re.search("Kept: .*--port=7000", machine.weavemesh("status", "--details", check=False).stdout)


def test_a_first_start_that_fails_is_replaced_by_other_hosts_or_init(pair):
    one, _ = pair
    wrong = msgspec.structs.replace(KEPT, targets=("192.0.2.9",), secret_file=None).arguments()
    one.weavemesh("up", *wrong, "--wait=0")
    kill_agent(one)
    one.weavemesh("up", "192.0.2.2", "--wait=0")
    assert one.status()["agent"]["options"] == ["192.0.2.2"]
    one.weavemesh("stop")

    with running(
        one.start("env", "--default-signal=INT", str(BIN / "weavemesh"), "up", *wrong, "--wait=500"), stop=signal.SIGINT
    ):
        wait_until(lambda: one.weavemesh("status", check=False).stdout, what="the agent")
    assert one.weavemesh("up", *wrong, "--metrics-addr=192.0.2.77:1", check=False).returncode == 1
    one.weavemesh("up", "--wait=0")
    assert "192.0.2.9" in one.status()["agent"]["options"]
    one.weavemesh("stop")
    assert "the admin key" in one.weavemesh("up", "--init").stderr
    assert one.status()["agent"]["options"] == []


def test_kept_options_can_be_changed(pair):
    _, other = pair
    near, far = bring_up(*pair)
    other.weavemesh("stop")
    other.run("mv", SECRET_FILE, "/etc/moved")
    other.run("sh", "-c", f"cd /etc; WEAVEMESH_SECRET_FILE=moved {BIN}/weavemesh up --interface=wm1")
    assert "wm0" not in other.ip("link")
    wait_until(lambda: near.answers(str(far.ipv4), seconds=1), what="an answer through the new device")
    other.restart_agent("--port=7000")
    assert other.status()["agent"]["kept_options"] == ["--interface=wm1", "--secret-file=/etc/moved", "192.0.2.1:6783"]
    wait_until_well(*pair)
    other.weavemesh("reset")
    assert leftovers(other) == []


def test_the_state_folder_is_kept_until_a_reset(pair):
    one, _ = pair
    one.weavemesh("up", "--state-dir=/var/lib/wm-other")
    name = one.status()["agent"]["name"]
    one.weavemesh("down")
    one.run("rm", "-r", "/run/weavemesh")  # as a reboot does
    one.weavemesh("up")
    agent = one.status()["agent"]
    assert (agent["name"], agent["kept_options"]) == (name, ["--state-dir=/var/lib/wm-other"])
    one.weavemesh("reset")
    assert one.run("ls", "-d", "/var/lib/wm-other", "/var/lib/weavemesh", check=False).stdout == ""
