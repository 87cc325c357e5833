"""The CPU time that the preview adds to `weavemesh apply`: python -m tests.bench.preview [HOSTS [POLICIES]]

Each host has 50 containers, each with six labels, one of which no other has. The agent's part is that of a real
directory. The command's part includes decoding the response, parsing both files and formatting the result.
"""

import asyncio
import sys
import time
from ipaddress import IPv4Network
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from types import SimpleNamespace

import msgspec

from tests.unit.weavemesh.directory_host import Host
from tests.unit.weavemesh.operations.status.reports import report_of
from weavemesh.access.admin.requests import MeshFileState
from weavemesh.access.admin.revision import Content
from weavemesh.cli.shared.policy_preview import effects
from weavemesh.mesh.directory.model import Entry
from weavemesh.policy.preview.requests import INVENTORY
from weavemesh.policy.preview.service import InventoryService

CONTAINERS = 50
ROUNDS = 5
STATE = MeshFileState(admin_key=None, revision_min=0, signed=b"", is_current=True, is_lost=False, gateways={})


def cpu_s(work):
    times = []
    for _ in range(ROUNDS):
        began = time.process_time()
        work()
        times.append(time.process_time() - began)
    return median(times)


def entries(number, block, *, apps):
    yield Entry(block[1], f"host{number}", "host")
    for index in range(CONTAINERS):
        serial = number * CONTAINERS + index
        app = serial % apps
        labels = {"app": f"app{app}", "team": f"team{app % 20}", "env": "prod", "id": f"{serial:064x}"}
        labels |= {"com.docker.compose.project": f"project{app // 5}", "com.docker.compose.service": f"service{app}"}
        yield Entry(block[index + 2], f"app{app}-{serial}", "container", labels=labels)


def inventory(hosts, *, apps):
    """Return the agent's response, and print the time that it needs."""
    responses = []

    async def scenario(directory, _):
        blocks = zip(range(hosts), IPv4Network("10.33.0.0/16").subnets(new_prefix=26), strict=False)
        peers = {f"{number:016x}": (number, block) for number, block in blocks}
        host.table.set_ranges({peer: (block,) for peer, (_, block) in peers.items()})
        for peer, (number, block) in peers.items():
            host.say(peer, *entries(number, block, apps=apps))
        answer, times = InventoryService(directory).answers()[INVENTORY], []
        for _ in range(ROUNDS):
            began = time.process_time()
            responses.append((await answer(None)).body)
            times.append(time.process_time() - began)
        print(f"the agent: {median(times):.2f} s for {len(responses[0]) >> 10} KiB", flush=True)

    with TemporaryDirectory(prefix="wm") as folder:
        host = Host(Path(folder))
        asyncio.run(host.run(scenario))
    return responses[0]


def content(policies):
    return Content(policies={name: {"policies": {name: policy}} for name, policy in policies.items()})


def main(hosts=300, count=600):
    response = inventory(hosts, apps=count)
    agent = SimpleNamespace(ask=lambda request: msgspec.json.decode(response, type=request.answer))

    def policy(number, *, port=0):
        clients = [f"app=app{(number + step) % count}" for step in (1, 2)]
        rules = {"in": [{"from": clients, "ports": f"tcp/{port or 1000 + number}"}]}
        servers = [f"app=app{(number - 1) % count}", f"domain:api{number}.example.com", f"198.18.{number % 256}.0/24"]
        return {"for": f"app=app{number}", **rules} | ({"out": [{"to": servers}]} if number % 3 == 0 else {})

    usual = {f"app{number}": policy(number) for number in range(count)}
    deny = {"default-deny": {"for": "any", "in": "none", "out": "none"}}
    misspelt = {name: {**rules, "for": rules["for"].replace("=app", "=apq")} for name, rules in usual.items()}
    for title, before, after in (
        ("a first apply", {}, usual),
        ("a change of one policy", usual, usual | {"app7": policy(7, port=80)}),
        ("a default deny", usual, usual | deny),
        ("600 selectors that match nothing", usual, misspelt),
    ):
        arguments = agent, content(before), content(after)
        text_s, json_s = (
            cpu_s(lambda: effects(*arguments, state=STATE, report=report_of(), as_json=as_json))  # noqa: B023
            for as_json in (False, True)
        )
        preview = effects(*arguments, state=STATE, report=report_of(), as_json=True).json
        assert not preview.uncompared
        changes = len(preview.connections) + preview.omitted
        print(f"the command, {title}: {text_s:.2f} s, {json_s:.2f} s with --json, for {changes} changes", flush=True)


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
