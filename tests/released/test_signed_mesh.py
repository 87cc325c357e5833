"""The admin key, the mesh file, the proxy settings and the Compose override of a release keep working."""

import json

import pytest

from tests.released import signed_mesh
from tests.released.messages import differences
from tests.released.record import FOLDER
from tests.toolkit.agent import resolve
from tests.toolkit.lab import wait_until
from tests.toolkit.mesh_file import apply, assert_protected
from tests.toolkit.office import PRINTER, wait_for_answer
from weavemesh.containers.compose.files import find_files

pytestmark = pytest.mark.parametrize("folder", sorted(FOLDER.glob("*/signed-mesh")), ids=lambda path: path.parent.name)


def test_the_override_is_recognized_with_its_choices(folder, monkeypatch):
    monkeypatch.chdir(folder / "compose")
    files = find_files([], is_default=True)
    assert (files.earlier_name(), files.earlier_services(), len(files.users)) == ("shop", ["api"], 1)


@pytest.mark.slow
def test_hosts_continue_with_the_files_of_a_release(lab, folder):
    hub, branch = both = signed_mesh.start(lab, folder)
    seen = json.loads((folder / "seen.json").read_text())
    assert not differences(seen, {host.name: signed_mesh.view(host) for host in both})

    db, (address, *_) = branch.add_container("db")
    web, tool = (hub.add_container(name)[0] for name in ("web", "tool"))
    assert_protected(address, web=web, tool=tool)
    wait_for_answer(db)
    assert db.run("dig", "+short", "@169.254.1.1", "printer.example.com").stdout.split() == [PRINTER]
    if "*.apps.example.com" in seen["hub"]["apply --show"]["file"]:
        assert db.run("dig", "+short", "@169.254.1.1", "a.apps.example.com").stdout.split() == [address]
        _, backups = branch.add_container("backup")
        for backup in backups:
            assert_protected(backup, web=hub, tool=web)
    apply(hub, signed_mesh.MESH_FILE.replace("app=web", "app=tool"), "--yes")
    assert_protected(address, web=tool, tool=web)

    files = {path.name: path.read_text() for path in (folder / "compose").iterdir()}
    with signed_mesh.compose_project(hub, files) as project:
        project("up", "--wait")
        assert project("ps", "--services").stdout.split() == ["api"]
        wait_for_answer(db, *wait_until(lambda: resolve(db, "shop-api"), what="the name of the service"))
