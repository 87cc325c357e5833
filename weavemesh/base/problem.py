"""Represents user-facing problems as data, so that one component can detect a problem and another can print it.

Each package declares its problem codes in its `codes` module, where `weavemesh help CODE` finds them. A detector only
says what is wrong. The code's declaration decides whether and where the problem is listed: `base/grace.py` applies its
grace period, `without_consequences` its causes, and `by_severity` its severity.
"""

from collections.abc import Callable, Iterable, Mapping
from functools import cache
from operator import attrgetter
from typing import Final, Literal, TypeVar

from msgspec import Struct

from weavemesh.base.declarations import declared
from weavemesh.base.own_pod import is_in_pod, with_node_note

Severity = Literal["open", "fatal", "overload", "fault", "warning"]

SEVERITIES: Final[Mapping[Severity, str]] = {
    "open": "Access is or may be wider than you intend: policies do not apply or are outdated, packets leave "
    "unencrypted, a replaced secret still works, or a port or a key is exposed.",
    "fatal": "This host is excluded from the mesh.",
    "overload": "A host or container exceeds a limit, which may cause any fault.",
    "fault": "Something does not work or does not take effect, or a command is refused.",
    "warning": "The mesh works, but is slow, incomplete or at risk.",
}
"""The meaning of each severity, in the order in which problems are listed."""
_ORDER_WHILE_STARTING: Final = ("open", "fatal", "fault", "overload", "warning")
"""A fault that keeps the agent from starting matters more than an overload."""

T = TypeVar("T")


class Problem(Struct, frozen=True, kw_only=True):
    """A problem and its remedy. Programs should match on `code` and `subject`, never on the wording."""

    code: str
    """The kind of problem. `weavemesh help CODE` explains it."""
    subject: str = ""
    """The affected object if there can be several, such as an interface, a setting, a file or a pod."""
    sentence: str
    """Description of the problem, without a final full stop."""
    remedy: str
    """How to fix the problem, without a final full stop. Empty only if no action is needed."""
    peers: tuple[str, ...] = ()
    """Names of the peers that the problem concerns."""
    follows: tuple[str, ...] = ()
    """The codes of possible causes, which hide this problem while they are reported."""

    @property
    def severity(self) -> Severity:
        return severity_of(self.code)

    def __str__(self) -> str:
        return f"{self.sentence}; {self.remedy}" if self.remedy else self.sentence


class Code(Struct, frozen=True, kw_only=True):
    """A kind of problem, with the texts for `weavemesh help CODE`. Calling it creates a `Problem` of this kind."""

    name: str
    """The code as hyphenated lower-case words. It must never change, because users' alerts depend on it."""
    severity: Severity
    """The severity of the worst case that this code reports."""
    meaning: str
    cause: str
    """Instructions for finding the cause of the problem."""
    remedy: str
    follows: tuple["Code", ...] = ()
    """The problems that can cause this one, and that hide it."""
    grace_s: float = 0.0
    """How long the condition is normal, for example during a start. Its detector returns a `Condition`."""
    node_remedy: str = ""
    """Replaces the remedy on a Kubernetes node."""
    node_note: str = ""
    """Is appended to the remedy on a node. The remedy stays, because the host to be fixed may be a plain host."""
    node_help: str = ""
    """Replaces the remedy on a node, but only in `weavemesh help`, because each detector has a more specific one."""

    def __call__(self, sentence: str, *, remedy: str, subject: str = "", peers: Iterable[str] = ()) -> Problem:
        if is_in_pod():
            remedy = self.node_remedy or with_node_note(remedy, self.node_note)
        follows = tuple(code.name for code in self.follows)
        return Problem(
            code=self.name, subject=subject, sentence=sentence, remedy=remedy, peers=tuple(peers), follows=follows
        )


@cache
def all_codes() -> tuple[Code, ...]:
    """Return the problem codes of all packages, sorted by name. The first call imports their `codes` modules."""
    return tuple(sorted(declared(Code, module="codes"), key=lambda code: code.name))


def severity_of(name: str) -> Severity:
    """Return the severity of the code with this name.

    An unknown code counts as a fault. A later release may have new codes.
    """
    return next((code.severity for code in all_codes() if code.name == name), "fault")


def by_severity(
    problems: Iterable[T], *, code_of: Callable[[T], str] = attrgetter("code"), is_starting: bool = False
) -> tuple[T, ...]:
    """Return the problems in the order in which users see them. Those of equal severity keep their order.

    Call this after all problems have been collected, and before the list is cut. `code_of` is needed for items that
    have no attribute `code`. `is_starting` says that the problems are those of an agent that is not ready.
    """
    unsorted = tuple(problems)
    # A command that has nothing to sort does not wait for the import of all codes.
    if len(unsorted) < 2:
        return unsorted
    order = _ORDER_WHILE_STARTING if is_starting else tuple(SEVERITIES)
    return tuple(sorted(unsorted, key=lambda problem: order.index(severity_of(code_of(problem)))))


def without_consequences(problems: Iterable[Problem], *, of: Iterable[Problem] = ()) -> tuple[Problem, ...]:
    """Return the problems without duplicates, and without those that are caused by another one in the list or in `of`.

    If a cause and its consequence each name an affected object (`subject`), such as a file or a pod, the consequence is
    removed only if both name the same object.
    """
    distinct = dict.fromkeys(problems)
    subjects: dict[str, set[str]] = {}
    for problem in (*distinct, *of):
        subjects.setdefault(problem.code, set()).add(problem.subject)

    def is_hidden(problem: Problem) -> bool:
        causes = (subject for code in problem.follows for subject in subjects.get(code, ()))
        return any(not subject or problem.subject in ("", subject) for subject in causes)

    return tuple(problem for problem in distinct if not is_hidden(problem))
