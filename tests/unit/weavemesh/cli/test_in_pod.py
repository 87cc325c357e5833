"""In the agent's pod, a command either works or names the alternative, and remedies are adapted to Kubernetes."""

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh.local_api import while_serving
from tests.unit.weavemesh.operations.status.reports import report_of
from tests.unit.weavemesh.sample import SampleAgent, failing_router
from weavemesh.base import node_remedies
from weavemesh.base.errors import UserError
from weavemesh.base.state_directory import StateDirectory
from weavemesh.cli.main import main
from weavemesh.mesh.control import codes
from weavemesh.operations.status.codes import UDP_BLOCKED


@pytest.fixture(autouse=True)
def _in_pod(monkeypatch):
    monkeypatch.setenv("WEAVEMESH_NODE_NAME", "n1")


@pytest.mark.parametrize(
    ("module", "step", "line"),
    [
        ("down", "removal", "down"),
        ("down", "removal", "down --leave"),
        ("uninstall", "removal", "uninstall"),
        ("secret", "accepted_secrets", "secret --write --force"),
        ("up", "preparation", "up --init"),
    ],
)
def test_a_command_for_plain_hosts_is_refused_before_its_first_step(tmp_path, capsys, monkeypatch, module, step, line):
    monkeypatch.setattr(f"weavemesh.cli.{module}.{step}", None)
    assert main([*line.split(), "--run-dir", str(tmp_path)]) == 1
    assert "is not available in the agent's pod; on Kubernetes, " in " ".join(capsys.readouterr().err.split())


def test_reset_leaves_the_work_to_the_agent(tmp_path, monkeypatch):
    monkeypatch.setattr("weavemesh.cli.reset.removal", None)
    agent = SampleAgent()
    assert while_serving(tmp_path, agent, lambda: main(["reset", "--run-dir", str(tmp_path)])) == 0
    assert agent.resets == 1


def test_an_option_is_explained_as_a_variable_once():
    problem = UDP_BLOCKED("UDP is blocked", remedy="use --expect-tcp")
    assert problem.remedy == (
        "use --expect-tcp; on Kubernetes, --expect-tcp is WEAVEMESH_EXPECT_TCP in the DaemonSet "
        "(Helm: options.expect-tcp)"
    )
    assert UserError("it failed", remedy=problem.remedy).remedy == problem.remedy


def test_an_option_of_another_command_gets_no_note():
    remedy = "run `firewall-cmd --port 1`, or `weavemesh rotate-key --force`"
    assert UserError("it failed", remedy=remedy).remedy == remedy


def test_an_agent_that_cannot_start_advises_no_command_in_its_pod():
    error = UserError("the ring has another range", remedy="run `weavemesh reset`", code=codes.OTHER_RANGE)
    assert "/var/lib/weavemesh/reset-requested" in error.remedy and "`weavemesh reset`" not in error.remedy


def test_a_second_agent_is_stopped_on_the_node_itself(tmp_path):
    with StateDirectory.open(tmp_path), pytest.raises(UserError, match="systemctl disable --now weavemesh"):
        StateDirectory.open(tmp_path)


def test_a_node_is_not_told_to_forget_a_target():
    report = report_of(router=failing_router())
    target = replace(report.router.targets[-1], peer=None, state="retrying", problem=None)
    (problem,) = report_of(router=replace(report.router, targets=(target,))).problems
    assert problem.remedy == f"check that weavemesh runs there and the port is open; {node_remedies.TARGETS}"
