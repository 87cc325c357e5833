"""Sorts the problems of a status report by severity.

The agent does this last. Commands repeat it, because agents up to 0.5.0 do not list open access first.
"""

from typing import Any

from msgspec.structs import replace

from weavemesh.base.problem import UNKNOWN, by_severity
from weavemesh.operations.status.report import StatusReport


def sorted_report(report: StatusReport) -> StatusReport:
    """Return a copy of the report with both lists of problems sorted."""
    is_starting = not report.agent.ready
    return replace(
        report,
        problems=by_severity(report.problems, is_starting=is_starting),
        own_problems=by_severity(report.own_problems, is_starting=is_starting),
    )


def sorted_fields(fields: dict[str, Any]) -> dict[str, Any]:
    """Do the same for a report that is passed on as JSON, with the fields that this release does not know.

    No type has validated these fields, so anything unexpected is left as it is.
    """
    agent = fields.get("agent")
    is_starting = isinstance(agent, dict) and not agent.get("ready")
    result = dict(fields)
    for name in ("problems", "own_problems"):
        if isinstance(fields.get(name), list):
            result[name] = list(by_severity(fields[name], code_of=_code_of, is_starting=is_starting))
    return result


def _code_of(problem: object) -> str:
    return str(problem.get("code", UNKNOWN)) if isinstance(problem, dict) else UNKNOWN
