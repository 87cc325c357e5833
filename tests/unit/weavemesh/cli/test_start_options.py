"""The agent gets the options that `up` and `set` were given, with and without a service."""

from unittest.mock import AsyncMock

import pytest

from tests.unit.weavemesh.cli.plain_host import MANUAL_PID, SERVICE_PID
from weavemesh.base.errors import UserError
from weavemesh.base.request import Changed
from weavemesh.base.state_files import LAST_OPTIONS
from weavemesh.config.folders import keep_state_dir
from weavemesh.config.options import Options
from weavemesh.config.stored import keep_invited
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.mesh.control.requests import CONNECT, ConnectRequest


def test_stored_options_apply_until_they_are_removed(any_host):
    assert "applies from the first start" in any_host.run("set", "--nickname=boss", "--port=7000")
    assert any_host.restart() == Options(nickname="boss", port="7000")
    assert "to apply this" not in any_host.run("set", "--port=7000")
    assert "to apply this" in any_host.run("set", "--unset=nickname", "--unset=port")
    assert any_host.restart() == Options()


def test_kept_and_invited_options_apply_until_they_are_removed(any_host):
    keep_invited(any_host.state, Options(nickname="boss", no_relay=True))
    any_host.run("up", "host1", "--interface=wm7", "--port=7000")
    assert any_host.restart().given().keys() == {"targets", "interface", "port", "nickname", "no_relay"}
    any_host.run("set", "--unset=interface", "--unset=no-relay")
    any_host.run("set", "--unset=port")
    assert any_host.restart() == Options(targets=("host1:7000",), nickname="boss")
    assert "not stored" not in any_host.run("set", "--unset=nickname")
    assert any_host.restart() == Options(targets=("host1:7000",))


def test_another_state_directory_reaches_the_agent(any_host, tmp_path):
    any_host.run("up", "--state-dir", tmp_path / "other")
    assert any_host.config.state_dir == tmp_path / "other"
    assert not any_host.config.is_state_dir_kept


def test_a_relative_secret_file_keeps_its_meaning(any_host):
    any_host.run("up", "--secret-file=etc/secret")
    assert any_host.config.options.secret_file == str(any_host.secret_file)
    assert any_host.restart().secret_file == str(any_host.secret_file)


def test_no_agent_starts_with_a_secret_that_others_can_read(any_host):
    any_host.secret_file.chmod(0o644)
    assert "readable by others" in any_host.run("up", status=1)
    assert any_host.config is None


@pytest.mark.parametrize("words", [["--mtu=1"], ["--port=6785"], ["--foreground", "--enable"], ["--unset=prot"]])
def test_wrong_arguments_start_nothing(any_host, words):
    any_host.run("up", *words, status=2)
    assert not any_host.state.exists()


def test_an_option_that_is_not_kept_lapses_with_a_note(plain_host):
    plain_host.run("up", "--nickname=boss", "--port=7000", "--mtu=1300")
    assert "run `weavemesh set --nickname=boss`" in plain_host.run("set", "--mtu=1300")
    assert "run `weavemesh set --nickname=boss`" in plain_host.run("stop")
    assert "no longer in effect: --nickname=boss" in plain_host.run("up")
    assert plain_host.config.options == Options(port="7000", mtu="1300")


def test_a_secret_in_a_variable_reaches_only_an_agent_that_is_started_by_hand(plain_host):
    secret = ClusterSecret.generate().text()
    plain_host.secret_file.unlink()
    plain_host.restart(WEAVEMESH_SECRET=secret)
    assert plain_host.agent_environment["WEAVEMESH_SECRET"] == secret
    assert plain_host.config.launch.secret_variables == ("WEAVEMESH_SECRET",)
    assert secret not in LAST_OPTIONS.path(plain_host.state).read_text()
    plain_host.run("stop")
    plain_host.install_service()
    assert "does not get the variable" in plain_host.run("up", WEAVEMESH_SECRET=secret, status=1)


def test_a_running_agent_gets_more_hosts_but_no_other_options(plain_host):
    plain_host.answers[CONNECT] = Changed()
    plain_host.run("up", "--nickname=boss", "--port=7000")
    assert "still runs with --nickname=boss;" in plain_host.run("up", "host2", "--policy=enforce")
    assert (CONNECT, ConnectRequest(targets=("host2:6783",))) in plain_host.asked
    assert "with another --nickname" in plain_host.run("up", "--nickname=other", status=1)
    assert "with another --policy" in plain_host.run("up", WEAVEMESH_POLICY="observe", status=1)
    assert "with another --state-dir" in plain_host.run("up", "--state-dir=other", status=1)
    assert plain_host.pid == MANUAL_PID


