"""Runs the steps of one history, and checks the laws during and after each."""

import time
from contextlib import contextmanager
from random import Random

from tests.histories import leases, other_programs, restarts  # noqa: F401
from tests.histories.laws import Laws
from tests.histories.steps import STEPS
from tests.histories.traffic import Traffic
from tests.histories.world import World
from tests.toolkit.agent import logged_internal_errors

SETTLE_S = 120
"""The laws must hold within this time after a step."""


class History:
    """The seed decides the random steps, and the probes about which `why` is asked."""

    def __init__(self, world, traffic, *, seed, settle_s):
        self.world, self.model, self.seed, self.steps = world, world.model, seed, []
        self.traffic = traffic
        self.laws = Laws(world, traffic, Random(seed))
        self._random, self._settle_s = Random(seed), settle_s

    @staticmethod
    def random_for(variant):
        return Random(int(variant))

    def choose(self):
        """Return a random step that is possible now."""
        for name, host in self.model.hosts.items():
            host.files = self.world.state_files(name)
        possible = {name: list(choices(self.model)) for name, (_, choices, _) in STEPS.items()}
        names = [name for name, choices in possible.items() if choices]
        (name,) = self._random.choices(names, [STEPS[name][2] for name in names])
        arguments = self._random.choice(possible[name])
        return " ".join(map(str, (name, *(arguments if isinstance(arguments, tuple) else (arguments,)))))

    def perform(self, text):
        """Perform a step, and check the laws. Return how many seconds that took."""
        began, (name, *arguments) = time.monotonic(), text.split()
        self.steps.append(text)
        STEPS[name][0](self, *arguments)
        self.check()
        return time.monotonic() - began

    @contextmanager
    def watching(self, host, *, burst=None):
        """Send densely what must not pass this host or leave it unencrypted, during the block and a moment longer."""
        self.laws.note_promises()
        with self.traffic.sending_densely(self.laws.at_risk_on(host), burst=burst):
            yield

    def check(self):
        violations = self.laws.wait(self._settle_s)
        violations += [line for machine in self.world.machines.values() for line in logged_internal_errors(machine)]
        assert not violations, "\n".join(violations)


@contextmanager
def history_in(lab, *, seed, settle_s=SETTLE_S):
    """Start a world. Any failure in the block names the command that repeats it."""
    with World(lab) as world, Traffic(world.switch) as traffic:
        history = History(world, traffic, seed=seed, settle_s=settle_s)
        try:
            history.check()
            yield history
        except Exception as error:
            error.add_note(f"to repeat it: make test-histories SEED={seed} STEPS='{'; '.join(history.steps)}'")
            raise


def check_fixed(lab, steps, *, has_problems=True):
    """Run steps that semicolons or line breaks separate, and assert that the laws were not empty.

    `has_problems` says whether a step breaks something that `status` must report.
    """
    with history_in(lab, seed=1) as history:
        for text in steps.replace("\n", ";").split(";"):
            history.perform(text.strip())
    counts = history.laws.counts
    assert counts["blocked"] and counts["forbidden"] and counts["explained"] > counts["unknown"], counts
    assert counts["reports"] or not has_problems, counts
