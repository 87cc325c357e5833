"""Tests that the kubectl plugin finds each node's agent and forwards its options. A shell script fakes kubectl."""

import json
import os
import re
import shlex
from datetime import timedelta

import pytest

from tests.unit.weavemesh.local_api import while_serving
from tests.unit.weavemesh.program import PROJECT
from tests.unit.weavemesh.sample import SampleAgent
from weavemesh.cli import kubectl, main
from weavemesh.cli.commands import HOST_COMMANDS
from weavemesh.operations.remote import client
from weavemesh.operations.status.node_condition import TYPE, current_time

KUBECTL = f"""#!/bin/sh
folder=$(dirname "$0")
echo "$*" >>"$folder/calls"
case "$*" in
*" get pods "*) exec cat "$folder/pods.json" ;;
*" get --raw="*) exec cat "$folder/nodes.json" ;;
*" silent-"*) exec sleep 600 ;;
*" orphan-of-"*) echo 'Error from server (NotFound): pods "n2" not found' >&2; exit 1 ;;
*" down-"*) echo 'error: container not found ("agent")' >&2; exit 1 ;;
esac
while [ "$1" != -- ]; do shift; done
shift
cd '{PROJECT}' && WEAVEMESH_RUN_DIR=$folder exec "$@"
"""


def pod(name, node, *, is_ready=True, **metadata):
    """Return a Pod object. The fake kubectl fails to exec into a pod whose name begins with `down-`."""
    conditions = [{"type": "PodScheduled", "status": "True"}, {"type": "Ready", "status": str(is_ready)}]
    return {"metadata": {"name": name, **metadata}, "spec": {"nodeName": node}, "status": {"conditions": conditions}}


def unscheduled(name, node):
    """Return a pending Pod that is tied to its node only by affinity, as a DaemonSet creates it."""
    term = {"matchFields": [{"key": "metadata.name", "operator": "In", "values": [node]}]}
    affinity = {"nodeAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": {"nodeSelectorTerms": [term]}}}
    return {"metadata": {"name": name}, "spec": {"affinity": affinity}, "status": {"phase": "Pending"}}


class Cluster:
    def __init__(self, folder):
        self.folder, self.agent = folder, SampleAgent()

    def has(self, *pods):
        (self.folder / "pods.json").write_text(json.dumps({"items": pods}))

    def run(self, line):
        """Run the plugin with the arguments in `line`, and return its exit status."""
        return while_serving(self.folder, self.agent, lambda: kubectl.main(line.split()))

    @property
    def calls(self):
        return [line.split() for line in (self.folder / "calls").read_text().splitlines()]

    @property
    def entered(self):
        """The names of the pods in which the plugin ran `kubectl exec`."""
        return {call[call.index("--stdin") + 1] for call in self.calls if "exec" in call}


@pytest.fixture
def cluster(tmp_path, monkeypatch, preloaded_weavemesh):
    weavemesh = f'#!/bin/sh\nexec {shlex.join(preloaded_weavemesh)} "$@"\n'
    for name, script in (("kubectl", KUBECTL), ("weavemesh", weavemesh)):
        (tmp_path / name).write_text(script)
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.defpath}")
    return Cluster(tmp_path)


def by_node(capsys):
    return {line["host"]: line for line in map(json.loads, capsys.readouterr().out.splitlines())}


@pytest.mark.parametrize(
    "pods",
    [
        [pod("leaving", "n1", deletionTimestamp="2026-01-01T00:00:00Z"), pod("best", "n1", is_ready=False)],
        [pod("starting", "n1", is_ready=False), pod("best", "n1")],
        [pod("best", "n1"), unscheduled("waiting", "n1")],
        [{"metadata": {"name": "of-no-node"}, "spec": {"affinity": {"nodeAffinity": {}}}}, pod("best", "n1")],
    ],
    ids=["deleted", "starting", "unscheduled", "no-node"],
)
def test_a_node_with_two_pods_is_asked_once(cluster, capsys, pods):
    cluster.has(*pods)
    assert cluster.run("ps --json") == 0
    assert list(by_node(capsys)) == ["n1"]
    assert cluster.entered == {"best"}


def test_nodes_without_a_running_agent_are_named(cluster, capsys):
    cluster.has(pod("a", "n1"), pod("down-b", "n2", is_ready=False), unscheduled("down-c", "n3"), pod("down-d", "n4"))
    assert cluster.run("ps --json -n net") == 1
    lines = by_node(capsys)
    assert lines.pop("n1")["answer"]
    assert {line["error"]["code"] for line in lines.values()} == {"no-access"}
    assert "container not found" in lines["n2"]["error"]["sentence"]
    assert "`kubectl -n net describe pod down-b`" in lines["n2"]["error"]["remedy"]
    assert "`kubectl -n net describe pod down-c`" in lines["n3"]["error"]["remedy"]
    assert "weavemesh-plugin" in lines["n4"]["error"]["remedy"]
    assert "its Node cannot be read" in lines["n4"]["error"]["sentence"]
    assert sum("get" in call for call in cluster.calls) == 2


