"""Tests the sources of options, their precedence, and the file in which they are saved."""

import stat

import pytest

from tests.toolkit.stored_options import save_options
from weavemesh.base.errors import UserError
from weavemesh.config import last_start, options
from weavemesh.config.last_start import saved_options
from weavemesh.config.options import Options, environment_options

ALL = Options(
    targets=("host1", "host2:7000"),
    interface="wm1",
    port="7000",
    ipalloc_range="10.0.0.0/16",
    ipalloc_default_subnet="10.0.1.0/24",
    initial_peers="3",
    observer=True,
    nickname="-n",
    advertise=("192.0.2.1", "192.0.2.2:99"),
    datapath="kernel",
    mtu="1400",
    secret_file="/tmp/secret",
    force_weak_secret=True,
    no_discovery=True,
    metrics_addr="0.0.0.0:6782",
    log_level="debug",
)


def test_every_option_can_be_a_variable():
    values = {
        options.variable(name): " ".join(value) if isinstance(value, tuple) else "yes" if value is True else str(value)
        for name, value in ALL.given().items()
    }
    assert environment_options(values) == ALL


def test_an_empty_variable_counts_as_not_given():
    assert environment_options({"WEAVEMESH_PORT": "", "WEAVEMESH_TARGETS": " ", "PATH": "/bin"}) == Options()


def test_hosts_in_a_variable_are_separated_by_blanks_or_commas():
    assert environment_options({"WEAVEMESH_TARGETS": "a,b  c"}).targets == ("a", "b", "c")


@pytest.mark.parametrize(("text", "value"), [("1", True), ("No", False), ("off", False)])
def test_a_switch_is_yes_or_no(text, *, value):
    assert environment_options({"WEAVEMESH_NO_DISCOVERY": text}).no_discovery is value


def test_any_other_value_of_a_switch_is_a_usage_error():
    with pytest.raises(UserError, match="neither yes nor no") as caught:
        environment_options({"WEAVEMESH_NO_DISCOVERY": "maybe"})
    assert caught.value.exit_status == 2


def test_merge_takes_each_option_from_the_first_source():
    merged = options.merge(
        Options(port="1"), Options(port="2", mtu="1400", no_discovery=False), Options(no_discovery=True)
    )
    assert merged == Options(port="1", mtu="1400", no_discovery=False)


def test_saved_options_can_be_loaded(tmp_path):
    assert saved_options(tmp_path) is None
    save_options(tmp_path, ALL)
    assert saved_options(tmp_path) == ALL
    assert stat.S_IMODE((tmp_path / "last-options.json").stat().st_mode) == 0o600


def test_saving_targets_keeps_the_other_options(tmp_path):
    save_options(tmp_path, Options(targets=("a",), port="7"))
    last_start.save_targets(tmp_path, ["b:1", "c:2"])
    assert saved_options(tmp_path) == Options(targets=("b:1", "c:2"), port="7")
    last_start.save_targets(tmp_path, [])
    assert saved_options(tmp_path) == Options(port="7")


@pytest.mark.parametrize("content", ["", "{", '{"options": {"port": 7}}', "[]", '{"options": {"targets": "a"}}'])
def test_a_damaged_file_is_an_error_with_a_remedy(tmp_path, content):
    (tmp_path / "last-options.json").write_text(content)
    (tmp_path / "last-options.json").chmod(0o600)
    with pytest.raises(UserError, match="cannot be read") as caught:
        saved_options(tmp_path)
    assert "--no-resume" in caught.value.remedy


def test_arguments_repeat_the_options():
    assert Options(nickname="-n", advertise=("a", "b"), no_discovery=False, targets=("h",)).arguments() == [
        "--advertise=a",
        "--advertise=b",
        "--nickname=-n",
        "h",
    ]
