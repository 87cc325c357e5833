"""Tests for how `--on` finds hosts, and what it reports if a host is unreachable."""

import json
import threading

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.sample import B, C
from weavemesh.cli.main import WEAVEMESH
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.operations.remote import device
from weavemesh.operations.status.codes import PEER_UNREACHABLE, TUNNEL_DEVICE_DOWN
from weavemesh.operations.status.connecting import TUNNEL_S


def rename(mesh, **nicknames):
    """Change the nicknames by which n1 knows its peers."""
    state = mesh.agents["n1"].state
    peers = tuple(replace(peer, nickname=nicknames.get(peer.nickname, peer.nickname)) for peer in state.peers)
    mesh.agents["n1"].state = replace(state, peers=peers)


def lose(mesh, host, *lost, more=()):
    """Make the peers in `lost` unreachable from `host`, for so long that `status` no longer waits for them."""
    state = mesh.agents[host].state
    peers = tuple(
        replace(peer, reachable=False, tunnel="silent") if peer.name in lost else peer for peer in state.peers
    )
    problems = (PEER_UNREACHABLE("it is down", remedy="start it", peers=lost), *more)
    mesh.agents[host].state = replace(state, peers=peers, ok=False, connecting_s=TUNNEL_S, problems=problems)


def test_a_member_asks_itself_without_ssh_and_forwards_nothing(mesh):
    status, output, _ = mesh.run("--on all status", on="n1")
    assert (status, output.splitlines()[-1]) == (0, "All is well on 3 hosts.")
    assert mesh.destinations() == ["n2", "n3"]
    assert {"-a", "-x", "-oClearAllForwardings=yes", "-oBatchMode=yes"} <= set(mesh.logins()[0])


def test_a_laptop_lets_a_host_list_the_mesh_and_keeps_the_user(mesh, monkeypatch):
    status, _, notes = mesh.run("--on all status")
    assert (status, "`--on HOST,all`" in notes) == (3, True)
    monkeypatch.setenv("WEAVEMESH_SSH", "ssh -p 2222")
    assert mesh.run("status --on admin@n1 --on=all")[0] == 0
    assert mesh.destinations() == ["admin@n1", "admin@n2", "admin@n3"]
    assert mesh.logins()[0][:2] == ["-p", "2222"]


@pytest.mark.parametrize("nickname", ["unknown", "n3", "-oProxyCommand=x", "a;b"])
def test_a_nickname_that_does_not_lead_to_its_peer_is_replaced_by_an_address(mesh, nickname):
    rename(mesh, n2=nickname)
    (mesh.folder / "192.0.2.2").symlink_to("n2")
    assert mesh.run("--on all connect host9", on="n1")[0] == 0
    assert [agent.targets for agent in mesh.agents.values()] == 3 * [{"host9:6783"}]
    assert set(mesh.destinations()) <= {"unknown", "n3", "192.0.2.2"}


@pytest.mark.parametrize(
    ("line", "on", "is_nat", "first"),
    [
        ("--on home version", "n1", True, "mesh"),
        ("--on all version", "n1", True, "mesh"),
        ("--on home version", "n1", False, "endpoint"),
        ("--on n1,all version", "laptop", True, "endpoint"),
        ("--on home down", "n1", True, "endpoint"),
    ],
)
def test_a_member_tries_the_mesh_address_before_that_of_a_nat(mesh, line, on, is_nat, first):
    state = mesh.agents["n1"].state
    ours, home, _ = state.peers
    mesh.agents["n1"].state = replace(state, peers=(ours, replace(home, nickname="home", endpoint_is_nat=is_nat)))
    mesh.run(line, on=on)
    addresses = {"mesh": home.addresses[0], "endpoint": "192.0.2.2"}
    tried = [word for words in mesh.logins() for word in words if word in addresses.values()]
    assert (tried[0], set(tried)) == (addresses[first], set(addresses.values()))


def test_a_login_that_reaches_another_host_says_so_and_offers_rmpeer(mesh):
    rename(mesh, n2="n3")
    status, _, notes = mesh.run("--on all ps", on="n1")
    assert status == 1
    assert "the login reached a host with a different ID" in notes
    assert f"if you have rebuilt it, run `weavemesh rmpeer {B}`" in notes


def test_hosts_with_one_nickname_are_told_apart(mesh):
    rename(mesh, n2="n3")
    (mesh.folder / "192.0.2.2").symlink_to("n2")
    lines = map(json.loads, mesh.run("--on all status --json", on="n1")[1].splitlines())
    peers = {line["host"]: line["answer"]["agent"]["name"] for line in lines if line["host"] != "n1"}
    assert peers == {f"n3 ({B})": B, f"n3 ({C})": C}


def test_each_failure_is_named_with_its_remedy_and_a_remedy_only_once(mesh):
    mesh.login_script("stopped", "")
    mesh.login_script("plain", "echo 'sudo: a password is required' >&2; exit 1")
    status, output, notes = mesh.run("--on n1,stopped,plain,off1,off2 ps")
    said = {line.split(": ")[1]: line for line in notes.splitlines()}
    assert (status, output.splitlines()[1].split()[0], len(said)) == (1, "n1", 4)
    assert "no weavemesh agent runs" in said["stopped"]
    assert "a password is required; " in said["plain"]
    assert "`sudo -n weavemesh`" in said["plain"]
    assert (notes.count("Could not resolve"), notes.count("~/.ssh/config")) == (2, 1)


