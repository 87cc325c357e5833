"""Random ADDs and DELs, while agents and plugins are killed, namespaces disappear and the disk is full: nothing leaks.

WEAVEMESH_CHAOS=500 WEAVEMESH_SEED=7 pytest tests/e2e/test_chaos.py     a longer run, or a repetition
"""

import json
import os
import random
import subprocess
from dataclasses import dataclass, field

import pytest

from tests.toolkit.agent import pod_leftovers
from tests.toolkit.lab import CNI_CONFIG, CNI_PLUGIN, Machine, wait_until
from tests.toolkit.simulator import each_seed

CALLS = int(os.environ.get("WEAVEMESH_CHAOS", "60"))
STATE = "/var/lib/weavemesh"
TRY_AGAIN_LATER = 11
"""Error code of CNI."""

pytestmark = [pytest.mark.root, pytest.mark.timeout(120 + 3 * CALLS)]


@dataclass
class Chaos:
    """One host, and the state that its container runtime expects."""

    machine: Machine
    rng: random.Random
    count: int = 0
    attached: dict[str, str] = field(default_factory=dict)
    """Containers by id, with their addresses."""
    failed: set[str] = field(default_factory=set)
    """Containers whose ADD failed, and which need a DEL."""
    actions: list[str] = field(default_factory=list)

    def call(self, command, container):
        return self.machine.run(
            str(CNI_PLUGIN), stdin=json.dumps(CNI_CONFIG), env=self.environment(command, container), check=False
        )

    def environment(self, command, container):
        return {
            "CNI_COMMAND": command, "CNI_CONTAINERID": container, "CNI_NETNS": f"/run/netns/{container}",
            "CNI_IFNAME": "eth0", "CNI_PATH": str(CNI_PLUGIN.parent),
        }  # fmt: skip

    def new_container(self):
        self.count += 1
        self.machine.ip("netns", "add", f"c{self.count}")
        return f"c{self.count}"

    def add(self):
        container = self.new_container()
        self.record_result(container, self.call("ADD", container))

    def record_result(self, container, answer):
        """Store the result of an ADD. Its address must be unused."""
        if answer.returncode != 0:
            assert json.loads(answer.stdout)["code"] == TRY_AGAIN_LATER, answer.stdout
            self.failed.add(container)
            return
        address = json.loads(answer.stdout)["ips"][0]["address"]
        assert address not in self.attached.values(), f"{address} is used twice"
        self.attached[container] = address

    def add_and_kill_plugin(self):
        container = self.new_container()
        script = (
            '"$0" <<E & pid=$!; sleep "$1"; kill -9 $pid 2>/dev/null; wait $pid\n' + json.dumps(CNI_CONFIG) + "\nE\n"
        )
        delay = f"{self.rng.choice((0, 0.002, 0.005, 0.01, 0.03))}"
        self.machine.run(
            "sh", "-c", script, str(CNI_PLUGIN), delay, env=self.environment("ADD", container), check=False
        )
        self.failed.add(container)  # the runtime has seen no result

    def delete(self):
        for container in self.rng.sample(sorted(self.attached), min(2, len(self.attached))):
            self.delete_container(container)
        for container in sorted(self.failed)[:2]:
            self.delete_container(container)

    def delete_container(self, container):
        """Run DEL and remove the namespace; False if DEL must be tried again."""
        answer = self.call("DEL", container)
        if answer.returncode != 0:
            assert json.loads(answer.stdout)["code"] == TRY_AGAIN_LATER, answer.stdout
            return False
        self.attached.pop(container, None)
        self.failed.discard(container)
        self.machine.run("ip", "netns", "del", container, check=False)
        return True

    def remove_namespace(self):
        """Remove a namespace without a DEL."""
        if self.attached:
            container = self.rng.choice(sorted(self.attached))
            del self.attached[container]
            self.machine.ip("netns", "del", container)

    def kill_agent(self):
        self.machine.run("sh", "-c", "kill -9 $(cat /run/weavemesh/agent.pid)", check=False)

    def start_agent(self):
        self.machine.weavemesh("up")

    def kill_agent_while_adding(self):
        container = self.new_container()
        plugin = self.machine.start(
            "env", *(f"{name}={value}" for name, value in self.environment("ADD", container).items()),
            "sh", "-c", f"echo '{json.dumps(CNI_CONFIG)}' | {CNI_PLUGIN}", stdout=subprocess.PIPE,
        )  # fmt: skip
        self.kill_agent()
        stdout, _ = plugin.communicate(timeout=120)
        self.start_agent()
        self.record_result(container, subprocess.CompletedProcess([], plugin.returncode, stdout, ""))

    def kill_and_delete_without_agent(self):
        self.kill_agent()
        self.delete()
        self.start_agent()

    def fill_disk(self):
        self.machine.run("sh", "-c", f"cat /dev/zero >{STATE}/filler", check=False)
        if self.attached:
            self.delete_container(self.rng.choice(sorted(self.attached)))
        self.machine.run("rm", f"{STATE}/filler")
        self.add()

    def step(self):
        choices = [
            (40, self.add), (40, self.delete), (8, self.add_and_kill_plugin), (5, self.remove_namespace),
            (3, self.kill_agent_while_adding), (2, self.kill_and_delete_without_agent), (2, self.fill_disk),
        ]  # fmt: skip
        (action,) = self.rng.choices([action for _, action in choices], [weight for weight, _ in choices])
        self.actions.append(action.__name__)
        action()

    def leftovers(self):
        """Everything on the host that belongs to a pod."""
        return pod_leftovers(self.machine) + [
            name for name in self.machine.run("ls", "-A", STATE).stdout.split() if "tmp" in name
        ]


@each_seed(1)
def test_nothing_leaks_and_no_address_is_used_twice(pair, seed):
    machine = pair[0]
    machine.run("sh", "-c", f"mkdir -p {STATE} && mount -t tmpfs -o size=512k,mode=700 wm {STATE}")
    chaos = Chaos(machine, random.Random(seed))
    chaos.start_agent()
    try:
        for _ in range(CALLS):
            chaos.step()
        for container in sorted(chaos.attached | dict.fromkeys(chaos.failed, "")):
            wait_until(lambda: chaos.delete_container(container), what=f"the DEL of {container}")  # noqa: B023
        wait_until(lambda: not chaos.leftovers(), what="the host to be as before")
    except Exception as error:
        error.add_note(f"after {len(chaos.actions)} steps, which end with {chaos.actions[-10:]}")
        error.add_note(f"left: {chaos.leftovers()}")
        raise
