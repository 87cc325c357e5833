"""The agent gets the options that `up` and `set` were given, with and without a service."""

from unittest.mock import AsyncMock

import pytest

from tests.unit.weavemesh.cli.plain_host import MANUAL_PID, SERVICE_PID
from weavemesh.base.errors import UserError
from weavemesh.base.request import Changed
from weavemesh.base.state_files import INVITED_OPTIONS, LAST_OPTIONS
from weavemesh.config.folders import keep_state_dir
from weavemesh.config.kept import save_invited
from weavemesh.config.options import Options
from weavemesh.credentials.cluster_secret import ClusterSecret
from weavemesh.mesh.control.requests import CONNECT, ConnectRequest


@pytest.fixture(params=["by hand", "service"])
def any_host(request, plain_host):
    if request.param == "service":
        plain_host.install_service()
    return plain_host


def test_stored_options_apply_until_they_are_removed(any_host):
    assert "applies from the first start" in any_host.run("set", "--policy-from=boss", "--port=7000")
    assert any_host.restart() == Options(policy_from=("boss",), port="7000")
    assert any_host.config.options_file == Options(policy_from=("boss",), port="7000")
    assert "to apply this" not in any_host.run("set", "--port=7000")
    assert "to apply this" in any_host.run("set", "--unset=policy-from", "--unset=port")
    assert any_host.restart() == Options()


def test_kept_and_invited_options_apply_until_they_are_removed(any_host):
    save_invited(any_host.state, Options(policy_from=("boss",), no_relay=True))
    any_host.run("up", "host1", "--interface=wm7", "--port=7000")
    assert any_host.restart().given().keys() == {"targets", "interface", "port", "policy_from", "no_relay"}
    any_host.run("set", "--unset=interface", "--unset=no-relay")
    any_host.run("set", "--unset=port")
    assert any_host.restart() == Options(targets=("host1:7000",), policy_from=("boss",))
    assert "not stored" not in any_host.run("set", "--unset=policy-from")
    assert any_host.restart() == Options(targets=("host1:7000",))


def test_an_option_of_a_lost_invitation_applies_until_it_is_removed(any_host):
    save_invited(any_host.state, Options(policy_from=("boss",)))
    any_host.run("up")
    for path in any_host.state.glob(f"{INVITED_OPTIONS.name}*"):
        path.write_text("damaged")
    assert any_host.restart() == Options(policy_from=("boss",))
    any_host.run("set", "--unset=policy-from")
    assert any_host.restart() == Options()
    assert any_host.restart() == Options()


def test_no_resume_drops_the_kept_options(any_host):
    any_host.run("up", "host1", "--port=7000")
    assert any_host.restart("--no-resume") == Options()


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


@pytest.mark.parametrize(
    "words", [["--mtu=1"], ["--port=6785"], ["--foreground", "--enable"], ["--unset=port"], ["--unset=admin"]]
)
def test_wrong_arguments_start_nothing(any_host, words):
    any_host.run("up", *words, status=2)
    assert not any_host.state.exists()


def test_arguments_precede_variables_and_those_the_file(plain_host):
    plain_host.run("set", "--mtu=1300", "--lease=3h", "--nickname=stored")
    options = plain_host.restart("--mtu=1301", WEAVEMESH_MTU="1302", WEAVEMESH_LEASE="2h")
    assert options == Options(mtu="1301", lease="2h", nickname="stored")


def test_a_file_that_set_has_not_marked_is_not_used_by_hand(plain_host):
    plain_host.file.write_text("WEAVEMESH_POLICY=observe\n")
    assert "is not used" in plain_host.run("up")
    assert plain_host.config.options == Options()
    assert plain_host.config.options_file is None
    assert "now apply too: --policy=observe" in plain_host.run("set", "--mtu=1300")
    assert "now apply too" not in plain_host.run("set", "--mtu=1301")


def test_an_option_that_is_not_kept_lapses_with_a_note(plain_host):
    plain_host.run("up", "--policy-from=boss", "--port=7000", "--mtu=1300")
    assert "run `weavemesh set --policy-from=boss`" in plain_host.run("set", "--mtu=1300")
    assert "run `weavemesh set --policy-from=boss`" in plain_host.run("stop")
    assert "no longer in effect: --policy-from=boss" in plain_host.run("up")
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
    plain_host.run("up", "--policy-from=boss", "--port=7000")
    assert "still runs with --policy-from=boss;" in plain_host.run("up", "host2", "--policy=enforce")
    assert (CONNECT, ConnectRequest(targets=("host2:6783",))) in plain_host.asked
    assert "with another --policy-from" in plain_host.run("up", "--policy-from=other", status=1)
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


