"""The examples for cloud-init and Ansible, with the real programs.

These run only in the lab, whose network leads nowhere else. The web server with the release is there, too.
"""

import json
import shutil
import subprocess
from contextlib import suppress
from functools import partial

import pytest

from tests.platforms.releases import PACKAGES, PAGE_ADDRESS, PAGE_KEY, served_in_the_lab
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.pages import blocks

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(1800),
    pytest.mark.parametrize("release", [13], ids="debian{}".format),
]

EXAMPLES = PROJECT / "deploy/examples"
FOLDER = "examples"
OLD, NEW = "9.2.0", "9.2.1.dev1+g1a2b3c4"

ONLY_THE_SEED = """
datasource_list: [NoCloud]
datasource: {NoCloud: {fs_label: null}}
network: {config: disabled}
growpart: {mode: "off"}
resize_rootfs: false
apt: {preserve_sources_list: true}
"""
"""cloud-init asks no metadata service, and looks at no disk."""


@pytest.fixture
def filled_in(hosts, publisher):
    """Serves a release on host1. Returns the text of an example with its address and key."""
    publisher.publish(FOLDER, OLD, key=publisher.key)
    with served_in_the_lab(hosts.host1, publisher.path(FOLDER)) as address:
        yield (
            lambda name: (EXAMPLES / name).read_text().replace(PAGE_ADDRESS, address).replace(PAGE_KEY, publisher.key)
        )


def prepare_cloud_machine(hosts):
    """Install cloud-init on the second host, and create a mesh on the first."""
    first, host = hosts
    host("mkdir -p /etc/cloud/cloud.cfg.d; touch /etc/cloud/cloud-init.disabled")
    host.path("/etc/cloud/cloud.cfg.d/99-lab.cfg").write_text(ONLY_THE_SEED)
    hosts.install(PACKAGES.format("curl iproute2 $(test $(hostname) = host1 || echo cloud-init)"))
    first("curl -fsS http://host1/install.sh | sh -s http://host1 --init")


def boot_with(host, user_data):
    seed = host.path("/var/lib/cloud/seed/nocloud")
    seed.mkdir(mode=0o700, parents=True)
    (seed / "meta-data").write_text("instance-id: host2")
    (seed / "user-data").write_text(user_data)
    host("cloud-init schema --config-file /var/lib/cloud/seed/nocloud/user-data")
    host("rm -rf /etc/cloud/cloud-init.disabled /run/cloud-init")
    reboot(host)
    wait_until(host.path("/run/weavemesh/agent.sock").exists, what="the agent", seconds=600)
    assert "DataSourceNoCloud [seed=/var/lib/cloud/seed/nocloud]" in host("cloud-init status --wait --long")


def test_a_machine_of_an_autoscaling_group_joins_as_an_ephemeral_host(hosts, filled_in):
    first, host = hosts
    prepare_cloud_machine(hosts)
    # This file stands for the provider's secret store.
    host.path("/root/store").write_text(first("cat /etc/weavemesh/secret"))
    admin_key = first("weavemesh admin show 2>/dev/null").strip()
    user_data = filled_in("autoscaling.yaml").replace("PRINT-THE-SECRET", "cat /root/store")
    boot_with(host, user_data.replace("ADMIN-KEY", admin_key))
    assert_is_one_mesh(hosts)
    assert host("stat -c %a /etc/weavemesh/secret").strip() == "600"
    assert [peer["is_ephemeral"] for peer in json.loads(first("weavemesh status --json"))["peers"]] == [False, True]


def test_cloud_init_joins_at_the_first_boot(hosts, filled_in):
    first, host = hosts
    prepare_cloud_machine(hosts)
    invitation = json.loads(first("weavemesh invite --json 2>/dev/null"))["invitation"]
    boot_with(host, filled_in("cloud-init.yaml").replace("THE-INVITATION", invitation))
    assert_is_hidden(first("cat /etc/weavemesh/secret").strip(), host)
    assert_is_one_mesh(hosts)

    before = agents(hosts)[1]
    reboot(hosts.host2)
    hosts.host2("cloud-init status --wait")
    assert_is_one_mesh(hosts)
    assert agents(hosts)[1]["name"] == before["name"]
    assert agents(hosts)[1]["pid"] != before["pid"]


