"""The laws that hold when the mesh has settled after a step.

1. A packet arrives exactly if the model says so. DNS responses follow the model, too.
2. `why` says the same, or says that it cannot know.
3. If something that the operator has configured does not work, `status` reports it on a host involved. It reports
   nothing while all is well. The steps that follow its remedies show that they help.
4. Nothing for the mesh or a routed network crosses the wire between the hosts unencrypted.

`transitions` has the laws that also hold during a step.
"""

import re
import socket
import time
from collections import Counter
from contextlib import suppress
from functools import partial

import dns.message

from tests.histories import transitions
from tests.histories.model import OFFICE_NAME, PORT, SIGNED_NAME, UNSPECIFIED, entrance_of
from weavemesh.base.errors import UserError
from weavemesh.operations.status.explain import why
from weavemesh.operations.status.requests import STATUS, StatusQuery
from weavemesh.operations.status.why import explain

ROUND_S = 4.0
QUESTIONS = 12
"""After each step, `why` is asked about this many probes whose outcome has changed, and as many others."""
VIOLATIONS_SHOWN = 6

_SAYS_NO = re.compile(r"is denied|do not arrive|(?<!WireGuard's packets )are dropped|are lost|works now")
_SAYS_UNKNOWN = re.compile(r"run the same command|follow the routes of|is skipped|is unknown, because|may drop")