def test_a_service_refuses_options_that_a_boot_would_lose(plain_host):
    plain_host.install_service()
    assert "`weavemesh set --policy-from=boss`" in plain_host.run("up", "--policy-from=boss", status=1)
    assert plain_host.pid is None
    plain_host.run("up", "host1", "--port=7000", "--policy=enforce")
    assert plain_host.config.launch.is_service
    assert "`weavemesh set --policy-from=boss`" in plain_host.run("up", "--policy-from=boss", status=1)
    assert plain_host.boot() == Options(targets=("host1",), port="7000")


def test_a_stored_change_waits_for_the_restart_of_the_service(plain_host):
    plain_host.install_service()
    plain_host.run("up")
    plain_host.run("set", "--policy-from=boss")
    assert "with another --policy-from" in plain_host.run("up", status=1)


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
    save_invited(plain_host.state, Options(no_relay=True))
    plain_host.run("up", "host1", "--policy-from=boss", "--lease=2h")
    plain_host.run("up", "--enable", "--mtu=1300", "--unset=lease")
    assert plain_host.pid == SERVICE_PID
    assert plain_host.unit.is_enabled
    assert plain_host.boot() == Options(targets=("host1",), policy_from=("boss",), mtu="1300", no_relay=True)


def test_set_does_not_change_the_file_of_another_agent(plain_host):
    plain_host.run("set", "--policy-from=boss")
    assert "belongs to the agent" in plain_host.run("set", "--unset=policy-from", "--run-dir=other", status=1)
    assert plain_host.restart() == Options(policy_from=("boss",))


def test_set_does_not_take_the_file_from_the_service(plain_host):
    plain_host.install_service()
    assert "belongs to the agent" in plain_host.run("set", "--policy=observe", "--run-dir=other", status=1)
    assert not plain_host.file.exists()


@pytest.mark.parametrize(
    ("words", "status", "sentence"),
    [
        (["--ipalloc-range=10.64.0.0/12"], 2, "`weavemesh reset` first"),
        (["--secret-file=absent"], 1, "no cluster secret"),
        (["--port=6785"], 2, "needs UDP port 6785"),
        (["--targets=10.32.0.1"], 1, "in the mesh's own range"),
        (["--datapath=kernel"], 1, "has no WireGuard"),
        (["--unset=policy-form"], 2, "name an option"),
        (["--policy-from="], 2, "has an empty value"),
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
    plain_host.run("set", "--policy-from=boss")
    plain_host.file.write_bytes(bytes(30))
    plain_host.run("up", status=1)
    assert plain_host.config is None


def test_nothing_is_stored_while_the_file_has_another_range_than_the_mesh(plain_host):
    plain_host.run("set", "--ipalloc-range=10.64.0.0/12")
    plain_host.become_member()
    assert "cannot change" in plain_host.run("set", "--mtu=1300", status=2)
    assert "from the next `weavemesh up`" in plain_host.run("set", "--unset=ipalloc-range")


def test_a_service_uses_a_file_that_was_written_by_hand(plain_host):
    plain_host.install_service()
    plain_host.file.write_text("WEAVEMESH_POLICY_FROM=boss\n")
    assert plain_host.run("set").endswith("policy-from boss options file")
    assert plain_host.restart() == Options(policy_from=("boss",))


def test_the_state_directory_of_the_last_start_is_used_again(any_host, tmp_path):
    keep_state_dir(any_host.run_dir, state_dir=tmp_path / "other")
    any_host.run("up")
    assert any_host.config.state_dir == tmp_path / "other"


def test_the_service_reads_the_lines_that_systemd_skips(plain_host):
    plain_host.install_service()
    plain_host.file.write_text("export WEAVEMESH_POLICY_FROM=boss\n")
    plain_host.run("up", "--foreground", INVOCATION_ID="1", WEAVEMESH_SERVICE="container")
    assert plain_host.config.options == Options(policy_from=("boss",))


def test_an_agent_in_a_container_does_not_end_another_one(plain_host):
    plain_host.run("up")
    plain_host.run("up", "--foreground", INVOCATION_ID="1", WEAVEMESH_SERVICE="container", status=1)
    assert plain_host.pid == MANUAL_PID
