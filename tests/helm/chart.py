"""Renders the chart with Helm's own code. A test module that imports this one is skipped without that code."""

from pathlib import Path

import pytest
import yaml

helm = pytest.importorskip("helm_python.chart", reason="Helm's code is not installed: make test-helm installs it")

KUBERNETES = Path(__file__).resolve().parents[2] / "deploy" / "kubernetes"
CHART = KUBERNETES / "chart" / "weavemesh"


def files(values, folder=CHART):
    with helm.Chart.load(folder) as chart:
        return {Path(name).name: text for name, text in chart.render(values=values, name="weavemesh").items()}


def rendered(folder=CHART, /, **values):
    texts = [text for name, text in files(values, folder).items() if name.endswith(".yaml")]
    return in_order(one for text in texts for one in yaml.safe_load_all(text) if one)


def variables(**values):
    """Return the variables that these values add to the agent's container."""
    added = [entry for entry in agent(rendered(**values))["env"] if entry not in agent(plain())["env"]]
    assert len({entry["name"] for entry in added}) == len(added)
    return {entry["name"].removeprefix("WEAVEMESH_"): entry["value"] for entry in added}


def in_order(objects):
    return sorted(objects, key=lambda one: (one["kind"], one["metadata"]["name"]))


def plain():
    return in_order(yaml.safe_load_all((KUBERNETES / "weavemesh.yaml").read_text()))


def agent(objects):
    (found,) = [one for one in objects if (one["kind"], one["metadata"]["name"]) == ("DaemonSet", "weavemesh")]
    return found["spec"]["template"]["spec"]["containers"][0]
