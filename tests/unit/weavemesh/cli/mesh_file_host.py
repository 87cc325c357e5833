"""A host that answers the commands for the mesh file, and notes what they ask it to change."""

import io
import os

from msgspec.structs import replace

from tests.unit.weavemesh import sample
from tests.unit.weavemesh.operations.status.reports import report_of
from weavemesh.access.admin import requests
from weavemesh.access.admin.revision import Content, Revision
from weavemesh.access.admin.trust import TrustFiles
from weavemesh.base.errors import UserError
from weavemesh.base.request import Changed
from weavemesh.cli.main import main
from weavemesh.cli.shared.invocation import Invocation
from weavemesh.containers.dns.requests import REPLICAS, Replicas
from weavemesh.credentials.admin_key import AdminKey
from weavemesh.mesh.directory.requests import ALIASES, NAMES
from weavemesh.mesh.peers.config_summary import ConfigSummary
from weavemesh.operations.status.requests import STATUS
from weavemesh.policy.formats.read import read
from weavemesh.policy.preview.requests import INVENTORY
from weavemesh.policy.requests import APPLY, POLICIES, Applied, PolicySummary

KEY = AdminKey.generate()
RING_ID = sample.ipam().ring_id
CONTENT = Content(
    policies={"db": {"policies": {"db": {"for": "app=db", "in": "none"}}}},
    routes={"172.20.0.0/16": (("n2", sample.B),)},
)


class MeshFileHost:
    """It trusts KEY and has revision 5 with CONTENT, as do the other two hosts of the sample mesh."""

    def __init__(self, path, patch):
        self._patch = patch
        self.files = TrustFiles(path / "state", path / "run", path / "secret")
        self.key_file = path / "admin.key"
        self.submitted = []
        self.trusted = []
        self.names = []
        self.inventory = None
        """None for an agent of the last release, which has only `names`."""
        self.ipam = sample.ipam()
        self.aliases = {}
        self.local = {}
        self.peers = [*sample.peers()]
        self.state = requests.MeshFileState(
            admin_key=KEY.public, revision_min=5, signed=b"", is_current=True, is_lost=False, gateways={}
        )
        self.adopt(Revision.sign(KEY, CONTENT, number=5, ring_id=RING_ID, parent=None))
        self.own_address = self.own_session = None
        patch.setattr("weavemesh.cli.shared.policy_preview.own_address", lambda _: self.own_address)
        patch.setattr("weavemesh.linux.ssh_sessions.own", lambda: self.own_session)
        patch.setattr(os, "fsync", id)
        patch.setattr(Invocation, "agent", lambda *_, **__: self)
        patch.setenv("WEAVEMESH_STATE_DIR", str(self.files.state_dir))
        patch.setenv("WEAVEMESH_RUN_DIR", str(self.files.run_dir))
        patch.setenv("WEAVEMESH_SECRET_FILE", str(self.files.secret_file))
        patch.setenv("WEAVEMESH_ADMIN_KEY_FILE", str(self.key_file))
        KEY.write(self.key_file)

    def adopt(self, revision):
        self.revision = revision
        self.change(signed=revision.encode())
        config = ConfigSummary(admin_key=revision.key, revision=revision.number, tag=revision.tag, hosts_fingerprint="")
        self.peers = [replace(peer, config=config) for peer in self.peers]

    def change(self, **fields):
        self.state = replace(self.state, **fields)

    def change_peer(self, **fields):
        """Change what the host knows of `n2`."""
        self.peers[1] = replace(self.peers[1], **fields)

    def run(self, *words, answer=""):
        """Run a command, and return its exit status. `answer` is what the operator types."""
        self._patch.setattr("sys.stdin", io.StringIO(answer))
        return main(words)

    def ask(self, request, content=None):
        if request is requests.MESH_FILE:
            return self.state
        if request is requests.SUBMIT:
            self.submitted.append(Revision.decode(content.signed))
            self.adopt(self.submitted[-1])
            return Changed()
        if request is requests.CLAIMS:
            return {peer.name: requests.Claim(reachable=peer.reachable, config=peer.config) for peer in self.peers}
        if request is requests.TRUST:
            self.trusted.append(content)
            return Changed()
        if request is INVENTORY:
            if self.inventory is None:
                raise UserError("the running agent is older than this command", remedy="restart it")
            return self.inventory
        if request.path == REPLICAS.path:
            return Replicas(addresses=tuple(name.addresses[0] for name in self.names if name.name == content.name))
        if request is NAMES or request is ALIASES:
            return self.names if request is NAMES else self.aliases
        if request is POLICIES:
            return [
                PolicySummary(name=name, source="local", selects=str(policy.subject), pods=0)
                for name, policy in self.local.items()
            ]
        if request is APPLY:
            self.local |= {one.name: one for document in content.documents for one in read(document, is_local=True)}
            self.submitted.append(content)
            return Applied(policies={})
        assert request.path == STATUS.path
        return report_of(peers=tuple(self.peers), ipam=self.ipam)
