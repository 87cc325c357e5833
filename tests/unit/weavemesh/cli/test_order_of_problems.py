"""Tests that every output lists open access first."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.cli.commands import run
from weavemesh.access.admin.codes import ADMIN_KEY_MISSING
from weavemesh.api.requests import Readiness
from weavemesh.base.codes import DISK_FULL
from weavemesh.base.errors import UserError
from weavemesh.cli.starting import outcome
from weavemesh.containers.multicast.requests import GROUPS, Dropped, Groups
from weavemesh.operations.check import diagnose as check
from weavemesh.operations.flows.requests import Flows
from weavemesh.operations.status import mesh_text
from weavemesh.operations.status.codes import NO_TUNNEL, UDP_BLOCKED
from weavemesh.operations.status.diagnose import with_findings
from weavemesh.operations.ui import view
from weavemesh.operations.ui.answers import Answers, HostAnswer, MeshAnswer
from weavemesh.policy.requests import APPLY, Applied

OPEN = ADMIN_KEY_MISSING("access-is-open", remedy="close it", peers=[sample.B])
WARNING = UDP_BLOCKED("packets-are-slow", remedy="open it", peers=[sample.B])
UNSORTED = (WARNING, OPEN)


def report_with(*problems):
    return replace(sample.sound_report(), ok=False, problems=problems)


def faults(count):
    return [NO_TUNNEL(f"fault {number}", remedy="") for number in range(count)]


class UnsortedAgent(sample.SampleAgent):
    def answers(self):
        async def groups(_):
            dropped = Dropped(**dict.fromkeys(Dropped.__struct_fields__, 0))
            return Groups(groups=(), dropped=dropped, problems=UNSORTED)

        async def apply(_):
            return Applied(policies={}, problems=UNSORTED)

        return super().answers() | {GROUPS: groups, APPLY: apply}


@pytest.mark.parametrize("command", ["status multicast", "policy apply policy.yaml"])
def test_command(tmp_path, monkeypatch, capsys, command):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "policy.yaml").write_text("policies: {a: {for: any, in: none}}")
    run(tmp_path, UnsortedAgent(), *command.split())
    shown = "".join(capsys.readouterr())
    assert shown.index(OPEN.sentence) < shown.index(WARNING.sentence)


def test_up_sorts_its_own_problem_among_those_of_the_agent(monkeypatch, tmp_path):
    monkeypatch.setattr(outcome, "full_disk", lambda _: DISK_FULL("the disk is full", remedy=""))
    start = SimpleNamespace(state_dir=tmp_path, is_first=False, cli=Mock())
    start.cli.agent().ask.return_value = Readiness(ready=True, steps=(), known=0, failures=UNSORTED)
    assert list(outcome.ready(start, ["ready"]).notes) == [
        f"warning: {OPEN}",
        "the disk is full",
        f"warning: {WARNING}",
    ]


def test_the_agent_sorts_its_report():
    assert with_findings(report_with(WARNING), [OPEN], []).problems == (OPEN, WARNING)


def test_status_of_all_hosts_sorts_before_it_cuts():
    rows = [
        (f"a{fault.sentence}", mesh_text.HostRow.of(report_with(fault))) for fault in faults(mesh_text.PROBLEMS_MAX)
    ]
    rows.append(
        ("silent", mesh_text.HostRow.without_answer(UserError("no answer", remedy=""), peer=None, has_access=False))
    )
    rows.append(("unprotected", mesh_text.HostRow.of(report_with(*UNSORTED))))
    lines = mesh_text.mesh_status(rows, program="weavemesh").splitlines()
    sentences = [line.partition("Problem: ")[2] for line in lines if "Problem: " in line]
    assert sentences[:3] == [OPEN.sentence, "no answer", "fault 0"]
    assert WARNING.sentence not in sentences


def test_live_map_sorts_before_it_cuts():
    first = HostAnswer.from_report(report_with(WARNING), Flows(flows=()))
    second = replace(first, name="z", peer=sample.C, problems=(*faults(view.PROBLEMS_MAX), OPEN))
    page = view.view(Answers(MeshAnswer(sample.sound_report(), ()), (first, second), is_one=False))
    assert (page.problems[0].code, page.problems[-1].code) == (OPEN.code, WARNING.code)


def test_check_sorts_the_problems_of_all_its_lines():
    own, other, _ = sample.peers()
    (fault,) = faults(1)
    status = replace(report_with(*UNSORTED), own_problems=(fault,))
    local, remote = (check.PeerResult(peer=peer, failure="it has no test pod") for peer in (own, other))
    assert check.diagnose(local, [remote], [], status).problems == (OPEN, fault, WARNING)