def ago(minutes):
    return (current_time() - timedelta(minutes=minutes)).isoformat()


def ask_about(cluster, name, *, reason, heartbeat=2, ready=("True", 99), started=60):
    """Run `status` for n1, which answers, and n2, whose pod has this name. Times are in minutes before now."""
    state = {"waiting": {}} if started is None else {"running": {"startedAt": ago(started)}}
    far = pod(name, "n2")
    far["status"]["containerStatuses"] = [{"name": "agent", "state": state}]
    cluster.has(pod("a", "n1"), far)
    status = {"NoProblem": "False", "AgentStopped": "Unknown"}.get(reason, "True")
    ours = {"type": TYPE, "status": status, "reason": reason, "message": "it fails; fix it"}
    conditions = [
        {"type": "Ready", "status": ready[0], "lastTransitionTime": ago(ready[1])},
        {**ours, "lastHeartbeatTime": ago(heartbeat), "lastTransitionTime": None},
    ]
    nodes = [{"metadata": {"name": "n2"}, "status": {"conditions": conditions}}]
    (cluster.folder / "nodes.json").write_text(json.dumps({"items": nodes}))
    assert cluster.run("status") == 1


def test_a_node_that_is_cut_off_is_shown_by_its_condition_without_a_long_wait(cluster, capsys, monkeypatch):
    monkeypatch.setattr(client, "CUT_OFF_S", 0.1)
    ask_about(cluster, "silent-b", reason="peer-unreachable")
    printed = " ".join(capsys.readouterr().out.split())
    assert "no answer within 0 s; the node is Ready, and 2 min" in printed
    assert "ago its agent reported peer-unreachable: it fails; fix it Remedy: solve that" in printed


def test_a_node_whose_agent_does_not_run_causes_no_long_wait(cluster, capsys, monkeypatch):
    monkeypatch.setattr(client, "CUT_OFF_S", 0.1)
    ask_about(cluster, "silent-b", reason="NoProblem", started=None)
    assert "no answer within 0 s; the node is Ready" in " ".join(capsys.readouterr().out.split())


@pytest.mark.parametrize(
    ("node", "expected"),
    [
        ({"reason": "NoProblem"}, "its agent reported no problem"),
        ({"reason": "disk-full"}, "its agent reported disk-full: it fails; fix it"),
        ({"reason": "NoProblem", "heartbeat": 30}, "is unknown, because its agent has not updated it"),
        ({"reason": "NoProblem", "started": None}, "is unknown, because its agent does not run"),
        ({"reason": "NoProblem", "started": 1}, "is unknown"),
        ({"reason": "AgentStopped"}, "is unknown"),
        ({"reason": "NoProblem", "ready": ("Unknown", 1)}, f"is not Ready, and its condition {TYPE} is unknown"),
    ],
    ids=["well", "sick", "stale", "rebooted", "downgraded", "stopped", "dead"],
)
def test_only_a_current_condition_is_believed(cluster, capsys, node, expected):
    ask_about(cluster, "down-b", **node)
    assert expected in " ".join(capsys.readouterr().out.split())


NODES = [pod("a", "alpha.eu.example"), pod("b", "beta.eu.example"), pod("c", "beta.us.example"), pod("d", "gamma")]


@pytest.mark.parametrize(
    ("names", "pods"), [("alpha", "a"), ("beta.us.example", "c"), ("alpha,gamma,alpha.eu.example", "ad")]
)
def test_only_the_named_nodes_are_asked(cluster, capsys, names, pods):
    cluster.has(*NODES)
    assert cluster.run(f"ps --json --on {names}") == 0
    assert len(capsys.readouterr().out.splitlines()) == len(pods)
    assert cluster.entered == set(pods)


@pytest.mark.parametrize(
    ("name", "remedy"),
    [
        ("beta", "did you mean beta.eu.example or beta.us.example?"),
        ("alhpa", "did you mean alpha?"),
        ("gama", "did you mean gamma?"),
        ("xyz", "; `kubectl weavemesh status` lists"),
    ],
)
def test_no_node_is_asked_if_one_name_is_unclear(cluster, capsys, name, remedy):
    cluster.has(*NODES)
    assert cluster.run(f"rotate-key --on gamma,{name}") == 2
    assert remedy in capsys.readouterr().err
    assert cluster.entered == set()


