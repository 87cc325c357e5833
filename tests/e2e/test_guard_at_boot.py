"""A host that boots with systemd is guarded before its network starts, and is never locked out."""

from contextlib import contextmanager

import pytest

from tests.toolkit import login
from tests.toolkit.agent import codes_of, file_of, notes_of, share_secret
from tests.toolkit.lab import wait_until
from tests.toolkit.leaks import COUNTING, PORT, leaked, leaves
from tests.toolkit.mesh_file import found_mesh, invite
from tests.toolkit.office import PRINTER
from tests.toolkit.remedies import follow_remedy, run_remedy
from tests.toolkit.systemd import OPTIONS_FILE, shown, systemd_machine

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

MEMBER = "10.40.0.9"
GUARD_UNIT = "/etc/systemd/system/weavemesh-guard.service"
SEND = f'-bash -c "echo >/dev/udp/{MEMBER}/{PORT}; echo >/dev/udp/{PRINTER}/{PORT}"'
PREPARE = f"""
cp -a %(disk)s/state /var/lib/weavemesh; cp -a %(disk)s/etc /etc/weavemesh
nft '{COUNTING}'
cat >$units/network.service <<END
[Unit]
After=network-pre.target
Before=weavemesh.service
[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=ip link add eth0 up type veth peer name wire
ExecStart=ip link set wire up
ExecStart=ip address add 192.0.2.1/24 dev eth0
ExecStart=ip route add default via 192.0.2.99
ExecStart={SEND}
END
printf 'Wants=network.service\\nAfter=weavemesh.service\\n' >>$units/multi-user.target
mkdir $units/multi-user.target.wants; ln -s $units/weavemesh.service $units/multi-user.target.wants/
%(change)s
"""
# This is Debian's service, which also sends two packets right after each of its flushes.
NFTABLES = f"""
echo 'flush ruleset; {COUNTING}' >/etc/nftables.conf
cp /lib/systemd/system/nftables.service $units/; ln -s $units/nftables.service $units/multi-user.target.wants/
printf '[Unit]\\nDefaultDependencies=no\\n' >$units/shutdown.target
cat >$units/nftables.service.d/send.conf <<END
[Service]
ExecStart={SEND}
ExecStop=nft -f /etc/nftables.conf
ExecStop={SEND}
END
"""
AFTER_NETWORK = r"sed -i 's/^Before=network-pre.target /After=network.service\nBefore=/' $units/nftables.service"
BROKEN_PYTHON = 'mount --bind /dev/null "$(readlink -f $bin/python)"; sed -i /^Restart=/d $units/weavemesh.service'


@pytest.fixture(scope="module")
def boot(module_lab, tmp_path_factory):
    """Boots a machine from the disk of a host with a route. Its network service sends two packets at once."""
    disk, (host,) = tmp_path_factory.mktemp("wm-disk"), module_lab.lan("host")
    share_secret(host)
    host.write_file("/etc/resolv.conf", "nameserver 172.20.9.53\n", mode=0o644)
    host.write_file(OPTIONS_FILE, "WEAVEMESH_ROUTE=172.20.0.0/16=gateway\n")
    host.weavemesh("up", "--route=172.20.0.0/16=gateway")
    host.weavemesh("stop")
    host.run("sh", "-c", f"cp -a /var/lib/weavemesh {disk}/state; cp -a /etc/weavemesh {disk}/etc")

    @contextmanager
    def booted(change):
        with systemd_machine("host", prepare=PREPARE % {"disk": disk, "change": change}) as machine:
            yield machine

    return booted


def test_a_host_whose_agent_fails_is_guarded_and_admits_ssh_from_a_routed_network(lab, boot):
    with boot("chmod 644 /etc/weavemesh/secret; nft add table inet weavemesh-guard") as host:
        assert shown(host, "ActiveState") == "failed" and leaked(host) == 0
        assert leaves(host, "172.20.9.53") and leaves(host, "203.0.113.9")

        laptop = lab.machine("laptop")
        lab.wire(host, "lan0=172.20.5.1/24", laptop, "eth0=172.20.5.2/24")
        login.install({host: "172.20.5.1", laptop: "172.20.5.2"})
        with login.ssh_server(host, client=laptop):
            laptop.run("ssh", "host", "true")
        assert not leaves(host, PRINTER)

        host.ip("link", "delete", "lan0")
        file_of(host, "/etc/weavemesh/secret").chmod(0o600)
        host.weavemesh("up")
        assert "guard" not in f"{codes_of(host)} {notes_of(host)}" and not leaves(host, PRINTER)
        host.weavemesh("down")
        host.run("systemctl", "restart", "weavemesh-guard")
        assert leaves(host, PRINTER) and leaves(host, MEMBER)


def test_the_boot_continues_without_the_guard_and_status_says_so(boot):
    with boot("echo damaged | tee /var/lib/weavemesh/guard*") as host:
        assert leaked(host) == 2 and not leaves(host, PRINTER)
        assert "boot-guard-failed" in codes_of(host)
        follow_remedy(host, "boot-guard-failed")