class Laws:
    def __init__(self, world, traffic, random):
        self._world, self._model, self._traffic, self._random = world, world.model, traffic, random
        self._obstacles, self._moments, self._verdicts = {}, [], Counter()
        self.counts = Counter()
        """How much was checked, so that a test can show that the laws were not empty."""

    def wait(self, seconds):
        """Wait until all laws hold at once. Return the violations that remain after `seconds`."""
        self._model.settle()
        self.note_promises()
        before = self._obstacles
        self._obstacles = {probe: self._model.obstacle(*probe) for probe in self._traffic.probes}
        changed, sample = self._choose_questions(before)
        deadline = time.monotonic() + seconds
        while True:
            is_last = time.monotonic() > deadline
            violations = []
            # The packets come last as well, because an agent may need a moment to react wrongly.
            for law in (
                self._packets,
                self._names,
                self._signed_names,
                self._status,
                partial(self._why, changed, sample),
                self._packets,
            ):
                violations += law()
                if violations and not is_last:
                    break
            # Waiting cannot undo these. The first check has no step before it.
            if before and (passed := list(transitions.violations(self._traffic.during_step(), self._moments))):
                return _shortened(passed)
            if not violations or is_last:
                self.counts.update(self._verdicts, forbidden=len(self._moments[-1].forbidden))
                del self._moments[:-1]
                self._traffic.begin_step()
                return _shortened(violations)

    def note_promises(self):
        """Note a state that the step passes through. What that state allows may happen during the step."""
        self._traffic.follow(list(self._world.ends.values()), self._world.places)
        self._moments.append(transitions.Promises(self._world, self._traffic.probes))

    def at_risk_on(self, host):
        """Return the probes that this host must stop, and those for a routed network that it must encrypt."""
        return {
            probe
            for probe in self._traffic.probes
            if (host in (entrance_of(probe.client), probe.server.host) and probe.key in self._moments[-1].forbidden)
            or (host == probe.client.host and self._model.is_confidential(host, probe.address))
        }

    def query_signed_names(self, host):
        """Query the mesh file's names, so that the wire shows where the host forwards them."""
        for name in (SIGNED_NAME, OFFICE_NAME):
            self._world.places[host].call(partial(_resolve, "169.254.1.1", [name], seconds=0.1, domain=""))

    def _packets(self):
        expected = {probe for probe, obstacle in self._obstacles.items() if obstacle is None}
        result = self._traffic.send_round(expected, seconds=ROUND_S)
        self.counts.update(arrived=len(result.arrived), blocked=len(self._obstacles) - len(result.arrived))
        for probe, obstacle in self._obstacles.items():
            if obstacle is None and probe not in result.answered:
                yield f"law 1: {probe} {'gets no reply' if probe in result.arrived else 'does not arrive'}"
            elif obstacle not in (None, UNSPECIFIED) and probe in (
                result.answered if obstacle.stops_only_replies else result.arrived
            ):
                yield f"law 1: {probe} arrives, although {obstacle.cause}"
        yield from (f"law 4: {packet}" for packet in result.plaintext if self._moments[-1].protects(packet))

    def _names(self):
        if not self._model.is_whole:
            return
        ends = self._world.ends
        names = {"db": self._address_of(ends["db"]), "removed": None} | self._model.names
        for end in (end for end in ends.values() if end.label):
            server = str(ends[end.host].addresses[0]) if end.kind == "device" else "169.254.1.1"
            may_query = self._model.may_query(end)
            query = partial(_resolve, server, names, seconds=ROUND_S if may_query else 0.1)
            responses = self._world.places[end.name].call(query)
            if responses != (names if may_query else {}):
                yield f"law 1: {end.name} gets the DNS responses {responses}, but may_query is {may_query} for {names}"

    def _address_of(self, end):
        """Return the address to which the name of an end leads, if any."""
        return None if end is None or end.name in self._model.lost else str(end.addresses[0])

    def _to_office_dns(self, host):
        """Return the obstacle between a host and the office's DNS server."""
        printer = self._world.ends["printer"]
        return self._model.obstacle(self._world.ends[host], printer, printer.addresses[0], "udp")

    def _signed_names(self):
        if not (self._model.is_whole and self._model.mesh_file.has_dns):
            return
        ends = self._world.ends
        for end in (end for end in ends.values() if end.label and self._model.may_query(end)):
            server = str(ends[end.host].addresses[0]) if end.kind == "device" else "169.254.1.1"
            obstacle = self._to_office_dns(end.host)
            wanted = {SIGNED_NAME: ends["db"], OFFICE_NAME: None if obstacle else ends["printer"]}
            for name, target in list(wanted.items())[: 1 if obstacle is UNSPECIFIED else 2]:
                address = self._address_of(target)
                query = partial(_resolve, server, [name], seconds=ROUND_S if address else 0.1, domain="")
                if (found := self._world.places[end.name].call(query).get(name)) != address:
                    yield f"law 1: {end.name} gets {found} for {name}, and not {address}"
                elif address and address not in (answer := self._why_text(end, name)):
                    yield f"law 2: {name} is {address} for {end.name}, but `why` says: {answer}"
                self.counts["signed names"] += 1

    def _why_text(self, client, name):
        try:
            return " | ".join(explain(self._world.agent(client.host), str(client.addresses[0]), name, ("tcp", PORT)))
        except UserError as error:
            return str(error)

    def _status(self):
        running = [name for name, host in self._model.hosts.items() if host.is_running]
        problems = {name: self._world.agent(name).ask(STATUS, StatusQuery()).problems for name in running}
        for name in running:
            if codes := self._lease_problems(name):
                if sorted(problem.code for problem in problems[name]) != codes:
                    yield f"law 3: {name} should report only {codes}, but reports: {[*map(str, problems[name])]}"
                continue
            obstacle = self._model.hosts[name].config.has_dns and self._to_office_dns(name)
            others = [problem for problem in problems[name] if problem.code != "domain-server-silent"]
            is_reported, problems[name] = len(others) < len(problems[name]), others
            if obstacle is not UNSPECIFIED and is_reported != bool(obstacle):
                yield f"law 3: {name} reports the office's DNS server: {is_reported}, but its obstacle is {obstacle}"
            if self._model.is_healthy and problems[name]:
                yield f"law 3: all is well, but {name} reports: {problems[name][0]}"
            if self._model.hosts[name].is_disk_full and "disk-full" not in [problem.code for problem in problems[name]]:
                yield f"law 3: {name} does not report its full disk"
        yield from self._transports(running, problems)
        for obstacle in {obstacle for obstacle in self._obstacles.values() if obstacle and obstacle.codes}:
            hosts = [name for name in obstacle.hosts if name in running]
            self.counts["reports"] += bool(hosts)
            if hosts and not any(problem.code in obstacle.codes for name in hosts for problem in problems[name]):
                yield f"law 3: {obstacle.cause}, but {' and '.join(hosts)} do not report that"

    def _lease_problems(self, name):
        """Return the codes of the problems that the end of a host's lease causes there: one for each remedy."""
        if self._model.hosts[name].is_expired:
            return ["lease-expired"]
        lost = [end for end in map(self._world.ends.get, self._model.lost) if end.host == name]
        devices = ["device-blocked" for end in lost if end.kind == "device"]
        return ["address-reclaimed", *devices] if lost else []

    def _transports(self, running, problems):
        if not self._model.is_whole:
            return
        for name in running:
            for other in set(running) - {name}:
                answer = " | ".join(why(self._world.agent(name).ask(STATUS, StatusQuery()), name, other))
                if ("uses TCP" in answer) != self._model.uses_tcp(name, other):
                    yield f"law 2: `why` on {name} names the wrong transport: {answer}"
            if self._model.hosts[name].is_udp_blocked and "udp-blocked" not in [
                problem.code for problem in problems[name]
            ]:
                yield f"law 3: {name} does not report that its tunnels use TCP"

    def _choose_questions(self, before):
        """Choose one probe for each new obstacle or newly open path, as far as there is room, and some at random."""
        askable = [
            probe
            for probe, obstacle in self._obstacles.items()
            if obstacle is not UNSPECIFIED and probe.client.in_mesh and self._model.hosts[probe.client.host].is_running
            # The address of a lost end belongs to another.
            if self._model.lost.isdisjoint((probe.client.name, probe.server.name))
        ]
        self._random.shuffle(askable)
        changed = {
            (probe.client.kind, probe.server.kind, self._obstacles[probe]): probe
            for probe in askable
            if before.get(probe, UNSPECIFIED) != self._obstacles[probe]
        }
        return list(changed.values())[:QUESTIONS], askable[:QUESTIONS]

    def _agent_of(self, name):
        return self._world.agent(name) if self._model.hosts[name].is_running else None

    def _why(self, changed, sample):
        """Ask about the changed TCP probes as with `--on all`. For all others, only the client's host is asked."""
        self._verdicts.clear()
        for probe in dict.fromkeys((*changed, *sample)):
            try:
                answer = self._explain(probe, asks_all=probe.protocol == "tcp" and probe not in sample)
            except UserError as error:
                yield f"law 2: `why` fails for {probe}: {error}"
                continue
            obstacle = self._obstacles[probe]
            arrives = _verdict(answer, obstacle)
            self._verdicts["unknown" if arrives is None else "explained"] += 1
            # In a whole mesh, all hosts have the same revision. No step leaves a local policy.
            if self._model.is_whole and probe in sample:
                self._count_sample(probe, is_decided=arrives is not None)
                self._verdicts["referred"] += arrives is None and "run the same command" in answer
            if arrives not in (None, obstacle is None):
                truth = obstacle.cause if obstacle else "packets arrive"
                yield f"law 2: for {probe}, {truth}, but `why` says: {answer}"

    def _count_sample(self, probe, *, is_decided):
        self._verdicts.update(sampled=1, decided=int(is_decided))
        if probe.server.in_mesh or self._model.route(probe.client.host, probe.address):
            self._verdicts.update(sampled_inside=1, decided_inside=int(is_decided))

    def _explain(self, probe, *, asks_all):
        client, server, address, protocol = probe
        start = next(own for own in client.addresses if own.version == address.version)
        others = {"other": self._agent_of(server.host) if server.in_mesh else None, "agent_of": self._agent_of}
        agent = self._world.agent(client.host)
        return " | ".join(explain(agent, str(start), str(address), (protocol, PORT), **(others if asks_all else {})))


def _verdict(answer, obstacle):
    """Return whether `why` says that the packets arrive, or None if it cannot know."""
    if _SAYS_NO.search(answer):
        return False
    if _SAYS_UNKNOWN.search(answer) or (obstacle and obstacle.excuse and obstacle.excuse in answer):
        return None
    return True


def _resolve(server, names, *, seconds, domain="mesh.internal"):
    """Return the IPv4 address of each name that gets a response, or None if it has none."""
    responses = {}
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client, suppress(OSError):
        client.settimeout(seconds)
        for name in names:
            client.sendto(dns.message.make_query(f"{name}.{domain}", "A").to_wire(), (server, 53))
            records = dns.message.from_wire(client.recv(512)).answer
            responses[name] = records[0][0].address if records else None
    return responses


def _shortened(violations):
    """Keep a few violations of each law."""
    kept = []
    for law in sorted({violation[:5] for violation in violations}):
        lines = [violation for violation in dict.fromkeys(violations) if violation.startswith(law)]
        kept += lines[:VIOLATIONS_SHOWN]
        if len(lines) > VIOLATIONS_SHOWN:
            kept.append(f"{law}: and {len(lines) - VIOLATIONS_SHOWN} more")
    return kept
