"""The record of the last start keeps what `up` has stored, also from the files of releases up to 0.7.0."""

import json

import pytest

from tests.toolkit.stored_options import save_options
from weavemesh.base import state_files
from weavemesh.base.state_directory import write_file
from weavemesh.config import last_start, stored
from weavemesh.config.last_start import LastStart
from weavemesh.config.options import Options
from weavemesh.config.resolution import Sources, resolve

WORKED = Options(targets=("old",), port="7000")
TRIED = Options(targets=("new",), port="7001")


@pytest.fixture(autouse=True)
def _no_options_file(tmp_path, monkeypatch):
    monkeypatch.setattr("weavemesh.config.options_file.PATH", tmp_path / "options")


def test_a_removal_outlasts_the_end_of_the_start_and_a_change_of_the_targets(tmp_path):
    save_options(tmp_path, WORKED)
    last_start.update(tmp_path, lambda last: last.begun(TRIED).without(["port", "targets"]))
    last_start.update(tmp_path, lambda last: last.confirmed(file_targets=()))
    assert last_start.read(tmp_path).kept == Options()
    last_start.save_targets(tmp_path, ["third:7001"])
    assert last_start.read(tmp_path).confirmed(file_targets=()).kept == Options(targets=("third:7001",))


def test_the_options_of_an_invitation_outlast_other_values_and_no_resume(tmp_path):
    stored.keep_invited(tmp_path, Options(policy="enforce"))
    save_options(tmp_path, Options(policy="observe", port="7000"))
    assert last_start.read(tmp_path).kept == Options(policy="enforce", port="7000")
    assert last_start.read_without_resuming(tmp_path).kept == Options(policy="enforce")


def store_earlier(directory, record, *, invited=None):
    write_file(directory, state_files.LAST_OPTIONS, json.dumps({"format": 1, **record}).encode())
    if invited is not None:
        write_file(directory, state_files.INVITED_OPTIONS, json.dumps(invited).encode())


RAN = {"targets": ["old"], "port": "7000", "mtu": "1300", "dns_domain": "later"}
FAILED = {"options": {"targets": ["new"], "port": "7001"}, "was_ready": False}


@pytest.mark.parametrize(
    ("record", "invited", "expected"),
    [
        pytest.param({"options": RAN}, None, WORKED, id="ready"),
        pytest.param({**FAILED, "before": RAN}, None, WORKED, id="failed"),
        pytest.param(FAILED, None, TRIED, id="still joining"),
        pytest.param({"options": {"port": "7001"}, "was_ready": False}, None, Options(), id="never ran"),
        pytest.param({"options": RAN, "unset": ["port"]}, None, Options(targets=("old:7000",)), id="removed"),
        pytest.param({"options": {"proxy": "none"}}, None, Options(), id="proxy switched off"),
        pytest.param(
            {"options": RAN},
            {"dns_domain": "first", "no_relay": True},
            Options(targets=("old",), port="7000", dns_domain="later", no_relay=True),
            id="invited",
        ),
        pytest.param({"options": {"policy_from": ["boss"]}}, None, Options(policy_from=("boss",)), id="follower"),
        pytest.param({"options": {"policy_from": ["boss"]}, "unset": ["policy_from"]}, None, Options(), id="no more"),
    ],
)
def test_what_an_earlier_release_kept_applies_without_any_write(tmp_path, record, invited, expected):
    store_earlier(tmp_path, record, invited=invited)
    files = {path: path.read_bytes() for path in tmp_path.iterdir()}
    last = last_start.read(tmp_path)
    assert resolve(Sources(last=last)).options == expected
    assert {path: path.read_bytes() for path in tmp_path.iterdir()} == files
    last_start.write(tmp_path, last)
    assert last_start.read(tmp_path) == last


def test_the_targets_of_the_file_replace_those_that_an_earlier_release_kept(tmp_path):
    store_earlier(tmp_path, {"options": RAN})
    sources = Sources(file={"WEAVEMESH_TARGETS": "listed"}, last=last_start.read(tmp_path))
    assert resolve(sources).options.targets == ("listed",)


def test_the_domain_of_a_lost_invitation_is_taken_from_the_last_start(tmp_path):
    store_earlier(tmp_path, {"options": {"dns_domain": "corp", "policy": "observe"}})
    (tmp_path / "invited-options").touch(mode=0o600)
    assert last_start.read(tmp_path).kept == last_start.read(tmp_path).kept == Options(dns_domain="corp")


def test_a_host_without_a_record_is_new(tmp_path):
    last_start.update(tmp_path, lambda last: last.without(["port"]))
    assert last_start.read(tmp_path) == LastStart()
    assert not list(tmp_path.iterdir())
