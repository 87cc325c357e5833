"""Decides whether a change by `weavemesh set` is accepted, and what the user learns of it. This module does no I/O."""

import re
from collections.abc import Collection, Mapping, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from weavemesh.base.pasted_secrets import redacted
from weavemesh.config.agent_config import changed_options
from weavemesh.config.options import Options, flag_of
from weavemesh.config.resolution import Resolved, Source, Sources, resolve
from weavemesh.config.start_checks import Obstacle

_STORED_ELSEWHERE: Final = {
    "admin": "a key that is already trusted stays until `weavemesh admin forget`",
    "route": "routes from an invitation or `route add` stay until `weavemesh route remove`",
}


class OptionChange(NamedTuple):
    """The options that one command stores, and the names of those that it removes."""

    wanted: Options
    unset: Collection[str] = ()

    @property
    def names(self) -> list[str]:
        return [*self.wanted.given(), *self.unset]

    @property
    def superseded(self) -> list[str]:
        """The options whose kept values end with this change. Kept targets would be added to those of the file."""
        return [*self.unset, *self.wanted.only(["targets"]).given()]

    def stored_after(self, before: Sources, *, file: Mapping[str, str]) -> Sources:
        """Return the stored sources after this change, which leaves the variables `file` in the options file."""
        return replace(before, file=file, last=before.last.without(self.superseded))

    def blocking_obstacles(
        self, *, before: Sequence[Obstacle], after: Sequence[Obstacle], wrong_values: Sequence[Obstacle]
    ) -> list[Obstacle]:
        """Return the obstacles to the next start for which this change is refused.

        Refusing every change that leaves an obstacle would be simplest. But a file with several wrong values could then
        never be repaired one value at a time. So a repair is accepted although other obstacles remain, and even if it
        uncovers one that the repaired value has hidden.

        `wrong_values` are the obstacles that other options have after the change, as opposed to unusable files. Those
        files are no reason to refuse, because the operator may provide them later.
        """
        own = [obstacle for obstacle in after if obstacle.option in self.names]
        if own:
            return own
        repaired = {obstacle.option for obstacle in before}.intersection(self.names)
        if repaired == set(self.names):
            return []
        known = {(obstacle.option, obstacle.reason) for obstacle in before}
        caused = [obstacle for obstacle in after if (obstacle.option, obstacle.reason) not in known]
        if caused or repaired:
            return caused
        return list(wrong_values)

    def notes(self, after: Resolved) -> list[str]:
        """Say where this change does less than the user may expect."""
        notes = [_STORED_ELSEWHERE[name] for name in self.unset if name in _STORED_ELSEWHERE]
        for name in self.names:
            source = after.source(name)
            if source in (Source.VARIABLE, Source.SERVICE):
                notes.append(f"the {source} still sets {flag_of(name)}; remove it there")
        return notes

    def summary(self, *, file_before: Mapping[str, str], file_name: str) -> list[str]:
        """Say what was stored and removed, and which values were replaced."""
        stored = resolve(Sources(file=file_before)).settings
        sentences = []
        for name, value in self.wanted.given().items():
            sentence = f"stored {flag_of(name)} in {file_name}"
            if name in stored and stored[name].value != value:
                sentence += f", instead of {shown(name, stored[name].text)}"
            sentences.append(sentence)
        return sentences + [f"removed {flag_of(name)}" for name in self.unset]

    def needs_restart(self, *, running: Options, upcoming: Options) -> bool:
        """Return whether the running agent differs from the next one in an option of this change."""
        return any(name in self.names for name in changed_options(running, wanted=upcoming))


def shown(name: str, text: str) -> str:
    """Hide a secret or a proxy password that was written in the wrong place. The agent would refuse it."""
    return redacted(re.sub(r":(?!//).*@", ":…@", text) if name == "proxy" else text)
