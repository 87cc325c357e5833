"""Light peers that claim to be the other nodes of the agent's cluster, and that publish pods.

The additional command `nodes` prints a line with the node name, peer name, underlay address and mesh address of each.
"""

import asyncio
import json
import random
import sys
from ipaddress import IPv4Address

from msgspec.structs import replace

from gossip.document import write_document
from tests.bench.busy_api_server import objects
from tests.toolkit.inventor import tell
from tests.toolkit.light_peers import LightPeers
from weavemesh.mesh.directory import document
from weavemesh.mesh.directory.model import Entry

PODS = 50


class NodePeers(LightPeers):
    async def nodes(self):
        nodes = []
        for host in (self._me, *self._hosts):
            summary = self._summary(host, 0)
            nodes.append((summary.nickname, host.name, str(self._addresses[host]), summary.overlay_ipv4))
        tell(f"nodes {json.dumps(nodes)}")

    async def pods(self):
        await self._publish_names(self._hosts)

    def _summary(self, host, padding):
        summary = super()._summary(host, padding)
        cluster = summary.node.partition("/")[0]
        return replace(summary, node=f"{cluster}/{summary.nickname}")

    def _document(self, host):
        announced = self._documents[host.name]
        if not announced.signature:
            first = IPv4Address(host.own()[0].start + 2)
            applications = random.Random(int(first)).sample(range(objects.APPLICATIONS), PODS)
            content, _ = document.encode([_pod(first + index, number) for index, number in enumerate(applications)])
            self._documents[host.name] = write_document(host.identity, 1, announced.version, content)
        return self._documents[host.name]


def _pod(address, application):
    name = f"app-{application}-{int(address):x}"
    return Entry(address, name, "pod", objects.namespace_of(application), objects.pod_labels(application))


if __name__ == "__main__":
    asyncio.run(NodePeers().run(sys.argv[1]))
