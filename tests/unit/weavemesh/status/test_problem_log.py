"""The log has the problems that last."""

import pytest

from weavemesh.base.logs import Event
from weavemesh.status import problem_log
from weavemesh.status.codes import PEER_UNREACHABLE


@pytest.mark.parametrize(
    ("reports", "events"),
    [
        ("xx....", []),
        ("x.x.x.x.x.x.", []),
        ("xxxx.x.xx.xxxx", [Event.PROBLEM]),
        ("xxxx....xxxx", [Event.PROBLEM, Event.PROBLEM_ENDED, Event.PROBLEM]),
    ],
)
def test_only_lasting_changes_are_logged(reports, events, monkeypatch):
    """A report with the problem is an x. Four in a row span LASTS_S."""
    logged = []
    monkeypatch.setattr(problem_log, "log", lambda _, event, **fields: logged.append((event, fields["code"])))
    log = problem_log.ProblemLog()
    for number, report in enumerate(reports):
        problems = [PEER_UNREACHABLE(f"last seen {number} s ago", remedy="")] if report == "x" else []
        log.update(problems, number * problem_log.LASTS_S / 3)
    assert logged == [(event, "peer-unreachable") for event in events]