@pytest.mark.parametrize("order", ["", AFTER_NETWORK], ids=["firewall first", "network first"])
def test_without_python_the_guard_holds_through_each_flush_and_the_shutdown(boot, order):
    with boot(f"{NFTABLES}\n{order}\n{BROKEN_PYTHON}") as host:
        assert shown(host, "ActiveState") == "failed"
        for unit in ("network", "nftables", "weavemesh-guard"):
            wait_until(lambda unit=unit: shown(host, "ActiveState", unit=unit) == "active", what=f"the start of {unit}")
        assert leaked(host) == 0 and not leaves(host, MEMBER) and leaves(host, "203.0.113.9")
        assert "unreachable" not in host.ip("route")

        host.run("systemctl", "reload", "nftables")
        assert not leaves(host, MEMBER)
        host.run("systemctl", "start", "shutdown.target")
        assert shown(host, "ActiveState", unit="nftables") == "inactive" and leaked(host) == 0


@pytest.mark.parametrize(
    "change",
    [
        pytest.param("ln -sf /dev/null $units/weavemesh-guard.service", id="masked"),
        pytest.param(
            "sed -i '/^\\[Unit]/a ConditionPathExists=/run/weavemesh' $units/weavemesh-guard.service", id="skipped"
        ),
        pytest.param(
            "sed -i '/^Type=/a ExecStart=nft delete table inet weavemesh-guard' $units/network.service",
            id="flushed",
        ),
    ],
)
def test_a_guard_that_did_not_protect_the_boot_is_a_problem_until_it_runs(boot, change):
    with boot(change) as host:
        assert leaked(host) == 2 and "boot-guard-failed" in codes_of(host)
        follow_remedy(host, "boot-guard-failed")


def test_a_unit_that_does_not_run_the_loader_is_a_problem_before_the_next_boot(boot):
    with boot("") as host:
        host.write_file(GUARD_UNIT, "[Service]\nType=oneshot\nRemainAfterExit=yes\nExecStart=/bin/true\n", mode=0o644)
        host.run("sh", "-ec", "systemctl daemon-reload; systemctl restart weavemesh")
        follow_remedy(host, "boot-guard-failed")
        assert "weavemesh-guard load" in shown(host, "ExecStart", unit="weavemesh-guard")
        assert "boot-guard-failed" not in codes_of(host)


def test_the_operators_rules_load_even_if_the_kernel_refuses_our_tables_in_the_file(boot):
    refused = "table netdev weavemesh-mirror {\n\tflags \n}\n"
    with boot(NFTABLES) as host:
        host.nft("add table inet operator")
        host.write_file("/etc/nftables.conf", refused + host.nft("list ruleset"))
        assert host.run("systemctl", "restart", "nftables", check=False).returncode != 0
        assert "table inet operator" in host.nft("list tables")


# The state appears only once the guard has asked for it, and another local mount needs the network.
LATE_MOUNTS = """
mv /var/lib/weavemesh /var/lib/wm-unmounted
cat >$units/var.service <<END
[Unit]
DefaultDependencies=no
[Service]
Type=oneshot
ExecStart=sh -c 'until [ -e /run/wm-asked ]; do sleep 0.1; done; mv /var/lib/wm-unmounted /var/lib/weavemesh'
END
cat >$units/local-fs.target <<END
[Unit]
DefaultDependencies=no
Wants=var.service
After=var.service network.service
END
echo Wants=local-fs.target >>$units/multi-user.target
sed -i 's|sleep 0.1|touch /run/wm-asked; &|' $units/weavemesh-guard.service
"""


def test_the_guard_waits_for_its_own_files_but_not_for_other_mounts(boot):
    with boot(LATE_MOUNTS) as host:
        wait_until(lambda: shown(host, "ActiveState", unit="local-fs.target") == "active", what="the last mount")
        assert shown(host, "ActiveState", unit="network") == "active"
        assert leaked(host) == 0 and "boot-guard-failed" not in codes_of(host)


def test_an_invited_service_keeps_the_admin_key_outside_its_state(lab):
    with systemd_machine("host") as host:
        first = lab.machine("first")
        lab.switch([first, host])
        found_mesh(first)
        host.weavemesh(*invite(first), "--enable")
        assert file_of(host, "/etc/weavemesh/admin.trust").exists()


@pytest.mark.long
def test_enable_adds_the_guard_to_a_service_that_lacks_it(boot):
    with boot(
        "rm $units/weavemesh-guard.service; sed -i 's/ weavemesh-guard.service//' $units/weavemesh.service"
    ) as host:
        run_remedy(host, notes_of(host), choose="up --enable")
        wait_until(lambda: "guard" not in notes_of(host), what="the end of the note")
        assert "weavemesh-guard.service" in shown(host, "Wants")
        host.run("systemctl", "restart", "weavemesh-guard")
        assert shown(host, "ActiveState", unit="weavemesh-guard") == "active"