@pytest.mark.parametrize("namespace", ["-n net", "-nnet", "-n=net", "--namespace net", "--namespace=net"])
def test_options_reach_each_call_of_kubectl(cluster, namespace):
    cluster.has(pod("a", "n1"))
    assert cluster.run(f"--context prod ps {namespace} --kubeconfig=/k --as alice --on n1") == 0
    options = ["--context=prod", "--kubeconfig=/k", "--as=alice", "--namespace=net"]
    assert [call[:5] for call in cluster.calls] == [[*options, "get"], [*options, "exec"]]


@pytest.mark.parametrize(
    "line", ["rotate-key", "reset", "invite", "rmpeer n3", "rmpeer n3 --on all", "dns add printer 192.168.1.9"]
)
def test_a_change_needs_the_name_of_a_node(cluster, capsys, line):
    cluster.has(*NODES)
    (cluster.folder / "calls").touch()
    assert cluster.run(line) == 2
    assert "--on" in capsys.readouterr().err
    assert cluster.entered == set()


@pytest.mark.parametrize(
    ("listed", "sentence"),
    [(None, "does not list"), ("<html>", "does not list"), ('{"items": []}', "no agent of weavemesh runs")],
    ids=["refused", "no-json", "empty"],
)
def test_a_wrong_namespace_is_named(cluster, capsys, listed, sentence):
    if listed:
        (cluster.folder / "pods.json").write_text(listed)
    assert cluster.run("status -n shop") == 1
    printed = " ".join(capsys.readouterr().err.split())
    assert all(text in printed for text in (sentence, "namespace shop", "namespace of the agents", "shop/NAME"))


@pytest.mark.parametrize("command", ["status", "ui", "policy list"])
def test_no_help_advises_what_the_plugin_does_by_default(command, capsys):
    assert kubectl.main([*command.split(), "--help"]) == 0
    text = " ".join(capsys.readouterr().out.split())
    assert f"Example: kubectl weavemesh {command}" in text and not re.search(r"--on all|commas, or all", text)


def test_the_plugins_own_hints_name_commands_as_the_user_types_them(cluster, capsys):
    cluster.has(pod("down-a", "n1"), pod("b", "n2"))
    cluster.run("status")
    assert "Help: kubectl weavemesh help no-access" in capsys.readouterr().out
    cluster.run("ps nothing --on n2")
    assert "`kubectl weavemesh ps --all`" in capsys.readouterr().err
    cluster.run("help problems")
    printed = " ".join(capsys.readouterr().out.split())
    assert "`kubectl weavemesh help CODE`" in printed
    assert "`weavemesh up`" in printed, "the plugin lacks this command"
    main.main(["help", "problems"])
    assert "`weavemesh help CODE`" in capsys.readouterr().out


def test_a_node_that_was_just_deleted_is_not_blamed_on_its_kubelet(cluster, capsys):
    cluster.has(pod("a", "n1"), pod("orphan-of-n2", "n2"))
    assert cluster.run("status") == 1
    printed = " ".join(capsys.readouterr().out.split())
    assert "was just deleted; wait a minute" in printed and "kubelet" not in printed


@pytest.mark.parametrize("prefix", [[], ["help"]])
@pytest.mark.parametrize("command", HOST_COMMANDS)
def test_each_command_that_the_plugin_lacks_says_what_to_do_instead(capsys, prefix, command):
    assert kubectl.main([*prefix, command, "n3", "--yes"][: 2 if prefix else 3]) == 2
    printed = " ".join(capsys.readouterr().err.split())
    assert printed.startswith(f"weavemesh: the plugin has no command `{command}`; ")
    assert ("exec POD" in printed) == (command in ("expose", "hide"))


def test_nodes_are_reset_only_if_all_of_them_answer(cluster, capsys):
    cluster.has(pod("a", "n1"), pod("b", "n2"), pod("down-c", "n3"))
    assert cluster.run("reset --on all") == 1
    assert "no node was reset" in " ".join(capsys.readouterr().err.split()) and cluster.agent.resets == 0
    assert cluster.run("reset --on n1,n2") == 0
    assert cluster.agent.resets == 2


def test_the_help_for_a_problem_has_the_remedy_for_nodes(capsys):
    assert kubectl.main(["help", "other-mesh"]) == 0
    assert "WEAVEMESH_OBSERVER=yes" in capsys.readouterr().out
    assert main.main(["help", "other-mesh"]) == 0
    assert "WEAVEMESH_OBSERVER" not in capsys.readouterr().out