def test_the_table_names_hosts_without_an_answer_together(mesh):
    status, output, _ = mesh.run("--on n1,off1,off2 status")
    assert (status, output.count("no answer"), output.count("Remedy")) == (1, 2, 1)
    assert "On off1, off2:" in output
    assert output.endswith("2 of 3 hosts need attention.\n")


def test_a_login_script_does_not_spoil_the_output(mesh):
    mesh.login_script("n2", "echo Welcome; printf 'no line end'; echo warning >&2")
    status, output, notes = mesh.run("--on n2 version --json")
    assert (status, list(json.loads(output)["answer"]), notes) == (0, ["version", "python"], "")


TIMED_OUT = "echo 'ssh: Connection timed out' >&2; exit 255"


@pytest.mark.parametrize(("hosts", "on"), [("all", "n1"), ("n1,root@n2,n3", "laptop")])
def test_a_dead_host_is_one_problem_and_not_that_of_ssh(mesh, hosts, on):
    mesh.login_script("n2", TIMED_OUT)
    lose(mesh, "n1", B)
    lose(mesh, "n3", B)
    status, output, _ = mesh.run(f"--on {hosts} status", on=on)
    assert (status, output.count("Problem:"), "help peer-unreachable" in output) == (1, 1, True)
    assert output.endswith("1 of 3 hosts needs attention.\n")

    lose(mesh, "n3", B, more=[TUNNEL_DEVICE_DOWN("no device", remedy="wait")])
    assert mesh.run(f"--on {hosts} status", on=on)[1].endswith("2 of 3 hosts need attention.\n")


@pytest.mark.parametrize("hosts", ["all", "n2"])
def test_other_commands_do_not_blame_ssh_for_a_dead_host(mesh, hosts):
    mesh.login_script("n2", TIMED_OUT)
    lose(mesh, "n1", B)
    status, _, notes = mesh.run(f"--on {hosts} ps", on="n1")
    assert (status, "timed out" in notes, "~/.ssh/config" in notes) == (1, True, False)


@pytest.fixture
def laptop_is_device(monkeypatch):
    monkeypatch.setattr(device, "own_host", lambda: "n1.mesh.internal")
    monkeypatch.setattr(device, "own_address", lambda _: "10.32.0.7")


@pytest.mark.usefixtures("laptop_is_device")
def test_a_device_lets_its_own_host_list_the_mesh_if_ssh_knows_its_key(mesh):
    assert mesh.run("--on all status")[1].endswith("All is well on 3 hosts.\n")
    assert mesh.destinations() == ["n1", "n2", "n3"]
    assert "-oStrictHostKeyChecking=yes" in mesh.logins()[0]


@pytest.mark.usefixtures("laptop_is_device")
def test_a_device_waits_once_at_a_mesh_address_and_is_sent_to_why(mesh):
    address = mesh.agents["n1"].state.peers[1].addresses[0]
    rename(mesh, n2="home")
    for destination in ("home.mesh.internal", address):
        mesh.login_script(destination, TIMED_OUT)
    status, _, notes = mesh.run("--on root@n1,all ps")
    assert (status, f"`weavemesh --on root@n1 why 10.32.0.7 {address} tcp/22`" in notes) == (1, True)
    assert {"root@home.mesh.internal", f"root@{address}"} & {*mesh.destinations()} == {"root@home.mesh.internal"}


def test_a_laptop_that_gets_no_answer_hears_of_the_rule_for_devices(mesh):
    mesh.login_script("n2", TIMED_OUT)
    assert "`weavemesh why DEVICE HOST tcp/22`" in mesh.run("--on n2 status")[2]


def test_hosts_that_are_named_by_their_mesh_addresses_are_asked_once(mesh):
    address = mesh.agents["n1"].state.peers[1].addresses[0]
    (mesh.folder / address).symlink_to("n2")
    assert mesh.run(f"--on n1,{address},all status")[1].endswith("All is well on 3 hosts.\n")


def test_the_map_can_list_the_hosts_again_in_its_own_thread(mesh):
    listed, cli = [], Invocation(WEAVEMESH, on=["all"], given_run_dir=str(mesh.folder / "n1"))
    thread = threading.Thread(target=lambda: listed.extend(host.name for host in WEAVEMESH.find_hosts(cli)))
    thread.start()
    thread.join()
    assert listed == ["n1", "n2", "n3"]


def test_a_host_that_another_one_reaches_is_not_dead(mesh):
    mesh.login_script("n2", TIMED_OUT)
    lose(mesh, "n1", B)
    output = mesh.run("--on all status", on="n3")[1]
    assert "help no-access" in output
    assert output.endswith("2 of 3 hosts need attention.\n")


def test_a_host_that_reaches_no_other_needs_attention_itself(mesh):
    for host in ("n2", "n3"):
        mesh.login_script(host, TIMED_OUT)
    lose(mesh, "n1", B, C)
    assert mesh.run("--on all status", on="n1")[1].endswith("3 of 3 hosts need attention.\n")
