"""How fast a revision of the mesh file applies on all hosts, as root: python -m tests.bench.mesh_file [AGENTS]

Each revision changes a policy that selects a container on each host, and replaces a route. The time runs from the start
of the command until the last agent logs that the kernel has both. The reference is a new container's name.
"""

import json
import sys
import time
from statistics import median

from tests.bench import many_agents
from tests.bench.agent_logs import lab_keeping_logs
from tests.toolkit.mesh_file import apply

ROUNDS = 7
PAUSE_S = 10.0


def applied_at(site, number):
    for line in site.log.read_text().splitlines():
        fields = dict(word.partition("=")[::2] for word in line.split(" "))
        if (fields.get("event"), fields.get("revision")) == ("revision-applied", str(number)):
            return many_agents.time_of(fields)
    return None


def measure(scene, *, first_index, with_route):
    """Print the times from the start of the command to the first host, to the last one, and to the command's end."""
    rows = []
    for index in range(first_index, first_index + ROUNDS):
        time.sleep(PAUSE_S)
        text = f"policies: {{database: {{for: any, in: [{{from: app=web, ports: tcp/{5000 + index}}}]}}}}\n"
        text += f"routes: {{172.20.{index}.0/24: [host1, host2]}}" if with_route else ""
        began = time.time()
        number = json.loads(apply(scene.sites[0].machine, text, "--yes", "--json").stdout)["revision"]
        ended = time.time()
        scene.wait_until(lambda: all(applied_at(site, number) for site in scene.sites), at_most_s=60, what="it applies")  # noqa: B023
        times = [applied_at(site, number) for site in scene.sites]
        rows.append((min(times) - began, max(times) - began, ended - began))
    for what, times in zip(("the first host", "all hosts", "the command's end"), zip(*rows, strict=True), strict=True):
        kind = "a policy and a route" if with_route else "a policy"
        print(f"  {kind}, until {what}: {median(times):.2f} s median, {max(times):.2f} s at worst", flush=True)


def main(count):
    with lab_keeping_logs() as lab:
        scene = many_agents.Scene(lab, count)
        many_agents.form(scene)
        anchor = json.loads(scene.sites[0].machine.weavemesh("admin", "create", "--json").stdout)["admin"]
        for site in scene.sites:
            site.machine.weavemesh("admin", "trust", anchor)
            site.machine.add_container("db")
        time.sleep(many_agents.SETTLE_S / 2)
        many_agents.measure_names(scene, range(5), "as a reference")
        measure(scene, first_index=0, with_route=False)
        measure(scene, first_index=ROUNDS, with_route=True)


if __name__ == "__main__":
    main(int(sys.argv[1]) if sys.argv[1:] else 50)
