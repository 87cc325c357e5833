"""Logs the problems that begin and end, but not those that pass at once."""

from collections.abc import Iterable
from logging import INFO, WARNING
from typing import Final

from weavemesh.base.logs import Event, log
from weavemesh.base.problem import Problem

LASTS_S: Final = 30.0
"""A problem is logged when all reports have had it for so long, and its end when none has. Hosts that start or restart
are connected sooner."""


class ProblemLog:
    """Knows a problem by its code and subject, because its sentence may change with time."""

    def __init__(self) -> None:
        self._logged: set[tuple[str, str]] = set()
        self._differs_since: dict[tuple[str, str], float] = {}
        """Since when the reports say something else than the log."""

    def update(self, problems: Iterable[Problem], now: float) -> None:
        """Note the problems of a new report."""
        present = {(problem.code, problem.subject): problem for problem in problems}
        differing = sorted(present.keys() ^ self._logged)
        self._differs_since = {key: self._differs_since.get(key, now) for key in differing}
        for key in differing:
            if now - self._differs_since[key] < LASTS_S:
                continue
            del self._differs_since[key]
            self._logged ^= {key}
            code, subject = key
            if key in present:
                log(WARNING, Event.PROBLEM, code=code, subject=subject or None, reason=present[key])
            else:
                log(INFO, Event.PROBLEM_ENDED, code=code, subject=subject or None)
