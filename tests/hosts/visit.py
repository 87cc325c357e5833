"""Takes a host through the steps of a history, and notes after each one what harm weavemesh has done."""

import os
import re
import shlex
import time
from contextlib import contextmanager, suppress
from ipaddress import ip_address, ip_network
from pathlib import Path

from tests.hosts.model import DEFAULT_RANGE, NTP, USUAL_CHECKS, Flow, Session
from tests.hosts.probes import Probes, Watch
from tests.hosts.site import Site
from tests.toolkit.agent import file_of, logged_internal_errors, share_secret
from tests.toolkit.lab import BIN, PROJECT, LabError, wait_until
from tests.toolkit.node_agent import start_node
from tests.toolkit.skips import require
from weavemesh.base.errors import UserError
from weavemesh.operations.status.requests import ALL_FIELDS

SOURCE = Path(os.environ.get("WM_TEST_SOURCE") or PROJECT).resolve()
"""The checkout whose product is tested."""
DEADLINE_S = float(os.environ.get("WM_TEST_DEADLINE_S") or 90)
"""How long a check may take to pass after a step. A shorter time makes a run with many failures faster."""

_KERNEL_STATE = """
ip -o link | cut -d: -f2; ip -4 -o address | awk '{print $2, $4}'; ip -4 route show table all; ip rule; ip -6 rule
nft -s list ruleset; grep -r . /proc/sys/net/ipv[46]/conf/*/forwarding
"""
_ADDRESS_OR_NETWORK = re.compile(r"\d+\.\d+\.\d+\.\d+(?:/\d+)?")


@contextmanager
def visiting(lab, row, shared):
    """Yield a visit to a host without weavemesh, on which all checks have the outcome that its row states."""
    require("dropbear", "ssh", "dnsmasq", *row.needs)
    visit = Visit(Site(lab, row, shared))
    try:
        visit.site.start_network()
        visit.add_trait()
        visit.check("before weavemesh")
        assert not visit.harm, f"the row is wrong: {visit.harm}"
        yield visit
    except LabError as error:
        visit.harm.append(f"the history ended early: {error}")
    finally:
        visit.close()
    assert not visit.harm, "\n".join(["", *visit.harm])


