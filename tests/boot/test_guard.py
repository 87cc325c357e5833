"""From boot to power-off, a host with Debian's kernel, systemd and nftables.service sends nothing in clear text."""

import pytest

from tests.boot.guest import CONTROLS
from tests.toolkit.agent import addresses_of, codes_of, wait_until_well
from tests.toolkit.mesh_file import apply
from tests.toolkit.office import NETWORK, NETWORK6, PRINTER, PRINTER6, wait_for_answer
from tests.toolkit.remedies import follow_remedy
from tests.toolkit.systemd import shown

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

UNTIL_RUNNING = ("network-up", "running")
ALL_PHASES = (*UNTIL_RUNNING, "nftables-stopped", "power-off")

# Python imports this module first, so the agent's process waits before it has changed anything.
HOLD_AGENT = """
mkdir -p /opt/wm-hold /etc/systemd/system/weavemesh.service.d
echo 'import signal; signal.pause()' >/opt/wm-hold/sitecustomize.py
printf '[Service]\\nEnvironment=PYTHONPATH=/opt/wm-hold\\n' >/etc/systemd/system/weavemesh.service.d/hold.conf
"""
# A drop-in cannot remove an order, so an operator edits a copy of the unit.
MOVE_NFTABLES = """
sed -e 's/^Wants=.*/Wants=network-online.target\\nAfter=network-online.target wm-network-up.service/' \
    -e '/^Before=/d; /^DefaultDependencies=/d; s/^WantedBy=.*/WantedBy=multi-user.target/' \
    /lib/systemd/system/nftables.service >/etc/systemd/system/nftables.service
systemctl reenable nftables
"""


@pytest.fixture
def protected(site):
    """The peer's addresses in the mesh, and one in a routed network."""
    return (*addresses_of(site.peer), PRINTER)


def enter_running_phase(guest):
    for unit in ("wm-network-up", "nftables"):
        guest.wait_for_unit(unit, ActiveState="active")
    guest.run("wm-phase", "running")


def assert_works(guest, addresses):
    """The service has started by itself, the tunnel carries packets to the addresses, and `status` has no problem."""
    guest.wait_for_unit("weavemesh", ActiveState="active")
    for address in addresses:
        wait_for_answer(guest, address)
    wait_until_well(guest)


def leaks(guest, phases=ALL_PHASES):
    """Return the numbers of protected datagrams on the wire. Those to the controls must be there in each phase."""
    assert not [(control, phase) for control in CONTROLS for phase in phases if not guest.datagrams[control, phase]]
    return {(address, phase): count for (address, phase), count in guest.datagrams.items() if address not in CONTROLS}


def test_a_reboot_leaks_nothing(site, protected):
    for verb in ("reboot", "poweroff"):
        with site.boot(protected) as guest:
            enter_running_phase(guest)
            assert_works(guest, protected)
            guest.shut_down(verb)
        assert leaks(guest) == {}


def test_a_power_cut_leaks_nothing_even_for_a_route_that_was_just_added(site, protected):
    with site.boot(protected) as guest:
        enter_running_phase(guest)
        guest.wait_for_unit("weavemesh", ActiveState="active")
        apply(site.peer, f"routes: {{{NETWORK}: [peer], '{NETWORK6}': [peer]}}")
        wait_for_answer(guest, PRINTER6)
        guest.cut_power()
    assert leaks(guest, UNTIL_RUNNING) == {}

    with site.boot((*protected, PRINTER6)) as guest:
        enter_running_phase(guest)
        assert_works(guest, (*protected, PRINTER6))
        guest.shut_down()
    assert leaks(guest) == {}


def test_with_a_broken_python_nothing_leaks_and_the_owner_can_log_in(site, protected):
    with site.boot(protected, change="mv /usr/bin/python3.11 /root") as guest:
        enter_running_phase(guest)
        guest.wait_for_unit("weavemesh", ExecMainStatus="203")
        guest.shut_down("reboot")
    assert leaks(guest) == {}

    with site.boot(protected) as guest:
        enter_running_phase(guest)
        guest.run("mv", "/root/python3.11", "/usr/bin")
        assert_works(guest, protected)
        guest.shut_down()
    assert leaks(guest) == {}


def test_a_shutdown_while_the_agent_is_starting_leaks_nothing(site, protected):
    with site.boot(protected, change=HOLD_AGENT) as guest:
        enter_running_phase(guest)
        guest.wait_for_unit("weavemesh", SubState="start")
        assert "wm0" not in guest.ip("link")
        guest.shut_down()
    assert leaks(guest) == {}


def test_without_the_guard_packets_leak_and_status_has_the_remedy(site, protected):
    with site.boot(protected, change="systemctl mask weavemesh-guard") as guest:
        enter_running_phase(guest)
        guest.wait_for_unit("weavemesh", ActiveState="active")
        guest.run("wm-phase", "agent-started")
        wait_for_answer(guest)
        assert "boot-guard-failed" in codes_of(guest)
        follow_remedy(guest, "boot-guard-failed")
        guest.shut_down("reboot")
    leaked = leaks(guest, (*ALL_PHASES, "agent-started"))
    assert leaked.keys() >= {(address, "network-up") for address in protected}
    # Once systemd calls the service started, the agent protects the host.
    assert {phase for _, phase in leaked} <= {"boot", *UNTIL_RUNNING}

    with site.boot(protected) as guest:
        enter_running_phase(guest)
        assert_works(guest, protected)
        guest.shut_down()
    assert leaks(guest) == {}


def test_a_firewall_that_starts_after_the_network_causes_no_ordering_cycle_and_no_leak(site, protected):
    with site.boot(protected, change=MOVE_NFTABLES) as guest:
        enter_running_phase(guest)
        assert "network-online.target" in shown(guest, "After", unit="nftables")
        assert_works(guest, protected)
        assert "ordering cycle" not in guest.run("journalctl", "--boot").stdout
        guest.shut_down()
    assert leaks(guest) == {}
