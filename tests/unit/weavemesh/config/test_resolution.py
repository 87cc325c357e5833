"""Each option takes its value from the first source that sets it, and a wrong value is blamed on that source."""

from pathlib import Path

import pytest

from weavemesh.base.errors import UserError
from weavemesh.config.options import LastStart, Options, variable
from weavemesh.config.resolution import ServiceUnit, Setting, Source, Sources, resolve
from weavemesh.config.start_checks import PlannedStart


def layers(text):
    """Return each source of the option --port, in order of precedence, with its field of `Sources`."""
    return [
        (Source.COMMAND_LINE, "command_line", Options(port=text(0))),
        (Source.VARIABLE, "environment", {"WEAVEMESH_PORT": text(1)}),
        (Source.SERVICE, "service_command", Options(port=text(2))),
        (Source.SERVICE, "service_environment", {"WEAVEMESH_PORT": text(3)}),
        (Source.OPTIONS_FILE, "file", {"WEAVEMESH_PORT": text(4)}),
        (Source.REQUEST, "request", Options(port=text(5))),
        (Source.KEPT, "last", LastStart(options=Options(port=text(6)))),
        (Source.INVITATION, "invited", Options(port=text(7))),
    ]


def planned(**sources):
    return PlannedStart(Sources(**sources), state_dir=Path(), run_dir=Path())


@pytest.mark.parametrize("first", range(8))
def test_the_first_source_wins(first):
    present = layers(str)[first:]
    resolved = resolve(Sources(uses_file=True, **{field: value for _, field, value in present}))
    assert resolved.settings == {"port": Setting(str(first), present[0][0])}
    assert resolved.source("mtu") is Source.DEFAULT


def test_an_error_names_the_source():
    places = []
    for _, field, value in layers(lambda _: "0"):
        with pytest.raises(UserError) as raised:
            planned(uses_file=True, **{field: value}).config()
        places.append(raised.value.sentence.partition(": '0' is not a number")[0])
    assert places == [
        "--port (or WEAVEMESH_PORT)",
        "the variable WEAVEMESH_PORT",
        "--port in the service's unit",
        "WEAVEMESH_PORT in the service's unit",
        "WEAVEMESH_PORT in /etc/weavemesh/options",
        "--port (or WEAVEMESH_PORT)",
        "--port (kept from the last start)",
        "--port (kept from the invitation)",
    ]


def test_the_file_applies_only_after_set_or_through_the_service():
    file = {"WEAVEMESH_MTU": "1380"}
    assert resolve(Sources(file=file)).settings == {}
    assert resolve(Sources(file=file, service_environment=file)).source("mtu") is Source.OPTIONS_FILE


def test_requested_hosts_are_added_to_those_of_the_service():
    sources = Sources(service_environment={"WEAVEMESH_TARGETS": "a b"}, request=Options(targets=("b", "c")))
    assert resolve(sources).options.targets == ("a", "b", "c")


def test_kept_hosts_stay_at_their_port_when_ours_changes():
    last = LastStart(options=Options(targets=("a",), port="7000", mtu="1300"))
    assert resolve(Sources(last=last, unset=["port"])).options == Options(targets=("a:7000",))


def test_a_secret_in_a_variable_replaces_only_a_stored_path():
    secret = {"WEAVEMESH_SECRET": "hidden"}
    stored = {"file": {"WEAVEMESH_SECRET_FILE": "/a"}, "last": LastStart(options=Options(secret_file="/b"))}
    assert resolve(Sources(environment=secret, uses_file=True, **stored)).settings == {}
    with pytest.raises(UserError, match="given twice"):
        planned(environment=secret, command_line=Options(secret_file="/a")).config()


def test_all_invalid_values_are_found_and_none_shows_a_secret():
    file = {
        "WEAVEMESH_TARGETS": "a:x",
        "WEAVEMESH_ADVERTISE": "b:x",
        "WEAVEMESH_NO_DNS": "maybe",
        "WEAVEMESH_MTU": "1380 WEAVEMESH_SECRET=hidden",
        "WEAVEMESH_LEASE": "WEAVEMESH_SECRET=hidden",
        "WEAVEMESH_NICKNAME": "wm1-" + "hidden22-" * 6 + "hidden22",
        "WEAVEMESH_METRICS_ADDR": "http://me:hidden@proxy:1",
    }
    obstacles = planned(file=file, uses_file=True).invalid_values()
    assert {f"WEAVEMESH_{obstacle.option.upper()}" for obstacle in obstacles} == set(file)
    assert not [obstacle for obstacle in obstacles if "hidden" in str(obstacle.error)]


@pytest.mark.parametrize("source", ["environment", "service_environment", "file"])
@pytest.mark.parametrize("name", ["nickname", "targets", "ephemeral", "port"])
@pytest.mark.parametrize("start", ["abc\n", "abc ", "abc;", "abc\r\nexport ", ""])
def test_a_value_that_has_run_into_the_secrets_line_is_never_shown(source, name, start):
    start_of_agent = planned(**{source: {variable(name): f"{start}WEAVEMESH_SECRET=hunter2"}}, uses_file=True)
    setting, [obstacle] = start_of_agent.resolved.settings[name], start_of_agent.invalid_values()
    assert "line break is missing" in setting.fault
    shown = setting, setting.text, obstacle, obstacle.error, start_of_agent.sources, start_of_agent.partial_config
    assert not any("hunter2" in text for part in shown for text in (str(part), repr(part)))


def test_the_variables_of_a_start_are_never_shown():
    variables = {"WEAVEMESH_SECRET": "hunter2"}
    assert "hunter2" not in repr(
        (Sources(environment=variables), ServiceUnit(command=Options(), environment=variables))
    )
