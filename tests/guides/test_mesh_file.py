"""The guide about the mesh file."""

import pytest

from tests.guides.guide import follows
from tests.guides.hosts import connect, copy_secret
from tests.toolkit.agent import file_of, share_secret, wait_until_well
from tests.toolkit.login import HOME, ssh_server
from tests.toolkit.mesh_file import KEY_FILE, anchor_of
from tests.toolkit.office import PRINTER, office_behind

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]


@follows("docs/guides/mesh-file.md", "Apply a file", "Keep the key off the mesh")
def test_applying_from_a_host_and_from_a_laptop(guide, hosts, lab):
    host1, host2, host3, laptop = hosts.values()
    office_behind(lab, host2, host3)
    connect(host1, host2, host3)
    text = guide.file()
    host1.write_file(f"{HOME}/mesh.yaml", text)
    laptop.write_file(f"{HOME}/mesh.yaml", text.replace("5432", "5433"))
    guide.run("--show")
    assert host1.answers(PRINTER)
    with ssh_server(host1, client=laptop), ssh_server(host2, client=laptop):
        guide.run()
    assert "5433" in host3.weavemesh("apply", "--show").stdout and not file_of(host1, KEY_FILE).exists()


@follows("docs/guides/mesh-file.md", "Add a key to a mesh", "Replace a lost or leaked key")
def test_adding_and_replacing_a_key(guide, hosts):
    host1, host2, host3, _ = hosts.values()
    share_secret(host1, host2)
    host1.weavemesh("up")
    host2.weavemesh("up", "host1")
    copy_secret(host1, host3)
    with ssh_server(host2, client=host1), ssh_server(host3, client=host1):
        guide.run("--admin")
        first = anchor_of(host3)
        wait_until_well(host1, host2, host3)
        guide.run()
    assert anchor_of(host1) == anchor_of(host2) == anchor_of(host3) != first
    wait_until_well(host1, host2, host3)