def test_damaged_options_do_not_keep_a_running_agent_from_connecting(plain_host):
    plain_host.answers[CONNECT] = Changed()
    plain_host.run("up")
    for path in plain_host.state.glob(f"{LAST_OPTIONS.name}*"):
        path.write_text("damaged")
    assert "connects to host2" in plain_host.run("up", "host2")
    plain_host.run("up", "--init", status=1)
    plain_host.run("stop")
    assert "cannot be read" in plain_host.run("up", status=1)


def test_a_damaged_options_file_does_not_keep_a_running_agent_from_connecting(any_host):
    any_host.answers[CONNECT] = Changed()
    any_host.run("up")
    any_host.file.write_bytes(b"WEAVEMESH_MTU=1300\n\0\0\0\0\0\0\0\0")
    assert "connects to host2" in any_host.run("up", "host2")


def test_a_service_refuses_options_that_a_boot_would_lose(plain_host):
    plain_host.install_service()
    assert "`weavemesh set --nickname=boss`" in plain_host.run("up", "--nickname=boss", status=1)
    assert plain_host.pid is None
    plain_host.run("up", "host1", "--port=7000", "--policy=enforce")
    assert plain_host.config.launch.is_service
    assert "`weavemesh set --nickname=boss`" in plain_host.run("up", "--nickname=boss", status=1)
    assert plain_host.boot() == Options(targets=("host1",), port="7000")


def test_a_stored_change_waits_for_the_restart_of_the_service(plain_host):
    plain_host.install_service()
    plain_host.run("up")
    plain_host.run("set", "--nickname=boss")
    assert "with another --nickname" in plain_host.run("up", status=1)


def test_the_unit_precedes_the_file(plain_host):
    plain_host.install_service("--mtu=1300", variables={"WEAVEMESH_LEASE": "2h"})
    assert "the service still sets --mtu" in plain_host.run("set", "--mtu=1400")
    assert "the service still sets --lease" in plain_host.run("set", "--unset=lease")
    assert plain_host.restart() == Options(mtu="1300", lease="2h")


def test_a_service_keeps_its_own_state_directory(plain_host, tmp_path):
    plain_host.install_service(f"--state-dir={tmp_path / 'own'}")
    assert "leave out --state-dir" in plain_host.run("up", "--state-dir=other", status=1)
    plain_host.run("up", "--port=7000")
    plain_host.run("set", "--unset=port")
    assert plain_host.boot() == Options()
    assert plain_host.config.state_dir == tmp_path / "own"


def test_a_service_does_not_start_with_files_that_its_sandbox_hides(plain_host):
    plain_host.install_service(sandbox={"InaccessiblePaths": str(plain_host.state)})
    assert "cannot use the state directory" in plain_host.run("up", status=1)
    plain_host.install_service(sandbox={"InaccessiblePaths": str(plain_host.secret_file)})
    assert "its sandbox hides" in plain_host.run("up", status=2)
    assert plain_host.config is None


@pytest.mark.parametrize("content", [None, "password"])
def test_a_service_without_a_usable_secret_leaves_the_running_agent_alone(plain_host, content):
    plain_host.run("up")
    plain_host.install_service()
    if content is None:
        plain_host.secret_file.unlink()
    else:
        plain_host.secret_file.write_text(content)
    plain_host.run("up", "--foreground", INVOCATION_ID="1", status=2)
    assert plain_host.pid == MANUAL_PID


def test_the_service_takes_over_from_an_agent_that_was_started_by_hand(plain_host):
    plain_host.run("up", "host1")
    plain_host.run("up", "--foreground", INVOCATION_ID="1")
    assert plain_host.pid == SERVICE_PID
    assert plain_host.config.options == Options(targets=("host1",))


def test_a_failure_that_may_pass_reaches_the_command_and_lets_systemd_retry(plain_host):
    plain_host.install_service()
    plain_host.start_error = UserError("the port is in use", remedy="free it")
    assert "the port is in use" in plain_host.run("up", status=1)
    assert plain_host.service_status == 1
    assert not list(plain_host.run_dir.glob("start-*"))


def test_enable_stores_all_that_the_running_agent_has(plain_host):
    plain_host.install_service(is_enabled=False)
    keep_invited(plain_host.state, Options(no_relay=True))
    plain_host.run("up", "host1", "--nickname=boss", "--lease=2h")
    plain_host.run("up", "--enable", "--mtu=1300", "--unset=lease")
    assert plain_host.pid == SERVICE_PID
    assert plain_host.unit.is_enabled
    assert plain_host.boot() == Options(targets=("host1",), nickname="boss", mtu="1300", no_relay=True)


