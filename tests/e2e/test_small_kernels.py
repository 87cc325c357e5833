"""A missing kernel feature costs only the capability that needs it, and the status names both."""

import json

import pytest

from tests.toolkit import agent
from tests.toolkit.agent import bring_up, resolve, undisturbed, wait_until_connected, wait_until_well
from tests.toolkit.lab import wait_until
from tests.toolkit.multicast import Member
from tests.toolkit.small_kernel import leave_out

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

DATABASE = "policies: {database: {for: app=db, in: [{from: app=web}]}}"


def missing(host):
    return {feature["name"] for feature in host.status()["missing_kernel_features"]}


def problems(host):
    return {(problem["code"], problem["subject"]) for problem in host.status()["problems"]}


def assert_policies_work(host):
    host.apply_policy(DATABASE)
    _, addresses = host.add_container("db")
    web, guest = (host.add_container(name)[0] for name in ("web", "guest"))
    for address in addresses:
        assert web.answers(address)
        assert not guest.answers(address, seconds=1)
    return web, addresses[0]


def refused_tables(host):
    return [line for line in agent.log_lines(host) if "cannot be applied" in line]


@pytest.mark.long
def test_a_kernel_without_all_that_is_optional_has_pods_names_and_policies(pair, tmp_path):
    one, other = pair
    leave_out(
        one, tmp_path, "fib", "dup", "fwd", "socket", "log", "limit", "reject", "queue", "vxlan", "ctnetlink", "objref"
    )
    one.weavemesh("set", "--metrics-addr", "127.0.0.1:6782")
    mine, theirs = bring_up(one, other)
    wait_until_connected(mine, theirs)
    assert mine.answers("192.0.2.2"), "only with masquerading"
    web, address = assert_policies_work(one)
    assert resolve(web, "db") == [address]
    with undisturbed(mine, theirs):
        one.restart_agent()
    wait_until_well(one, other)
    assert not refused_tables(one)

    names = {"nft_fib_inet", "nft_dup_netdev", "nft_fwd_netdev", "nft_socket", "nft_log or nfnetlink_log"}
    assert missing(one) == {*names, "nft_limit", "nft_reject_inet", "nf_conntrack_netlink", "nft_objref"}
    shown = " ".join(one.weavemesh("status").stdout.split())
    assert "lacks nft_dup_netdev: no multicast" in shown and "lacks nft_socket: containers resolve no names" in shown
    assert not missing(other)
    assert "nf_conntrack_netlink" in one.weavemesh("flows", check=False).stderr


@pytest.mark.long
@pytest.mark.parametrize(
    ("feature", "problem"),
    [("dup", ("kernel-feature-missing", "nft_dup_netdev")), ("vxlan", ("multicast-failed", ""))],
)
def test_a_join_is_a_problem_without_multicast_but_delays_nothing(pair, tmp_path, feature, problem):
    one, other = pair
    leave_out(one, tmp_path, feature)
    _, theirs = bring_up(one, other)
    with Member(theirs, "239.1.1.1"):
        wait_until(lambda: problems(one) == {problem}, what="the problem")
        assert_policies_work(one)
        refused = one.weavemesh("mirror", "web", "--to", "guest", check=False)
        assert refused.returncode == 1 and feature in refused.stderr
    wait_until_well(one)
    assert not refused_tables(one), "new pods would wait for them"


@pytest.mark.long
def test_without_masquerading_pods_reach_only_the_mesh(pair, tmp_path):
    one, other = pair
    leave_out(one, tmp_path, "masq")
    one.weavemesh("up", check=False)
    other.weavemesh("up", "192.0.2.1")
    wait_until_connected(one.add_pod("pod1"), other.add_pod("pod1"))
    wait_until(lambda: problems(one) == {("kernel-feature-missing", "nft_masq")}, what="only this problem")


@pytest.mark.parametrize(
    ("feature", "problem", "named"),
    [
        ("ct", ("kernel-feature-missing", "nft_ct"), "nft_ct"),
        ("rt", ("nftables-failed", "weavemesh-pods"), "weavemesh-pods"),
    ],
)
def test_no_pod_is_attached_without_the_packet_filter(pair, tmp_path, feature, problem, named):
    one, _ = pair
    leave_out(one, tmp_path, feature)
    one.weavemesh("up", check=False)
    added = one.add_netns("pod").cni("ADD", check=False)
    assert added.returncode == 1 and named in json.loads(added.stdout)["details"]
    assert not agent.pod_leftovers(one)
    assert problem in problems(one)


@pytest.mark.parametrize("also", [(), pytest.param(("xfrm",), marks=pytest.mark.long)], ids=["gate", "no gate"])
def test_policies_that_cannot_be_enforced_stop_only_the_pods_that_they_select(pair, tmp_path, also):
    one, _ = pair
    leave_out(one, tmp_path, "counter", *also)
    one.weavemesh("up")
    _, running = one.add_container("running", {"app": "db"})
    web, _ = one.add_container("web")
    assert web.answers(running[0])
    refusal = " ".join(one.apply_policy(DATABASE, check=False).stderr.split())
    assert "nft_counter" in refusal and "running is cut off" in refusal
    one.add_container("later")
    assert not any(web.answers(address, seconds=1) for address in running)
    one.add_netns("db")
    assert "nft_counter" in one.weavemesh("attach", "db", "--label=app=db", check=False).stderr
    wait_until(lambda: ("kernel-feature-missing", "nft_counter") in problems(one), what="the problem")
    one.weavemesh("policy", "delete", "database")
    wait_until(lambda: all(web.answers(address, seconds=1) for address in running), what="the reconnection")


@pytest.mark.long
def test_without_xfrm_policies_apply_and_the_status_says_what_a_flush_does(pair, tmp_path):
    one, _ = pair
    leave_out(one, tmp_path, "xfrm")
    one.weavemesh("up")
    assert_policies_work(one)
    wait_until_well(one)
    assert missing(one) == {"xfrm_user"} and not one.ip("xfrm", "policy")
    assert "lacks xfrm_user: a flush of nftables suspends policies" in " ".join(one.weavemesh("status").stdout.split())
    one.weavemesh("down")
