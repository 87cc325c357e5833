"""Represents user-facing problems as data, so that one component can detect a problem and another can print it.

Each package declares its problem codes in its `codes` module, where `weavemesh help CODE` finds them.
"""

from collections.abc import Iterable
from typing import Final, Literal

from msgspec import Struct

from weavemesh.base.own_pod import is_in_pod, with_node_note

UNKNOWN: Final = "unknown"
"""Placeholder code for problems reported by earlier releases, which send no code."""

Severity = Literal["fatal", "overload", "fault", "warning"]
"""A fatal problem excludes this host from the mesh. An overload may cause any fault, so the status lists it before
them. With a warning, packets still arrive, so it comes last.
"""
_SEVERITIES: Final[dict[str, Severity]] = {}


class Problem(Struct, frozen=True, kw_only=True):
    """A problem and its remedy. Programs should match on `code` and `subject`, never on the wording."""

    code: str = UNKNOWN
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
        return _SEVERITIES.get(self.code, "fault")

    def __str__(self) -> str:
        return f"{self.sentence}; {self.remedy}" if self.remedy else self.sentence


class Code(Struct, frozen=True, kw_only=True):
    """A kind of problem, with the texts for `weavemesh help CODE`. Calling it creates a `Problem` of this kind."""

    name: str
    """The code as hyphenated lower-case words. It must never change, because users' alerts depend on it."""
    meaning: str
    cause: str
    """Instructions for finding the cause of the problem."""
    remedy: str
    follows: tuple["Code", ...] = ()
    """The problems that can cause this one, and that hide it."""
    severity: Severity = "fault"
    grace_s: float = 0.0
    """How long the condition is normal, for example during a start. Its detector reports it only after that."""
    node_remedy: str = ""
    """Replaces the remedy on a Kubernetes node."""
    node_note: str = ""
    """Is appended to the remedy on a node. The remedy stays, because the host to be fixed may be a plain host."""

    def __post_init__(self) -> None:
        _SEVERITIES[self.name] = self.severity

    def __call__(self, sentence: str, *, remedy: str, subject: str = "", peers: Iterable[str] = ()) -> Problem:
        if is_in_pod():
            remedy = self.node_remedy or with_node_note(remedy, self.node_note)
        follows = tuple(code.name for code in self.follows)
        return Problem(
            code=self.name, subject=subject, sentence=sentence, remedy=remedy, peers=tuple(peers), follows=follows
        )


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
