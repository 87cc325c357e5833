"""The laws that hold at every moment of a step, from the settled mesh before it to the settled mesh after it.

5. What is forbidden both before and after the step never passes.
6. What is protected both before and after the step never crosses the wire unencrypted.

An end that the step adds or removes is held to the moments in which it exists.
"""

from copy import deepcopy


class Promises:
    """What the model forbids and protects at one moment."""

    def __init__(self, world, probes):
        self._model, self._ranges = deepcopy(world.model), world.ranges
        self.keys = {probe.key for probe in probes}
        self.forbidden = {probe.key: obstacle for probe in probes if (obstacle := self._model.prohibition(*probe))}

    def protects(self, packet):
        """Whether this packet should have been encrypted or dropped."""
        host = self._model.hosts.get(packet.machine)
        if host is None or (host.is_down and packet.is_own):
            return False
        # A known limit: only the guard's table stops a route that is pushed into the range while no agent runs.
        is_pushed = any(packet.destination in network for network in host.pushed.get("mesh", ()))
        if is_pushed and host.is_flushed and not host.is_running:
            return False
        is_for_mesh = any(packet.destination in network for network in self._ranges)
        return is_for_mesh or self._model.is_confidential(packet.machine, packet.destination, is_own=packet.is_own)

    def has_signed_names(self, name):
        return name in self._model.hosts and self._model.hosts[name].config.has_dns


def violations(seen, moments):
    """Yield what was `seen` during a step, although the promises of all its `moments` exclude it."""
    for probe in sorted(seen.arrived, key=str):
        obstacles = [promises.forbidden.get(probe.key) for promises in moments if probe.key in promises.keys]
        if obstacles and all(obstacles):
            yield f"law 5: during the step, {probe} arrives, although {obstacles[-1].cause}"
    for packet in sorted(seen.plaintext, key=str):
        if all(promises.protects(packet) for promises in moments):
            yield f"law 6: during the step, {packet}"
    for name, host in sorted(seen.public_queries):
        if all(promises.has_signed_names(host) for promises in moments):
            yield f"law 6: during the step, {host} queries the public resolver for {name}"
