"""The policy for Kubernetes 1.30 and newer, its expressions evaluated: an agent changes only its own node."""

from pathlib import Path

import pytest
import yaml

cel = pytest.importorskip("cel_expr_python.cel", reason="the evaluator is not installed: make test-helm installs it")

SPEC = next(
    yaml.safe_load_all(
        (Path(__file__).resolve().parents[2] / "deploy" / "kubernetes" / "own-node.yaml").read_text(encoding="utf-8")
    )
)["spec"]
AGENT = "system:serviceaccount:weavemesh:weavemesh"
CLAIM = "authentication.kubernetes.io/node-name"
LABELS = {"kubernetes.io/hostname": "n1"}


def value(expression, request):
    """What the API server would come to."""
    environment = cel.NewEnv(variables=dict.fromkeys(("request", "object", "oldObject"), cel.Type.DYN))
    return environment.compile(expression).eval(data=request).value()


def admits(*, user=AGENT, token, before=LABELS, after=LABELS):
    """Whether a change of the node n1 is admitted."""
    info = {"username": user} | ({} if token is None else {"extra": token})
    request = {
        "request": {"name": "n1", "resource": {"resource": "nodes"}, "userInfo": info},
        "object": {"metadata": {"name": "n1"} | ({"labels": after} if after else {})},
        "oldObject": {"metadata": {"name": "n1"} | ({"labels": before} if before else {})},
    }
    return is_admitted(request)


def is_admitted(request):
    if not all(value(one["expression"], request) for one in SPEC["matchConditions"]):
        return True  # the policy is not about this user
    return all(value(one["expression"], request) is True for one in SPEC["validations"])


def test_an_agent_changes_its_own_node_only():
    assert admits(token={CLAIM: ["n1"]})
    assert not admits(token={CLAIM: ["n2"]})


@pytest.mark.parametrize("token", [None, {}, {CLAIM: []}, {CLAIM: ["n2", "n1"]}, {"node-name": ["n1"]}])
def test_a_token_that_does_not_name_the_node_changes_none(token):
    assert not admits(token=token)


def test_an_agent_changes_no_other_label_of_its_own_node():
    token = {CLAIM: ["n1"]}
    assert not admits(token=token, after={**LABELS, "node-restriction.kubernetes.io/trusted": "yes"})
    assert not admits(token=token, after=None)
    assert not admits(token=token, before=None)
    assert admits(token=token, before=None, after=None)


@pytest.mark.parametrize("labels", [LABELS, {}])
def test_an_agent_sets_and_removes_the_label_for_kernel_wireguard(labels):
    token, labelled = {CLAIM: ["n1"]}, {**labels, "weavemesh.io/kernel-wireguard": "true"}
    assert admits(token=token, before=labels, after=labelled)
    assert admits(token=token, before=labelled, after=labels)
    assert not admits(token=token, before=labels, after={**labelled, "kubernetes.io/hostname": "n2"})
    assert not admits(token={CLAIM: ["n2"]}, before=labels, after=labelled)


def test_others_are_left_alone():
    assert admits(user="system:node:n2", token=None, after={"any": "label"})
    assert admits(user="system:serviceaccount:default:weavemesh", token=None)


@pytest.mark.parametrize(
    ("kind", "namespace", "name", "expected"),
    [
        ("Node", "default", "n1", True),
        ("Node", "default", "n2", False),
        ("Pod", "weavemesh", "agent-1", True),
        ("Pod", "weavemesh", "agent-2", False),
        ("Pod", "shop", "agent-1", False),
        ("Service", "weavemesh", "agent-1", False),
    ],
)
def test_an_agent_creates_events_only_about_its_own_node_and_pod(kind, namespace, name, expected):
    info = {"username": AGENT, "extra": {CLAIM: ["n1"], "authentication.kubernetes.io/pod-name": ["agent-1"]}}
    request = {"namespace": namespace, "resource": {"resource": "events"}, "userInfo": info}
    event = {"metadata": {}, "involvedObject": {"kind": kind, "name": name}}
    assert is_admitted({"request": request, "object": event, "oldObject": None}) is expected
