"""An upgrade keeps everything that agents of a release have stored, and agents of neighbours run in one mesh."""

import json

import pytest

from tests.released import offers, state
from tests.released.messages import differences
from tests.released.record import FOLDER, neighbour, releases
from tests.toolkit import device
from tests.toolkit.agent import addresses_of, resolve, share_secret, start_mesh, wait_until_well
from tests.toolkit.device import bring_up_device
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.multicast import Member, every_datagram_once
from tests.toolkit.office import wait_for_answer
from weavemesh.base import state_files
from weavemesh.base.state_directory import unseal
from weavemesh.base.state_file import Copy, Format, Header


@pytest.mark.parametrize("release", releases())
def test_each_stored_file_is_read(release):
    for stored in (FOLDER / release / "state/stored.json", *FOLDER.glob(f"{release}/signed-mesh/stored.json")):
        for name, content in json.loads(stored.read_text()).items():
            assert not differences(content, state.read(stored.parent / name), name)


@pytest.mark.parametrize("release", releases())
def test_each_stored_file_matches_its_declaration(release):
    directories = [key.parent for key in (FOLDER / release).rglob("identity.key")]
    assert directories
    for path in (path for directory in directories for path in directory.iterdir() if path.is_file()):
        file = state_files.named(path.name.removesuffix(".copy"))
        assert file in state_files.ALL, path
        content = path.read_bytes()
        if path.suffix == ".copy":
            assert file.copy is not Copy.NONE, path
        if path.suffix == ".copy" or file.header is Header.SEAL:
            content = unseal(content)
        if file.format in (Format.JSON, Format.MESSAGEPACK):
            file.decode(content, object)


@pytest.mark.parametrize(
    "release",
    [pytest.param(name, marks=pytest.mark.smoke if name == neighbour() else pytest.mark.long) for name in releases()],
)
def test_agents_continue_with_the_state_of_a_release(lab, release):
    folder = FOLDER / release / "state"
    seen = json.loads((folder / "seen.json").read_text())
    for machine in state.start(lab, folder):
        present = state.view(machine) | (state.groups_and_domains(machine) if "groups" in seen[machine.name] else {})
        present |= state.routes_and_devices(machine) if "routes" in seen[machine.name] else {}
        wrong = differences(seen[machine.name], present, machine.name)
        assert not wrong, "\n".join(wrong)


@pytest.mark.long
@pytest.mark.parametrize("release", [name for name in releases() if (FOLDER / name / "state/laptop.conf").exists()])
def test_the_device_files_and_invitations_of_a_release_still_work(lab, release):
    folder = FOLDER / release / "state"
    one, _ = state.start(lab, folder)
    guest = lab.machine("guest")
    lab.wire(one, "eth1=203.0.113.1/24", guest, "eth0=203.0.113.2/24")
    guest.ip("route", "add", "192.0.2.0/24", "via", "203.0.113.1")
    bring_up_device(guest, (folder / "laptop.conf").read_text())
    wait_for_answer(guest, str(one.add_pod("new").ipv4))
    guest.run("wg-quick", "down", device.FILE)

    invited = json.loads((folder / "invitations.json").read_text())
    assert "was revoked" in guest.weavemesh("up", "--invitation", invited["revoked"]["invitation"], check=False).stderr
    guest.weavemesh("up", "--invitation", invited["open"]["invitation"], *invited["open"]["options"])
    wait_for_answer(guest, addresses_of(one)[0])


@pytest.mark.long
@pytest.mark.parametrize("old_source", [releases()[0], releases()[-2]], indirect=True)
def test_hosts_that_an_older_release_took_down_start_whole(pair, old_source):
    first, second = pair
    for machine in pair:
        machine.environment["PYTHONPATH"] = str(old_source)
    start_mesh(first, second)
    (web, _), (_, addresses) = first.add_container("web"), second.add_container("tool")
    first.weavemesh("ipam", "allocate", "scanner")
    first.weavemesh("dns", "add", "printer", "192.168.1.9")
    first.apply_policy(state.POLICIES)
    wait_until(lambda: resolve(first, "tool") and resolve(second, "printer") and resolve(second, "web"), what="names")
    wait_until_well(*pair)
    before = {machine.name: state.view(machine) for machine in pair}

    for machine in pair:
        machine.weavemesh("down")
    for machine in pair:
        del machine.environment["PYTHONPATH"]
        machine.weavemesh("up")
    wait_until(lambda: resolve(first, "tool") and resolve(second, "printer") and resolve(second, "web"), what="names")
    wait_until_well(*pair)
    assert not differences(before, {machine.name: state.view(machine) for machine in pair})
    for address in addresses:
        wait_for_answer(web, address)


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("old_source", [neighbour()], indirect=True)
def test_groups_and_addresses_of_domains_outlast_an_upgrade_and_a_downgrade(lab, old_source):
    one, other = state.hosts(lab)
    share_secret(one, other)
    for machine in (one, other):
        machine.environment["PYTHONPATH"] = str(old_source)
    start_mesh(one, other)
    state.look_up_domain(one, other)
    near, sender, far = one.add_pod("near"), one.add_pod("sender"), other.add_pod("far")
    with Member(near, state.GROUP) as here, Member(far, state.GROUP) as there, every_datagram_once(sender, here, there):
        before = state.groups_and_domains(one)
        assert [*before["domains"].values()] == [True, False]
        for machine, source in ((one, PROJECT), (other, PROJECT), (one, old_source)):
            machine.environment["PYTHONPATH"] = str(source)
            machine.restart_agent()
            wait_until_well(one, other)
            assert state.groups_and_domains(one) == before


@pytest.mark.slow
@pytest.mark.timeout(900)
def test_commands_print_the_documented_json(lab):
    one, _ = state.start(lab, FOLDER / neighbour() / "state")
    assert offers.unlike_the_reference(state.outputs(one)) == []


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize("old_source", [neighbour()], indirect=True)
def test_old_and_new_agents_take_over_the_blocks_of_each_other(trio, old_source):
    def owners(machine):
        return {entry["nickname"]: entry["ranges"] for entry in machine.status()["ipam"]["entries"]}

    new, old, guest = trio
    old.environment["PYTHONPATH"] = str(old_source)
    start_mesh(new, old)
    guest.weavemesh("up", "192.0.2.2")
    guest.weavemesh("down", "--leave")  # its donor is the old host
    wait_until(lambda: owners(old) == owners(new), what="the old agent to follow the transfer")
    wait_until_well(new, old)
    old.weavemesh("down", "--leave")
    assert owners(new) == {"one": ["10.32.0.0/12"]}

    new.weavemesh("stop")  # a downgrade, and a new host that finds only old ones
    new.environment["PYTHONPATH"] = str(old_source)
    start_mesh(new, guest)
    guest.weavemesh("down", "--leave")
    assert owners(new) == {"one": ["10.32.0.0/12"]}

    # An old agent may leave before it publishes its last statement. Other old agents report that as a dispute.
    new.weavemesh("stop")
    del new.environment["PYTHONPATH"]
    new.weavemesh("up")
    assert owners(new) == {"one": ["10.32.0.0/12"]}
    wait_until_well(new)
