"""`weavemesh up` rejects an unusable option value if it is new, but not if the host has already stored it."""

import pytest

from tests.toolkit.stored_options import save_options
from weavemesh.base.errors import UserError
from weavemesh.cli.shared import unusable_options
from weavemesh.config import last_start
from weavemesh.config.options import Options
from weavemesh.config.resolution import Sources
from weavemesh.config.start_checks import PlannedStart


def refuse_new(written, *, state_dir, knows_ranges, **file):
    before = Sources(file=file, last=last_start.read(state_dir))
    start = PlannedStart(before, state_dir=state_dir, run_dir=state_dir).with_arguments(written)
    unusable_options.refuse_new(start, before=before, knows_ranges=knows_ranges)


def test_the_values_of_the_last_start_are_accepted_again(tmp_path):
    stored = Options(port="6785", targets=("10.32.0.1",))
    save_options(tmp_path, stored)
    for written in (Options(), stored):
        refuse_new(written, state_dir=tmp_path, knows_ranges=True)
    with pytest.raises(UserError, match="port 6787"):
        refuse_new(Options(port="6787"), state_dir=tmp_path, knows_ranges=True)


def test_the_values_of_the_options_file_are_accepted(tmp_path):
    refuse_new(Options(port="6785"), state_dir=tmp_path, knows_ranges=True, WEAVEMESH_PORT="6785")


def test_an_address_is_compared_with_the_range_that_the_mesh_has(tmp_path):
    written = Options(advertise=("10.32.0.1",))
    # With an invitation, the mesh's range is not known until the host has joined.
    refuse_new(written, state_dir=tmp_path, knows_ranges=False)
    save_options(tmp_path, Options(ipalloc_range="10.200.0.0/16"))
    refuse_new(written, state_dir=tmp_path, knows_ranges=True)
    with pytest.raises(UserError, match=r"own range 10\.200\.0\.0/16"):
        refuse_new(Options(targets=("10.200.0.1",)), state_dir=tmp_path, knows_ranges=True)


def test_a_host_that_does_not_relay_may_use_a_relay_port(tmp_path):
    refuse_new(Options(port="26800", no_relay=True), state_dir=tmp_path, knows_ranges=True)