def test_ansible_installs_changes_nothing_and_upgrades_one_host_at_a_time(hosts, filled_in, publisher):
    hosts.install(PACKAGES.format("$(test $(hostname) = host2 || echo ansible-core openssl)"))
    controller, folder = hosts.host1, hosts.host1.path("/root/site")
    shutil.copytree(EXAMPLES / "ansible", folder)
    inventory = filled_in("ansible/inventory.yaml")
    (folder / "inventory.yaml").write_text(inventory)
    make_secret, playbook = blocks("docs/guides/automation.md", "Ansible")[1].text.splitlines()
    secret = controller(f"cd /root/site; {make_secret}; cat secret").strip()

    def play(options="", status=0):
        printed = controller(f"cd /root/site; LANG=C.UTF-8 {playbook} -vvv --diff {options}", status=status)
        assert secret not in printed
        return printed

    # Nothing listens at this port of the hosts.
    assert play("-e ansible_port=2222", status=4).count("unreachable=1") == 1
    play("--limit host1")
    controller("cd /root/site; openssl rand -hex 8 >password; ansible-vault encrypt --vault-pass-file password secret")
    assert play("--vault-pass-file password").count("changed=0") == 1
    assert_is_one_mesh(hosts)
    first = agents(hosts)
    for host in hosts:
        assert_is_hidden(secret, host)

    (folder / "secret").write_text("not the one of the mesh")
    assert play().count("changed=0") == 2
    assert [agent["pid"] for agent in agents(hosts)] == [agent["pid"] for agent in first]

    publisher.publish(FOLDER, NEW, key=publisher.key)
    (folder / "inventory.yaml").write_text(f"{inventory}      WEAVEMESH_MTU: 7\n")
    play(status=2)
    assert [host("weavemesh version").split()[1] for host in hosts] == [NEW, OLD]
    assert agents([hosts.host2])[0]["pid"] == first[1]["pid"]

    (folder / "inventory.yaml").write_text(f"{inventory}      WEAVEMESH_NO_RELAY: true\n")
    play()
    assert_is_one_mesh(hosts)
    for agent, before in zip(agents(hosts), first, strict=True):
        assert (agent["name"], agent["version"]) == (before["name"], NEW)
        assert "--no-relay" in agent["options"]


def reboot(host):
    """End all processes of the host, and let systemd start it again."""
    count = "systemctl", "show", "--value", "-p", "SoftRebootsCount"
    expected = f"{int(host.machine.run(*count).stdout) + 1}\n"

    def ask(*command):
        # The reboot stops all processes. nsenter then stops too, and is not woken, because it is outside the host.
        with suppress(subprocess.TimeoutExpired):
            return host.machine.run(*command, check=False, timeout_s=20).stdout

    ask("systemctl", "soft-reboot")
    wait_until(lambda: ask(*count) == expected, what="the reboot")


def agents(hosts):
    return [json.loads(host("weavemesh status --json || :"))["agent"] for host in hosts]


def assert_is_one_mesh(hosts):
    for host in hosts:
        status = partial(host, "weavemesh status || :")
        wait_until(lambda status=status: "all is well" in (text := status()) and "1 of 1" in text, what="the mesh")
        assert host("systemctl is-enabled weavemesh; systemctl is-active weavemesh") == "enabled\nactive\n"
    hosts.host2("ping -c1 -w60 10.32.0.1")


def assert_is_hidden(secret, host):
    """It is in no log, and in no file that another user can read."""
    assert secret not in host("journalctl; cat /var/log/*.log")
    search = "grep -rlsF -D skip -f - /etc /run /tmp /var/lib/cloud || :"
    assert "/etc/weavemesh/secret" in host.machine.run("sh", "-c", search, stdin=secret).stdout
    assert not host.machine.run("runuser", "-u", "nobody", "--", "sh", "-c", search, stdin=secret).stdout
