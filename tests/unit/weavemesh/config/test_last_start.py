"""The record of the last start keeps the options that have worked, and the removals that `set` has made meanwhile."""

import pytest
from msgspec.structs import replace

from weavemesh.config import options
from weavemesh.config.options import LastStart, Options

WORKED = Options(targets=("old",), port="7000")
TRIED = Options(targets=("new",), port="7001")
STARTING = LastStart(options=TRIED, was_ready=False, before=WORKED)


@pytest.mark.parametrize(("last", "remaining"), [(STARTING, WORKED), (LastStart(options=TRIED), TRIED)])
def test_only_an_unfinished_start_is_discarded(tmp_path, last, remaining):
    options.save_start(tmp_path, last)
    options.discard_start(tmp_path)
    assert options.last_start(tmp_path) == LastStart(options=remaining)


def test_a_removal_outlasts_the_end_of_the_start_and_a_change_of_the_targets(tmp_path):
    options.save_start(tmp_path, replace(STARTING, unset=("port", "targets")))
    options.confirm_start(tmp_path)
    options.save_targets(tmp_path, ["third"])
    assert options.last_start(tmp_path) == LastStart(options=replace(TRIED, targets=("third",)), unset=("port",))


@pytest.mark.parametrize(("saved_meanwhile", "targets"), [("old", "new"), ("third", "third")])
def test_targets_that_were_saved_meanwhile_outlast_the_late_save_of_a_start(tmp_path, saved_meanwhile, targets):
    options.save_options(tmp_path, replace(WORKED, targets=(saved_meanwhile,)))
    options.save_after_disk_full(tmp_path, TRIED, instead_of=WORKED)
    assert options.saved_options(tmp_path) == replace(TRIED, targets=(targets,))
