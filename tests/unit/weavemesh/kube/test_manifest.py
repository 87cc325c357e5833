"""Tests that rendering the manifest substitutes the given values and changes nothing else."""

from pathlib import Path

import pytest
import yaml

from weavemesh.kube.manifest import render

PLAIN = (Path(__file__).resolve().parents[4] / "deploy" / "kubernetes" / "weavemesh.yaml").read_text()


def variables_of(text):
    """Return the environment variables of the agent's container that have a literal value."""
    (agent,) = [
        one for one in yaml.safe_load_all(text) if one["kind"] == "DaemonSet" and one["metadata"]["name"] == "weavemesh"
    ]
    entries = agent["spec"]["template"]["spec"]["containers"][0]["env"]
    assert len({entry["name"] for entry in entries}) == len(entries)
    return {entry["name"]: entry["value"] for entry in entries if "value" in entry}


def test_without_values_the_manifest_is_unchanged():
    assert render(PLAIN) == PLAIN


def test_options_are_added_to_the_variables():
    before = variables_of(PLAIN)
    after = variables_of(render(PLAIN, variables={"WEAVEMESH_MTU": "1400", "WEAVEMESH_IPALLOC_RANGE": "10.64.0.0/12"}))
    assert after == before | {"WEAVEMESH_MTU": "1400", "WEAVEMESH_IPALLOC_RANGE": "10.64.0.0/12"}


def test_an_existing_variable_is_replaced():
    after = variables_of(render(PLAIN, variables={"WEAVEMESH_METRICS_ADDR": "none"}))
    assert after == variables_of(PLAIN) | {"WEAVEMESH_METRICS_ADDR": "none"}


def test_the_namespace_is_changed_in_every_object():
    plain, other = list(yaml.safe_load_all(PLAIN)), list(yaml.safe_load_all(render(PLAIN, namespace="net")))
    for before, after in zip(plain, other, strict=True):
        if before["kind"] == "Namespace":
            before["metadata"]["name"] = "net"
        if "namespace" in before["metadata"]:
            before["metadata"]["namespace"] = "net"
        for subject in before.get("subjects", ()):
            subject["namespace"] = "net"
        assert after == before


def test_the_image_is_changed_in_all_containers():
    images = [
        container["image"]
        for one in yaml.safe_load_all(render(PLAIN, image="registry.example:5000/weavemesh@sha256:0123"))
        if one["kind"] == "DaemonSet"
        for container in one["spec"]["template"]["spec"]["containers"]
    ]
    assert images == ["registry.example:5000/weavemesh@sha256:0123"] * 2


@pytest.mark.parametrize("secret", ["wm1-abc", '"quoted" \\ and: {odd} # characters é'])
def test_the_secret_object_follows_its_namespace(secret):
    objects = list(yaml.safe_load_all(render(PLAIN, namespace="net", secret=secret)))
    assert [one["kind"] for one in objects[:2]] == ["Namespace", "Secret"]
    assert objects[1]["metadata"]["namespace"] == "net"
    assert objects[1]["stringData"] == {"secret": secret}
    assert len(objects) == len(list(yaml.safe_load_all(PLAIN))) + 1


def test_tools_that_prune_are_told_to_keep_the_secret():
    _, secret, *_ = yaml.safe_load_all(render(PLAIN, secret="s"))
    assert secret["metadata"]["labels"]["objectset.rio.cattle.io/prune"] == "false"
    assert secret["metadata"]["annotations"] == {
        "argocd.argoproj.io/sync-options": "Prune=false,Delete=false",
        "kustomize.toolkit.fluxcd.io/prune": "disabled",
    }


def test_the_comments_stay():
    changed = render(PLAIN, namespace="net", image="x", variables={"WEAVEMESH_MTU": "1400"}, secret="s")
    objects = PLAIN.partition("---\n")[2]
    comments = [line for line in objects.splitlines() if line.strip().startswith("#")]
    assert [line for line in comments if line not in changed] == []
