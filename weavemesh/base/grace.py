"""Applies the grace periods that problem codes declare.

Some conditions are normal for a while, such as an unconfirmed node while it joins. The status cannot time them itself:
it runs only now and then, so a first request would hide a fault that began long ago. The detector therefore says how
long a condition has lasted, and this module decides whether it is a problem yet.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Generic, TypeAlias, TypeVar

from msgspec import Struct

from weavemesh.base.problem import Code, Problem

T = TypeVar("T")


class Condition(Struct, Generic[T], frozen=True, kw_only=True):
    """Something that is wrong with some objects, such as hosts or pods, and that has a grace period."""

    code: Code
    durations_s: Mapping[T, float]
    """How long the condition has lasted for each object."""
    describe: Callable[[list[T]], Problem]
    """Returns the problem for the objects whose grace period is over. It is called with at least one."""


Finding: TypeAlias = Problem | Condition[Any]
"""What a detector returns. A `Problem` is reported at once."""


def lasting(problem: Problem, *, code: Code, duration_s: float) -> Condition[Problem]:
    """Return a condition with a single object, which becomes `problem` after the grace period of `code`."""
    return Condition(code=code, durations_s={problem: duration_s}, describe=lambda _: problem)


def overdue(code: Code, durations_s: Mapping[T, float]) -> list[T]:
    """Return the objects for which the grace period of `code` is over."""
    return [affected for affected, duration_s in durations_s.items() if duration_s >= code.grace_s]


def problem_after_grace(finding: Finding | None) -> Problem | None:
    """Return the problem to report for this finding, or None if there is none yet."""
    if not isinstance(finding, Condition):
        return finding
    affected = overdue(finding.code, finding.durations_s)
    return finding.describe(affected) if affected else None


def problems_after_grace(findings: Iterable[Finding]) -> list[Problem]:
    """Return the problems to report for these findings, in the same order."""
    return [problem for problem in map(problem_after_grace, findings) if problem is not None]
