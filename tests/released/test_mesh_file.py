"""Release 0.3.0 in a mesh with an admin key: as a guest, as an inviter, as a member, and after a downgrade."""

import pytest

from tests.toolkit.agent import notes_of, restart_from, wait_for_code, wait_for_only
from tests.toolkit.lab import BIN, PROJECT
from tests.toolkit.mesh_file import DATABASE, apply, found_mesh, invite, policies_of

pytestmark = [pytest.mark.long, pytest.mark.root, pytest.mark.timeout(600)]


@pytest.mark.parametrize("old_source", ["0.3.0"], indirect=True)
def test_an_older_host_joins_only_while_the_file_is_empty_and_is_reported_afterwards(lab, old_source):
    one, old, new = lab.lan("one", "old", "new")
    old.environment["PYTHONPATH"] = str(old_source)
    found_mesh(one, old)
    new.weavemesh(*invite(old))
    wait_for_only("versions-apart", one, old, new)
    assert "needs release 0.4" in notes_of(one)

    assert "needs release 0.4" in apply(one, f"{DATABASE}routes:\n  192.0.2.128/25: [one]\n").stdout
    wait_for_code(one, "host-too-old"), wait_for_code(new, "admin-key-missing")
    assert old.weavemesh(*invite(one), check=False).returncode == 2

    # These are the steps of the upgrade guide.
    command = "weavemesh apply --show | sed '/^routes:/,$d' | weavemesh policy apply -"
    one.run("sh", "-c", f"PATH={BIN}:$PATH; {command}")
    restart_from(one, old_source)
    assert policies_of(one) == [("database", "local")]
    restart_from(one, PROJECT)
    assert policies_of(one) == [("database", "local"), ("database", "mesh file")]