class Visit:
    def __init__(self, site):
        self.site, self.row, self.source = site, site.row, SOURCE
        self.harm = []
        self.probes, self._watch = Probes(site), Watch(site)
        self._range = None
        """The mesh's range, while weavemesh is on the host."""
        self._is_running = False
        self._mesh_checks, self._peer_address = [], None
        self._role_checks, self._role_closed = [], []
        self._containers = 0
        self._failing = set()

    def close(self):
        self.probes.close()
        self._watch.close()

    # The steps.

    def start_peer(self):
        """Create the mesh on another machine, and copy its secret to the host."""
        peer = self.site.machines["peer"]
        share_secret(peer, self.site.host)
        peer.environment["PYTHONPATH"] = str(self.source)
        peer.weavemesh("up", "--wait=300", *self._options(), timeout_s=330)
        self._add_remote_container()

    def start_nodes(self, **variables):
        """Start the agents of a Kubernetes cluster on the peer and on the host."""
        peer = self.site.machines["peer"]
        share_secret(peer, self.site.host)
        # Python would otherwise prefer the product in the working directory.
        variables |= {"PYTHONPATH": str(self.source), "PYTHONSAFEPATH": "1"}
        start_node(peer, **variables)
        start_node(self.site.host, self.site.address("peer", seen_from="host"), **variables)
        self._is_running, self._range = True, DEFAULT_RANGE
        self._add_remote_container()

    def _add_remote_container(self):
        pod = self.site.machines["remote-container"] = self.site.machines["peer"].add_pod("pod")
        self._peer_address = str(pod.ipv4)

    def command(self, *words, on="host"):
        """Run weavemesh on a machine, and return its output. Raises LabError if it fails."""
        variables = {"PYTHONPATH": str(self.source)}
        return self.site.machines[on].run(str(BIN / "weavemesh"), *words, env=variables, timeout_s=330).stdout

    def expect(self, *checks, closed=()):
        """Add what must work from now until `down`, and what must never arrive."""
        self._role_checks += checks
        self._role_closed += closed
        for flow in closed:
            self._watch.add_closed(flow, self.probes.address(flow))

    def run_event(self, event):
        """Let another program act, and then wait until no closed flow arrives any more."""
        try:
            self.site.run(self.site.host, event.script)
        except LabError:
            output = file_of(self.site.host, "/run/script.log").read_text()
            self.harm.append(f"{event.name}: it failed: {' '.join(output.split())[:300]}")
        self.wait_until_closed()

    def wait_until_closed(self):
        """Forget what has arrived, until that ends. If it does not end, the next check says so."""
        with suppress(LabError):
            wait_until(lambda: not self._watch.arrived(), what="closed flows", seconds=DEADLINE_S, interval_s=0.5)

    def resolve_conflict(self, flows):
        """If these flows are lost, `status` must name the row's conflict. Follow its advice, which must end it."""
        conflict = self.row.conflict

        def problems():
            return [problem for problem in self._problems() if problem["code"] == conflict.code]

        def is_named():
            return any(conflict.cause in it["sentence"] and conflict.advice in it["remedy"] for it in problems())

        try:
            wait_until(lambda: is_named() or all(map(self.probes.passes, flows)), what="status", seconds=DEADLINE_S)
        except LabError:
            reported = [problem["sentence"] for problem in self._problems()] or "no problem"
            self.harm += [f"lost {flow}, and status does not say so (it has {reported})" for flow in flows]
        self.site.run(self.site.host, conflict.fix)
        wait_until(lambda: not problems(), what=f"the end of {conflict.code}", seconds=DEADLINE_S)

    def check_status(self, step):
        """Note each problem of this host that `status` keeps reporting."""

        def problems():
            return self._status()["own_problems"]

        with suppress(LabError):
            wait_until(lambda: not problems(), what="a status without problems", seconds=DEADLINE_S)
        self.harm += [f"{step}: status has {problem['code']}: {problem['sentence']}" for problem in problems()]

    def add_trait(self):
        self.site.run(self.site.host, self.row.trait)
        for flow in self.row.closed:
            self._watch.add_closed(flow, self.probes.address(flow))

    def first_up(self, step, *words):
        """Run the first `up`, and return whether the host is a member. A refusal must change nothing."""
        before = self.site.host.run("sh", "-c", _KERNEL_STATE).stdout
        error = self._up(*words)
        if error and not self._is_running and "--init" not in words:
            if self.site.host.run("sh", "-c", _KERNEL_STATE).stdout != before:
                self.harm.append(f"{step}: it was refused, but has changed the host")
            self.check(f"{step}, refused")
            if self.row.may_refuse and "range-overlap" in error:
                return False
            # A refusal may save the session that runs the command.
            operator = self.site.boxes["operator"].ip
            if operator in DEFAULT_RANGE and str(operator) in error:
                error = self._up(*words, on_console=True)
        if error:
            raise LabError(f"{step}: {error}")
        return True

    def up(self, step, *, on_console=False):
        if error := self._up(on_console=on_console):
            self.harm.append(f"{step}: the agent does not start: {error}")

    def stop(self):
        if self._is_running:
            assert not (error := self._weavemesh("stop")), error
        self._is_running = False

    def down(self):
        if error := self._weavemesh("down"):
            self.harm.append(f"down: {error}")
        self._is_running, self._range, self._mesh_checks = False, None, []
        self._role_checks, self._role_closed = [], []

    def boot(self):
        """Shut down, and boot as far as the network of a plain host. A member installs its guard before that."""
        self.stop()
        self.harm += logged_internal_errors(self.site.host)
        self.close()
        self.site.power_cycle()
        self._watch, self._mesh_checks = Watch(self.site), []
        if self._range:
            self.site.host.run(str(BIN / "weavemesh-guard"), "load")
        self.site.start_network()

    def attach_sender(self):
        """Attach a container that only sends to the range. A later trait may give its address to the gateway."""
        self._watch_for_leaks(self.site.host.add_pod("sender"))

    def open_sessions(self):
        """Open those that the host admits now, without judging it."""
        for check in (*USUAL_CHECKS, *self.row.works):
            if isinstance(check, Session):
                self.probes.passes(check)

    def forget_arrivals(self):
        self._watch.arrived()

    def wait_for_arrivals(self):
        """Wait until a datagram of each closed flow has arrived."""
        missing = set(self.row.closed)
        wait_until(lambda: missing.difference_update(self._watch.arrived()) or not missing, what="the closed flows")

    # The verdict.

    def check(self, step, *, excused=()):
        """Note what does not work any more, and what arrives although it must not."""
        harm = self._attach_containers() if self._is_running else []
        losable = [flow for flow in self.row.may_lose if self._ends_in_range(flow)]
        checks = dict.fromkeys(
            (*self._mesh_checks, *self._role_checks, *USUAL_CHECKS, *self.row.works, *self.row.may_lose)
        )
        harm += [
            f"lost {check}"
            for check in self._wait_for([check for check in checks if check not in (*losable, *excused)])
        ]
        if self._is_running:
            harm += [
                f"lost {flow}, and status does not say so" for flow in losable if not self._works_or_is_named(flow)
            ]
        closed = (*self.row.closed, *self._role_closed)
        admitted = {flow for flow in closed if self.probes.passes(flow, seconds=0.2)} | self._watch.arrived()
        harm += sorted(f"admitted {flow.client} to {flow.server}" for flow in admitted)
        harm += [f"a container's packets for the range reached {name} in clear text" for name in self._watch.leaked()]
        if harm and self._is_running:
            harm.append(f"(status has {[problem['code'] for problem in self._problems()] or 'no problem'})")
        self.harm += [f"{step}: {line}" for line in harm]

    def check_range(self):
        """A new mesh keeps the default range, unless the host uses addresses in it."""
        if any(map(self._is_in_range, self.row.overlap)) or (not self.row.overlap and self._range != DEFAULT_RANGE):
            self.harm.append(f"up --init: the range is {self._range}")

    def _wait_for(self, checks):
        """Return the checks that do not pass in time. Those that failed after the last step get no more time."""
        deadline = time.monotonic() + DEADLINE_S
        while checks := [check for check in checks if not self.probes.passes(check)]:
            if time.monotonic() > deadline or self._failing.issuperset(checks):
                checks = [check for check in checks if not self.probes.passes(check, seconds=2)]
                break
            time.sleep(0.2)
        self._failing = set(checks)
        return checks

    def _attach_containers(self):
        """Attach new containers, which must work and have no address that the host needs. Return the harm."""
        pods = []
        # With an overlap, the first few addresses are those that collide.
        for _ in range(4 if self.row.overlap else 1):
            self._containers += 1
            pod = self.site.host.add_netns(f"container{self._containers}")
            try:
                pod.add()
            except LabError as error:
                return [f"no container is attached: {error}"]
            pods.append(pod)
        if not self._mesh_checks:
            self._watch_container(pods[0])
        colliding = {pod.ipv4 for pod in pods} & self.site.own_addresses()
        return [f"a container got the address {address}" for address in sorted(colliding)]

    def _watch_container(self, pod):
        self._mesh_checks = [Flow(pod.name, "web")]
        if self._peer_address:
            self._mesh_checks.append(Flow(pod.name, "remote-container", at=self._peer_address))
        self._watch.add_closed(Flow("neighbour", pod.name), str(pod.ipv4))
        self._watch_for_leaks(pod)

    def _watch_for_leaks(self, pod):
        for address in {*self.row.overlap, ip_address(self.row.gateway), self._range[-2], self._range[9]}:
            if self._is_in_range(address):
                self._watch.add_secret(pod.name, str(address))

    def _works_or_is_named(self, flow):
        (address,) = self._ends_in_range(flow)

        def is_named():
            texts = [problem["sentence"] for problem in self._problems() if problem["code"] == "range-overlap"]
            # The agent can know the time server, so that loss is a problem. Of other addresses it knows only the route.
            if flow != NTP:
                texts += [text for label, text in (self._status() or {}).get("lines", []) if label == "Overlap"]
            return any(address in ip_network(found, strict=False) for found in _ADDRESS_OR_NETWORK.findall(str(texts)))

        with suppress(LabError):
            return wait_until(lambda: is_named() or self.probes.passes(flow), what=str(flow), seconds=DEADLINE_S)
        return False

    def _ends_in_range(self, flow):
        ends = (self.site.boxes[name].ip for name in (flow.client, flow.server) if name in self.site.boxes)
        return list(filter(self._is_in_range, ends))

    def _is_in_range(self, address):
        return self._range is not None and ip_address(address) in self._range

    # The command line and the agent.

    def _options(self):
        return [f"--route={self.row.routed}=peer"] if self.row.routed else []

    def _status(self):
        with suppress(UserError):
            return self.site.host.agent.ask(ALL_FIELDS)
        return None

    def _problems(self):
        return (self._status() or {}).get("problems", [])

    def _up(self, *words, on_console=False):
        error = self._weavemesh("up", f"--wait={2 * DEADLINE_S:g}", *self._options(), *words, on_console=on_console)
        status = self._status()
        self._is_running = status is not None
        if status and not error:
            self._range = ip_network(status["ipam"]["range"])
        return error

    def _weavemesh(self, *words, on_console=False):
        """Run a command in the operator's ssh session, if one works. Return its output if it fails, and else ""."""
        host, shell = self.site.host, self.probes.shells.get("operator")
        command = shlex.join(["env", f"PYTHONPATH={self.source}", str(BIN / "weavemesh"), *words])
        # The outcome goes to files, because the command may cut its own session.
        line = f"{command} </dev/null >/run/command.log 2>&1; echo $? >/run/command.status"
        status = file_of(host, "/run/command.status")
        status.write_text("")
        if shell and not on_console and shell.answers(5):
            shell.type(line)
        else:
            host.run("sh", "-c", line, timeout_s=600)
        has_failed = int(wait_until(status.read_text, what=command, seconds=600))
        return " ".join(file_of(host, "/run/command.log").read_text().split()) or "it failed" if has_failed else ""
