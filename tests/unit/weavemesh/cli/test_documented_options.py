"""Each statement of docs/reference/options.md about where an option comes from, checked through the commands alone."""

import json

from weavemesh.base.errors import UserError
from weavemesh.config.options import Options
from weavemesh.credentials.admin_key import AdminKey

KEPT = Options(
    targets=("host1",),
    ipalloc_range="10.48.0.0/16",
    ipalloc_default_subnet="10.48.0.0/17",
    ipalloc_range6="fd00:48::/64",
    port="7000",
    interface="wm7",
    proxy="http://proxy:3128",
)


def listed(any_host):
    return {row["name"]: (row["value"], row["source"]) for row in json.loads(any_host.run("set", "--json"))}


def test_an_argument_or_a_variable_wins_for_one_start(plain_host):
    plain_host.run("set", "--mtu=1300", "--lease=3h", "--port=7000", "--targets=host1")
    given = plain_host.restart("host2", "--mtu=1301", "--port=7001", WEAVEMESH_MTU="1302", WEAVEMESH_LEASE="2h")
    assert given == Options(targets=("host2",), mtu="1301", lease="2h", port="7001")
    stored = plain_host.restart()
    assert (stored.mtu, stored.lease, stored.port, stored.targets[0]) == ("1300", "3h", "7000", "host1")


def test_up_stores_what_a_host_needs_to_find_its_mesh_and_no_more(plain_host):
    plain_host.run("up", *KEPT.arguments(), "--mtu=1300", "--policy=observe")
    assert plain_host.restart() == KEPT
    assert not plain_host.file.exists()


def test_set_lists_all_that_is_stored(any_host):
    any_host.run("up", "host1", "--port=7000")
    any_host.run("set", "--mtu=1300")
    any_host.restart()
    assert listed(any_host) == {"targets": ("host1", "kept"), "port": ("7000", "kept"), "mtu": ("1300", "options file")}


def test_overwriting_the_file_loses_nothing_that_up_has_stored(plain_host):
    plain_host.install_service(is_enabled=False)
    plain_host.run("up", "--enable", *KEPT.arguments())
    plain_host.file.write_text('WEAVEMESH_TARGETS=""\nWEAVEMESH_MTU=1300\n')
    assert plain_host.boot().without(["mtu"]) == KEPT


def test_the_file_wins_over_what_up_has_stored(any_host):
    any_host.run("up", "host1", "--interface=wm7")
    any_host.run("set", "--targets=host2", "--interface=wm8")
    assert any_host.restart() == Options(targets=("host2",), interface="wm8")


def test_a_start_that_fails_stores_nothing(plain_host):
    plain_host.install_service()
    plain_host.run("up", *KEPT.arguments())
    plain_host.run("stop")
    plain_host.start_error = UserError("the port is in use", remedy="free it")
    plain_host.run("up", "host2", "--port=7001", status=1)
    plain_host.start_error = None
    assert plain_host.boot() == KEPT


def test_no_resume_discards_what_up_has_stored_but_not_the_file(any_host):
    any_host.run("set", "--mtu=1300")
    any_host.run("up", *KEPT.arguments())
    assert any_host.restart("--no-resume") == any_host.restart() == Options(mtu="1300")


def test_the_service_refuses_an_option_that_the_next_boot_would_lose(plain_host):
    plain_host.install_service()
    plain_host.run("set", "--port=7000")
    for argument in ("--mtu=1300", "--port=7001"):
        assert f"`weavemesh set {argument}`" in plain_host.run("up", argument, status=1)


def test_stop_prints_the_command_that_stores_the_options_of_the_last_start(plain_host):
    plain_host.run("up", "--lease=12h", "--port=7000")
    assert "to keep them, run `weavemesh set --lease=12h`" in plain_host.run("stop")


def test_an_agent_without_the_service_takes_no_secret_from_the_file(plain_host):
    plain_host.run("set", "--mtu=1300")
    plain_host.file.write_text("WEAVEMESH_SECRET=password\n")
    plain_host.run("up")
    assert "WEAVEMESH_SECRET" not in plain_host.agent_environment


def test_the_file_applies_without_set_and_whatever_an_earlier_release_has_marked(any_host):
    any_host.file.write_text("WEAVEMESH_MTU=1300\n")
    any_host.file.with_suffix(".agent").write_text("/run/elsewhere\n")
    assert any_host.restart() == Options(mtu="1300")


def test_set_lists_a_stored_value_that_a_variable_overrides(plain_host):
    plain_host.run("set", "--mtu=1300")
    assert plain_host.run("set", WEAVEMESH_MTU="1400").endswith("mtu 1400 variable mtu 1300 options file")


def test_set_lists_a_kept_value_that_the_file_overrides(plain_host):
    plain_host.run("up", "--port=7000")
    plain_host.run("stop")
    plain_host.file.write_text("WEAVEMESH_PORT=7001\n")
    assert plain_host.run("set").endswith("port 7001 options file port 7000 kept")


def test_a_variable_of_a_container_wins_over_the_file(plain_host):
    plain_host.run("set", "--mtu=1300", "--lease=2h")
    plain_host.run("up", "--foreground", WEAVEMESH_SERVICE="container", INVOCATION_ID="1", WEAVEMESH_MTU="1400")
    assert plain_host.config.options == Options(lease="2h", mtu="1400")


def test_overwriting_the_targets_of_the_file_keeps_those_that_up_has_added(any_host):
    any_host.run("up", "host1")
    any_host.file.write_text("WEAVEMESH_TARGETS=host2\n")
    assert any_host.restart().targets == ("host2", "host1:6783")
    any_host.file.write_text("WEAVEMESH_TARGETS=host3\n")
    assert any_host.restart().targets == ("host3", "host1:6783")


def test_a_trusted_admin_key_need_not_be_given_to_a_running_agent(plain_host):
    plain_host.run("up", f"--admin={AdminKey.generate().public}")
    assert "--admin" not in plain_host.run("up")
    assert "`weavemesh admin trust`" in plain_host.run("up", f"--admin={AdminKey.generate().public}", status=1)
