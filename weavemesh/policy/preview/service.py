"""Lists all that policies can select. The command makes the comparison, so that the agent's work stays small."""

import asyncio
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec

from gossip import PeerName
from weavemesh.api.http_server import Answer
from weavemesh.base.errors import UserError
from weavemesh.base.request import Nothing
from weavemesh.base.service import Answers, Service
from weavemesh.linux import ssh_sessions
from weavemesh.mesh.directory.model import Entry
from weavemesh.mesh.directory.service import Directory
from weavemesh.policy.preview.requests import INVENTORY, HostInventory, Member

POLICY_BYTES_MAX: Final = 512 * 1024
"""Maximum size of the local policies of all hosts in one response. The command needs about a second to parse that."""
RESPONSE_BYTES_MAX: Final = 96 * 1024 * 1024
"""Maximum size of the response. Other hosts choose their labels, and each member repeats them."""


class InventoryService(Service):
    """Serves the request of `weavemesh apply` for the members and the local policies of all hosts."""

    def __init__(self, directory: Directory) -> None:
        self._directory = directory

    def answers(self) -> Answers:
        return {INVENTORY: self._list}

    async def _list(self, _: Nothing) -> Answer:
        directory, parts = self._directory, list[bytes]()
        policy_bytes_left, bytes_left = POLICY_BYTES_MAX, RESPONSE_BYTES_MAX
        for peer in dict.fromkeys((directory.own_name, *directory.hosts())):
            await asyncio.sleep(0)
            policies = directory.policies(peer) or b""
            policies = policies if len(policies) <= policy_bytes_left else b""
            policy_bytes_left -= len(policies)
            members = tuple(_members(self._entries(peer)))
            host = HostInventory(peer=peer, members=members, policies=policies.decode(errors="replace") or None)
            parts.append(msgspec.json.encode(host))
            if (bytes_left := bytes_left - len(parts[-1])) < 0:
                raise UserError("the mesh has too many labels to list", remedy="see `weavemesh status`")
        sessions = await asyncio.to_thread(ssh_sessions.of_commands)
        return Answer(msgspec.json.encode({"hosts": [*map(msgspec.Raw, parts)], "ssh_sessions": sessions}))

    def _entries(self, peer: PeerName) -> Iterable[Entry]:
        published = self._directory.users(peer)
        if peer != self._directory.own_name:
            return published
        return (*(entry for entry in published if entry.kind == "host"), *self._directory.pods().values())


def _members(entries: Iterable[Entry]) -> Iterator[Member]:
    for entry in entries:
        if entry.is_described and entry.kind != "custom":
            label_sets = entry.description.label_sets if entry.description else ()
            fields = entry.namespace, entry.labels, entry.ports, entry.has_ipv6, label_sets
            yield Member(int(entry.address), entry.name, entry.kind, *fields)
