"""The manifest for going back removes, with the code of an earlier release, what that release does not know."""

import sys

import pytest
import yaml

from tests.toolkit.lab import PROJECT

pytestmark = [pytest.mark.root, pytest.mark.slow]


@pytest.mark.parametrize(("old_source", "has_multicast"), [("0.1.0", False), ("0.2.0", True)], indirect=["old_source"])
def test_only_what_the_release_does_not_know_is_removed(lab, old_source, has_multicast):
    manifest = yaml.safe_load((PROJECT / "deploy/kubernetes/after-downgrade.yaml").read_text())
    _, *arguments = manifest["spec"]["template"]["spec"]["initContainers"][0]["command"]
    node = lab.machine("node")
    node.nft("; ".join(f"add table inet weavemesh-{name}" for name in ("pods", "services", "kubelets", "guard")))
    node.ip("link", "add", "wmcast", "type", "bridge")
    # A pod can be started again, so the second run must succeed, too.
    for _ in range(2):
        node.run(sys.executable, *arguments, env={"PYTHONPATH": str(old_source)})
        assert node.nft("list tables").splitlines() == ["table inet weavemesh-pods"]
        assert ("wmcast" in node.ip("link")) == has_multicast
