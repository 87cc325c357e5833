"""Sorts the problems of a status report by severity. The agent does this last."""

from msgspec.structs import replace

from weavemesh.base.problem import by_severity
from weavemesh.operations.status.report import StatusReport


def sorted_report(report: StatusReport) -> StatusReport:
    """Return a copy of the report with both lists of problems sorted."""
    is_starting = not report.agent.ready
    return replace(
        report,
        problems=by_severity(report.problems, is_starting=is_starting),
        own_problems=by_severity(report.own_problems, is_starting=is_starting),
    )
