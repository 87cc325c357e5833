"""0.7.0 ignores the policies for hosts, keeps those for its containers, and cannot drop the former by accident."""

import json

import pytest

from tests.toolkit.agent import addresses_of, codes_of, restart_from, wait_for_code, wait_until_well
from tests.toolkit.device import bring_up_device
from tests.toolkit.lab import PROJECT, wait_until
from tests.toolkit.mesh_file import DATABASE, KEY_FILE, apply, assert_protected, found_mesh

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]

FILE = DATABASE + '  servers: {for: "host:*", in: [{from: role=admin, ports: tcp/22}]}\n'


@pytest.mark.parametrize("old_source", ["0.7.0"], indirect=True)
def test_a_host_with_the_last_release_stays_open_to_the_mesh_but_not_to_devices(lab, old_source):
    new, old, laptop = lab.lan("new", "old", "laptop")
    old.environment["PYTHONPATH"] = str(old_source)
    found_mesh(new, old)
    wait_until_well(new, old)
    for options in ((), ("--dry-run",)):
        assert "would not protect old" in " ".join(apply(new, FILE, *options, check=False).stderr.split())
    restart_from(old, PROJECT)
    wait_until(lambda: apply(new, FILE, check=False).returncode == 0, what="the news of the upgrade")
    (web, _), (tool, _) = new.add_container("web"), new.add_container("tool")
    assert not tool.reaches(addresses_of(old)[0], 22, seconds=0.5)
    added = json.loads(new.weavemesh("device", "add", "laptop", "--label=role=admin", "--no-dns", "--json").stdout)
    bring_up_device(laptop, added["config"])

    old.weavemesh("stop")
    old.ip("xfrm", "policy", "deleteall", "priority", "6783")
    old.environment["PYTHONPATH"] = str(old_source)
    old.weavemesh("up")
    assert "old" in wait_for_code(new, "host-unprotected")["sentence"]
    assert "revision-unsupported" in codes_of(old)
    for address in old.add_container("db")[1]:
        assert_protected(address, web=web, tool=tool)
    for address in addresses_of(old):
        wait_until(lambda address=address: laptop.reaches(address, 22, seconds=1), what="the laptop's access")
        assert tool.reaches(address, 80) and not laptop.reaches(address, 80, seconds=0.5)

    old.write_file("/run/admin.key", new.run("cat", KEY_FILE).stdout)
    shown = old.weavemesh("apply", "--show").stdout
    assert "later release" in apply(old, shown, "--yes", "--key=/run/admin.key", check=False).stderr
    unconfirmed = apply(new, shown, check=False)
    assert unconfirmed.returncode and "policy/servers" in unconfirmed.stdout + unconfirmed.stderr
    apply(new, FILE.replace("tcp/22", "tcp/2222"))

    restart_from(old, PROJECT)
    wait_until_well(new, old)
    assert not tool.reaches(addresses_of(old)[0], 80, seconds=0.5)
