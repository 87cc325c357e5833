"""Each option takes its value from the first source that sets it, and a wrong value is blamed on that source."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from weavemesh.base.errors import UserError
from weavemesh.config.last_start import LastStart
from weavemesh.config.options import Options, variable
from weavemesh.config.resolution import Setting, Source, Sources, resolve
from weavemesh.config.start_checks import PlannedStart


def member(options, **fields):
    return LastStart(is_new=False, kept=options, **fields)


def layers(text):
    """Return each source of the option --port, in order of precedence, with its field of `Sources`."""
    return [
        (Source.ARGUMENT, "arguments", Options(port=text(0))),
        (Source.VARIABLE, "variables", {"WEAVEMESH_PORT": text(1)}),
        (Source.OPTIONS_FILE, "file", {"WEAVEMESH_PORT": text(2)}),
        (Source.KEPT, "last", member(Options(port=text(3)))),
    ]


def planned(**sources):
    return PlannedStart(Sources(**sources), state_dir=Path(), run_dir=Path())


@pytest.mark.parametrize("first", range(4))
def test_the_first_source_wins(first):
    present = layers(str)[first:]
    resolved = resolve(Sources(**{field: value for _, field, value in present}))
    assert resolved.settings == {"port": Setting(str(first), present[0][0])}
    assert resolved.source("mtu") is Source.DEFAULT


def test_an_error_names_the_source():
    starts = [planned(**{field: value}) for _, field, value in layers(lambda _: "0")]
    starts.append(planned(variables={"WEAVEMESH_PORT": "0"}, is_service=True))
    starts.append(planned(last=member(Options(mtu="0"))))
    assert [start.invalid_values()[0].error.sentence.partition(": '0' is not")[0] for start in starts] == [
        "--port (or WEAVEMESH_PORT)",
        "the variable WEAVEMESH_PORT",
        "WEAVEMESH_PORT in /etc/weavemesh/options",
        "--port (kept from the last start)",
        "--port or WEAVEMESH_PORT in the service's unit",
        "--mtu (kept from the invitation)",
    ]


def test_the_variables_that_a_service_gets_from_the_file_count_as_stored():
    file = {"WEAVEMESH_MTU": "1380", "WEAVEMESH_LEASE": "2h"}
    sources = Sources(file=file).of_service(command=Options(lease="3h"), environment=file)
    assert resolve(sources).settings == {
        "lease": Setting("3h", Source.SERVICE),
        "mtu": Setting("1380", Source.OPTIONS_FILE),
    }


def test_a_service_takes_only_the_requested_options_that_the_next_boot_has_too():
    sources = Sources(file={"WEAVEMESH_TARGETS": "a b", "WEAVEMESH_PORT": "7000"})
    request = Options(targets=("b", "c"), port="7001", interface="wm7", mtu="1300")
    expected = Options(targets=("a", "b", "c"), port="7000", interface="wm7")
    assert resolve(sources.with_request(request)).options == expected


JOINING = LastStart().begun(Options(targets=("new",), port="7001"))
WORKED = Options(targets=("old",), port="7000")


@pytest.mark.parametrize(
    ("last", "given", "expected"),
    [
        pytest.param(member(WORKED).begun(JOINING.options), Options(), WORKED, id="failed"),
        pytest.param(JOINING, Options(), JOINING.options, id="still joining"),
        pytest.param(JOINING, Options(targets=("a",)), Options(targets=("a",)), id="retyped"),
        pytest.param(LastStart().begun(Options(port="7001")), Options(), Options(), id="never ran"),
        pytest.param(member(WORKED).without(["targets"]), Options(), Options(port="7000"), id="removed"),
        pytest.param(member(WORKED), Options(port="7001"), Options(targets=("old:7000",), port="7001"), id="new port"),
        pytest.param(member(WORKED).without(["port"]), Options(), Options(targets=("old:7000",)), id="default port"),
        pytest.param(member(WORKED), Options(port="7000"), WORKED, id="same port"),
        pytest.param(member(Options()).keeping(Options(proxy="none")), Options(), Options(), id="proxy switched off"),
    ],
)
def test_what_is_kept_from_the_last_start(last, given, expected):
    assert resolve(Sources(arguments=given, last=last)).options == expected


@pytest.mark.parametrize(
    ("file_then", "connected", "file_now", "expected"),
    [
        pytest.param("a b", "a:6783 b:6783", "c", "c", id="replaced in the file"),
        pytest.param("a b", "b:6783 c:6783", "a b", "b c:6783", id="forgotten and added"),
        pytest.param("a b", "b:6783 c:6783", "a d", "d c:6783", id="and then replaced"),
        pytest.param("a", "", "a", "", id="all forgotten"),
        pytest.param("", "a:6783", "b", "b a:6783", id="the file is new"),
        pytest.param("", "a:6783", "a", "a", id="the same host"),
        pytest.param("a", "a:6783 b:6783", "", "a:6783 b:6783", id="the file was emptied"),
    ],
)
def test_connect_and_forget_change_the_targets_of_the_file(file_then, connected, file_now, expected):
    last = member(Options(targets=tuple(connected.split())), file_targets=tuple(file_then.split()))
    sources = Sources(file={"WEAVEMESH_TARGETS": file_now}, last=last)
    for _ in range(2):
        options = resolve(sources).options
        assert " ".join(options.targets or ()) == expected
        sources = replace(sources, last=last.begun(options).confirmed(file_targets=tuple(file_now.split())))


def test_a_secret_in_a_variable_replaces_only_a_stored_path():
    secret = {"WEAVEMESH_SECRET": "hidden"}
    stored = {"file": {"WEAVEMESH_SECRET_FILE": "/a"}, "last": member(Options(secret_file="/b"))}
    assert resolve(Sources(variables=secret, **stored)).settings == {}
    for conflict in ({"arguments": Options(secret_file="/a")}, {"file": stored["file"] | secret}):
        with pytest.raises(UserError, match="given twice"):
            planned(variables=secret, **conflict).config()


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
    obstacles = planned(file=file).invalid_values()
    assert {f"WEAVEMESH_{obstacle.option.upper()}" for obstacle in obstacles} == set(file)
    assert not [obstacle for obstacle in obstacles if "hidden" in str(obstacle.error)]


@pytest.mark.parametrize("source", ["variables", "file"])
@pytest.mark.parametrize("name", ["nickname", "targets", "ephemeral", "port"])
@pytest.mark.parametrize("start", ["abc\n", "abc ", "abc;", "abc\r\nexport ", ""])
def test_a_value_that_has_run_into_the_secrets_line_is_never_shown(source, name, start):
    start_of_agent = planned(**{source: {variable(name): f"{start}WEAVEMESH_SECRET=hunter2"}})
    setting, [obstacle] = start_of_agent.resolved.settings[name], start_of_agent.invalid_values()
    assert "line break is missing" in setting.fault
    shown = setting, setting.text, obstacle, obstacle.error, start_of_agent.sources, start_of_agent.partial_config
    assert not any("hunter2" in text for part in shown for text in (str(part), repr(part)))


def test_the_variables_of_a_start_are_never_shown():
    variables = {"WEAVEMESH_SECRET": "hunter2"}
    assert "hunter2" not in repr(Sources(variables=variables, file=variables))
