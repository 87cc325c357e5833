"""The saved options and the recorded state directory survive damage to their files."""

from pathlib import Path

import pytest

from tests.toolkit.damage import DAMAGES
from tests.toolkit.stored_options import save_options
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory
from weavemesh.config.folders import forget_state_dir, keep_state_dir, kept_state_dir
from weavemesh.config.last_start import saved_options
from weavemesh.config.options import Options


def test_no_flipped_bit_changes_the_kept_options(tmp_path):
    options = Options(targets=("192.0.2.1",), ipalloc_range="10.48.0.0/16")
    save_options(tmp_path, options)
    with StateDirectory.open(tmp_path) as folder:
        folder.complete_copies()
    whole = (tmp_path / "last-options.json").read_bytes()
    for at in range(len(whole)):
        (tmp_path / "last-options.json").write_bytes(whole[:at] + bytes([whole[at] ^ 2]) + whole[at + 1 :])
        assert saved_options(tmp_path) == options


@pytest.mark.parametrize("damage", DAMAGES)
def test_the_kept_state_folder_is_found_after_damage(tmp_path, damage):
    keep_state_dir(tmp_path, state_dir=Path("/srv/state"))
    DAMAGES[damage](tmp_path / "state-folder")
    assert kept_state_dir(tmp_path) == Path("/srv/state")


def test_a_lost_state_folder_is_not_taken_for_the_default(tmp_path):
    keep_state_dir(tmp_path, state_dir=Path("/srv/state"))
    for path in tmp_path.iterdir():
        path.write_bytes(b"")
    with pytest.raises(UserError, match="--state-dir"):
        kept_state_dir(tmp_path)
    forget_state_dir(tmp_path, state_dir=Path("/srv/other"))
    keep_state_dir(tmp_path, state_dir=Path("/srv/state"))
    assert kept_state_dir(tmp_path) == Path("/srv/state")
