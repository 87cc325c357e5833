"""On a node without portmap, a pod that has started without its host ports gets those of its spec."""

import asyncio
from ipaddress import IPv4Address
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from weavemesh.base.notifier import Notifier
from weavemesh.containers.pods import portmap_rules
from weavemesh.kube.host_ports import RunningHostPorts
from weavemesh.kube.pod import read_pod
from weavemesh.mesh.directory.model import Description, Entry, PublishedPort

pytestmark = pytest.mark.simulated_time

PORTS = [
    {"containerPort": 53, "hostPort": 5353, "protocol": "UDP", "hostIP": "192.0.2.1"},
    {"containerPort": 80, "hostPort": 8080, "hostIP": "no address"},
    {"containerPort": 81},
]
POD = {
    "metadata": {"namespace": "shop", "name": "web", "uid": "u1"},
    "spec": {"containers": [{"ports": PORTS}]},
    "status": {"podIPs": [{"ip": "10.32.0.7"}]},
}
ENTRY = Entry(IPv4Address("10.32.0.7"), "web", "pod", "shop", uid="u1")
PUBLISHED = Description("c1", published=(PublishedPort("udp", "192.0.2.1", 5353, 53, passes_firewall=True),))
IDENT = "weavemesh/c1/eth0"


@pytest.mark.parametrize(
    ("ident", "changes", "is_published"),
    [
        (IDENT, {}, True),
        (IDENT, {"uid": ""}, True),
        (IDENT, {"description": Description("c1")}, True),
        (IDENT, {"description": PUBLISHED}, False),
        (IDENT, {"uid": "u2"}, False),
        (IDENT, {"name": "db", "uid": ""}, False),
        (IDENT, {"address": IPv4Address("10.32.0.8")}, False),
        ("blue/c1/eth0", {}, False),
    ],
)
async def test_only_the_pods_own_address_gets_its_ports(ident, changes, is_published, monkeypatch):
    monkeypatch.setattr(portmap_rules, "remove_all", (removals := []).append)
    entries, written = {}, {}
    directory = SimpleNamespace(own_changed=Notifier("own"), pods=lambda: entries, set_description=written.__setitem__)
    pods = SimpleNamespace(objects=[read_pod(msgspec.json.encode(POD))])
    host_ports = RunningHostPorts(
        watch=SimpleNamespace(changed=Notifier("pods"), pods=pods), directory=directory, kernel=None
    )
    async with asyncio.TaskGroup() as group:
        task = group.create_task(host_ports.run())
        await asyncio.sleep(1)
        entries[ident] = replace(ENTRY, **changes)
        directory.own_changed.notify()
        await asyncio.sleep(1)
        task.cancel()
    assert len(removals) == 1
    assert written == ({ident: PUBLISHED} if is_published else {})