@pytest.mark.parametrize(
    ("words", "status", "sentence"),
    [
        (["--ipalloc-range=10.64.0.0/12"], 2, "`weavemesh reset` first"),
        (["--secret-file=absent"], 1, "no cluster secret"),
        (["--port=6785"], 2, "needs UDP port 6785"),
        (["--targets=10.32.0.1"], 1, "in the mesh's own range"),
        (["--datapath=kernel"], 1, "has no WireGuard"),
        (["--unset=nickmane"], 2, "name an option"),
        (["--nickname="], 2, "has an empty value"),
        (["--mtu=1300", "--unset=mtu"], 2, "is both set and unset"),
        (["--mtu=1", "--unset=port"], 2, "is not a number"),
    ],
)
def test_a_change_that_would_stop_a_member_is_refused_as_a_whole(plain_host, monkeypatch, words, status, sentence):
    monkeypatch.setattr("weavemesh.cli.set.kernel_has_wireguard", AsyncMock(return_value=False))
    plain_host.run("up", "--port=7000")
    plain_host.become_member()
    assert sentence in plain_host.run("set", *words, status=status)
    assert not plain_host.file.exists()
    assert plain_host.restart() == Options(port="7000")


def test_a_wrong_value_is_refused_even_while_a_variable_overrides_it(plain_host):
    plain_host.run("set", "--mtu=1", WEAVEMESH_MTU="1300", status=2)


def test_a_member_is_warned_of_a_change_that_can_cut_hosts_off(plain_host):
    plain_host.run("up")
    plain_host.become_member()
    assert "need another relay" in plain_host.run("set", "--no-relay")
    plain_host.run("stop")
    assert "need another relay" in plain_host.run("up")


def test_the_list_names_each_source_and_hides_passwords(plain_host):
    plain_host.run("up", "--port=7000", "--lease=2h")
    plain_host.run("set", "--mtu=1300")
    listed = plain_host.run("set", WEAVEMESH_PROXY="me:hidden@proxy:1")
    for row in ("port 7000 kept", "lease 2h running agent", "mtu 1300 options file", "proxy me:…@proxy:1 variable"):
        assert row in listed
    assert "hidden" not in listed


def test_no_agent_starts_without_the_options_of_a_file_that_is_no_longer_text(plain_host):
    plain_host.run("set", "--nickname=boss")
    plain_host.file.write_bytes(bytes(30))
    plain_host.run("up", status=1)
    assert plain_host.config is None


def test_nothing_is_stored_while_the_file_has_another_range_than_the_mesh(plain_host):
    plain_host.run("set", "--ipalloc-range=10.64.0.0/12")
    plain_host.become_member()
    assert "cannot change" in plain_host.run("set", "--mtu=1300", status=2)
    assert "from the next `weavemesh up`" in plain_host.run("set", "--unset=ipalloc-range")


def test_a_file_that_was_written_by_hand_applies(any_host):
    any_host.file.write_text("WEAVEMESH_NICKNAME=boss\n")
    assert any_host.run("set").endswith("nickname boss options file")
    assert any_host.restart() == Options(nickname="boss")


def test_the_state_directory_of_the_last_start_is_used_again(any_host, tmp_path):
    keep_state_dir(any_host.run_dir, state_dir=tmp_path / "other")
    any_host.run("up")
    assert any_host.config.state_dir == tmp_path / "other"


def test_the_service_reads_the_lines_that_systemd_skips(plain_host):
    plain_host.install_service()
    plain_host.file.write_text("export WEAVEMESH_NICKNAME=boss\n")
    plain_host.run("up", "--foreground", INVOCATION_ID="1", WEAVEMESH_SERVICE="container")
    assert plain_host.config.options == Options(nickname="boss")


def test_an_agent_in_a_container_does_not_end_another_one(plain_host):
    plain_host.run("up")
    plain_host.run("up", "--foreground", INVOCATION_ID="1", WEAVEMESH_SERVICE="container", status=1)
    assert plain_host.pid == MANUAL_PID


@pytest.mark.parametrize("command", [["up"], ["set", "--targets"], ["connect"]])
def test_a_secret_that_is_cut_short_is_not_taken_for_a_host(plain_host, command):
    part = plain_host.secret.text()[:-12]
    assert part[8:24] not in plain_host.run(*command, part, status=2)
    assert not plain_host.state.exists()
    assert not plain_host.file.exists()
