"""The chart refuses the options that a node cannot take, and warns of those that have no effect."""

import pytest

from tests.helm.chart import agent, files, plain, rendered
from weavemesh.config import node_options
from weavemesh.config.options import variable

REFUSED = [
    *((name, "yes", reason) for name, reason in node_options.REFUSED.items()),
    ("invitation", "wmi1-hunter2", "set `join`"),
    ("state_dir", "/var/lib/weavemesh-hunter2", "state in /var/lib/weavemesh; remove it"),
    ("run_dir", "/tmp", "CNI plugin"),
    ("proc_sys", "/proc/sys", "/host/proc/sys"),
    ("node_name", "n1", "its own node"),
    ("pod_namespace", "kube-system", "set `namespace`"),
    ("report_fd", 3, "only `weavemesh up`"),
    ("datapath", "fastdp", "use one of auto, kernel, userspace, held"),
    ("policy", False, "use one of enforce, observe"),
    ("log_level", "DEBUG", "use one of debug"),
    ("metrics_addr", 6782, "like 0.0.0.0:6782"),
]


@pytest.mark.parametrize(("name", "value", "reason"), REFUSED)
def test_an_option_is_refused_with_its_reason_also_as_an_extra_variable(name, value, reason):
    sources = {
        f"options.{name.replace('_', '-')}": {"options": {name.upper(): value}},
        f"{variable(name)} in extraEnv": {"extraEnv": [{"name": variable(name), "value": value}]},
    }
    for source, values in sources.items():
        with pytest.raises(Exception, match=f"{source} is refused: .*{reason}") as refusal:
            rendered(**values)
        assert "hunter2" not in str(refusal.value)


@pytest.mark.parametrize("joining", [{"join": "n1"}, {"options": {"initial-peers": 3, "observer": True}}])
def test_a_joining_cluster_cannot_have_initial_peers(joining):
    with pytest.raises(Exception, match="never creates one"):
        rendered(**{"options": {"initial-peers": 3}} | joining)


@pytest.mark.parametrize(
    ("name", "warning"),
    [*((name, "has no effect") for name in node_options.IGNORED), ("ssh", "has no effect"), ("secret", "is visible")],
)
def test_the_notes_warn_of_an_option_that_released_agents_start_with(name, warning):
    assert "Warning" not in files({})["NOTES.txt"]
    notes = files({"options": {name: 217}})["NOTES.txt"]
    assert f"Warning: the option {name.replace('_', '-')} {warning}" in notes
    assert "217" not in notes


def test_an_option_that_is_null_leaves_the_fixed_variable():
    assert rendered(options=dict.fromkeys(("datapath", "metrics-addr", "node-name", "mtu"))) == plain()


def test_a_value_may_refer_to_another_variable():
    entry = {"name": "WEAVEMESH_DATAPATH", "value": "$(MINE)"}
    assert entry in agent(rendered(extraEnv=[{"name": "MINE", "value": "kernel"}, entry]))["env"]


@pytest.mark.parametrize(
    "values", [{"options": {"interface": "wm1"}}, {"extraEnv": [{"name": "WEAVEMESH_INTERFACE", "value": "wm1"}]}]
)
def test_wireguard_go_creates_the_interface_that_the_agent_waits_for(values):
    (holder,) = [item for item in rendered(**values) if item["metadata"]["name"] == "weavemesh-wireguard"]
    assert holder["spec"]["template"]["spec"]["containers"][0]["args"] == ["--interface", "wm1"]
